//! The keys that a dry run has read.

use std::collections::BTreeMap;

use bytes::Bytes;

/// Each key with the position of its first read.
#[derive(Debug, Default)]
pub(super) struct Trace(BTreeMap<Bytes, usize>);

impl Trace {
    pub(super) fn add(&mut self, key: &Bytes) {
        let next = self.0.len();
        self.0.entry(key.clone()).or_insert(next);
    }

    pub(super) fn keys(&self) -> Vec<Bytes> {
        let keys: BTreeMap<_, _> = self.0.iter().map(|(key, at)| (at, key)).collect();
        keys.into_values().cloned().collect()
    }
}
