//! Masks the secrets that a call has read.

use std::borrow::Cow;

use bytes::Bytes;
use memchr::memmem;

const MASK: &[u8] = b"[secret]";

/// The values that `kvdb.secret` has returned, the longest first: one may contain another.
#[derive(Default)]
pub struct Secrets(Vec<Bytes>);

impl Secrets {
    /// Adds a value to mask.
    pub fn add(&mut self, value: &Bytes) {
        if !self.0.contains(value) {
            self.0.insert(self.0.partition_point(|other| other.len() > value.len()), value.clone());
        }
    }

    /// The length of the longest secret. A text must keep this many more bytes until it is masked.
    pub(super) fn longest(&self) -> usize {
        self.0.first().map_or(0, Bytes::len)
    }

    /// Replaces exact matches.
    #[must_use]
    pub fn mask<'t>(&self, text: &'t [u8]) -> Cow<'t, [u8]> {
        let mut is_secret = Vec::new();
        for secret in &self.0 {
            for at in memmem::find_iter(text, secret) {
                is_secret.resize(text.len(), false);
                is_secret.iter_mut().skip(at).take(secret.len()).for_each(|marked| *marked = true);
            }
        }
        if is_secret.is_empty() {
            return text.into();
        }
        let (mut masked, mut was_secret) = (Vec::new(), false);
        for (byte, is_secret) in text.iter().zip(is_secret) {
            match (is_secret, was_secret) {
                (false, _) => masked.push(*byte),
                (true, false) => masked.extend_from_slice(MASK),
                (true, true) => {}
            }
            was_secret = is_secret;
        }
        masked.into()
    }

    /// The same for a text.
    pub fn mask_text(&self, text: &mut String) {
        if let Cow::Owned(masked) = self.mask(text.as_bytes()) {
            *text = String::from_utf8_lossy(&masked).into_owned();
        }
    }
}
