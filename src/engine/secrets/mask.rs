//! Masks the values of secrets in a text.
//!
//! Only whole values are searched for. If parts were masked too, a caller who controls some of the text could guess a
//! secret one character at a time. So a text is masked before it is cut, or else loses its end whatever that is.

use std::borrow::Cow;

use bytes::Bytes;
use memchr::memmem;

use super::Form;

const MASK: &[u8] = b"[secret]";

/// The values to mask, the longest first: one may contain another.
#[derive(Clone, Default, PartialEq)]
pub struct Secrets(Vec<Bytes>);

impl<'v> FromIterator<&'v Bytes> for Secrets {
    fn from_iter<I: IntoIterator<Item = &'v Bytes>>(values: I) -> Self {
        let mut secrets = Secrets::default();
        values.into_iter().for_each(|value| secrets.add(value));
        secrets
    }
}

impl Secrets {
    /// Adds a value to mask, also as it looks in a URL, in JSON, and in a text that had to be UTF-8.
    pub fn add(&mut self, value: &Bytes) {
        if value.is_empty() || self.0.contains(value) {
            return;
        }
        let lossy = String::from_utf8_lossy(value).into_owned().into_bytes();
        for form in Form::ALL.map(|form| form.encode(value)).into_iter().chain([lossy]) {
            if !self.0.iter().any(|other| *other == form) {
                self.0
                    .insert(self.0.partition_point(|other| other.len() > form.len()), form.into());
            }
        }
    }

    /// Adds the values of another run.
    pub fn extend(&mut self, other: &Self) {
        other.0.iter().for_each(|value| self.add(value));
    }

    /// Masks a text that was cut: also its last bytes, which may be the beginning of a secret, but none before `start`.
    pub fn mask_cut<'t>(&self, text: &'t [u8], start: usize) -> Cow<'t, [u8]> {
        self.mask_from(text, text.len().saturating_sub(self.longest()).max(start))
    }

    /// The length of the longest secret. A text must keep this many more bytes until it is masked.
    pub fn longest(&self) -> usize {
        self.0.first().map_or(0, Bytes::len)
    }

    /// Replaces exact matches.
    pub fn mask<'t>(&self, text: &'t [u8]) -> Cow<'t, [u8]> {
        self.mask_from(text, text.len())
    }

    /// Replaces exact matches, and everything from `end` on.
    fn mask_from<'t>(&self, text: &'t [u8], end: usize) -> Cow<'t, [u8]> {
        let mut is_secret = Vec::new();
        if end < text.len() {
            is_secret.extend((0..text.len()).map(|at| at >= end));
        }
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
