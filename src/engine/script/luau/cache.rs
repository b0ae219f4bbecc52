//! The scripts that a VM has loaded. To load a script takes several times as long as to run it.

use std::collections::BTreeMap;

use kvdb_rows::kv::ScriptName;

use super::globals::Loaded;

/// Maximum number of scripts in the cache.
const ENTRIES_MAX: usize = 256;
/// Maximum size of all bytecode in the cache, in bytes. Loaded code takes a few times that in a machine.
pub(in crate::script) const CACHE_BYTES_MAX: usize = 8 << 20;

/// SHA-256 of the source, and the name: it is part of the function's error messages.
type Id = ([u8; 32], ScriptName);

struct Entry {
    function: Loaded,
    /// The size of its bytecode.
    bytes: usize,
    /// The value of [`Cache::clock`] at the last use.
    used: u64,
}

/// The functions of one machine.
#[derive(Default)]
pub(in crate::script) struct Cache {
    /// Sorted: comparing a few digests costs less than hashing one.
    entries: BTreeMap<Id, Entry>,
    bytes: usize,
    clock: u64,
}

impl Cache {
    /// The loaded function of a script.
    pub(in crate::script) fn function(&mut self, id: &Id) -> Option<Loaded> {
        self.clock += 1;
        let entry = self.entries.get_mut(id)?;
        entry.used = self.clock;
        Some(entry.function.clone())
    }

    /// Adds a script, and evicts those that were not used for the longest time if there are too many.
    pub(in crate::script) fn insert(&mut self, id: Id, bytes: usize, function: Loaded) {
        self.clock += 1;
        self.bytes += bytes;
        if let Some(old) = self.entries.insert(id, Entry { function, bytes, used: self.clock }) {
            self.bytes -= old.bytes;
        }
        while self.entries.len() > ENTRIES_MAX || self.bytes > CACHE_BYTES_MAX {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        let oldest = self.entries.iter().min_by_key(|(_, entry)| entry.used);
        let Some(id) = oldest.map(|(id, _)| id.clone()) else { return };
        if let Some(entry) = self.entries.remove(&id) {
            self.bytes -= entry.bytes;
        }
    }

    #[cfg(test)]
    pub(in crate::script) fn len(&self) -> usize {
        self.entries.len()
    }

    #[cfg(test)]
    pub(in crate::script) fn bytes(&self) -> usize {
        self.bytes
    }
}
