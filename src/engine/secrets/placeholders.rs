//! The texts that stand for secrets while a script builds a request or a job.

use memchr::memmem;

/// The texts that `kvdb.secret_reference` has given to a call. No encoding changes them, so they are turned into references
/// once the request is built.
#[derive(Default)]
pub struct Placeholders {
    pub(crate) marker: String,
    pub(crate) names: std::collections::BTreeSet<String>,
}

impl Placeholders {
    /// Returns the text that stands for a secret. `marker` must be unguessable.
    pub fn add(&mut self, name: &str, marker: impl FnOnce() -> String) -> String {
        if self.marker.is_empty() {
            self.marker = marker();
        }
        self.names.insert(name.to_owned());
        self.text(name)
    }

    /// Returns true if a text contains one.
    pub fn occur_in(&self, text: &[u8]) -> bool {
        !self.marker.is_empty() && memmem::find(text, self.marker.as_bytes()).is_some()
    }

    pub(crate) fn text(&self, name: &str) -> String {
        format!("secret-{name}-{}", self.marker)
    }
}
