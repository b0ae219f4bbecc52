//! Warns if the parts of one list come from different revisions, because a sum over them may be wrong.

use super::io::note;

/// The revisions of the parts so far.
#[derive(Default)]
pub(crate) struct Revisions {
    first: Option<u64>,
    has_warned: bool,
}

impl Revisions {
    /// Takes the revision of the next part.
    pub(crate) fn note(&mut self, revision: Option<u64>) {
        let Some(revision) = revision else { return };
        let first = *self.first.get_or_insert(revision);
        if first != revision && !self.has_warned {
            self.has_warned = true;
            note(&format!(
                "warning: the list began at revision {first} and continues at {revision}, so it is not a snapshot: `kvdb bucket export` makes one"
            ));
        }
    }
}
