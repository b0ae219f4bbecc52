//! The bytecode of recent scripts, which all threads of the process share. So a node compiles a script once, however many
//! VMs run it.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

/// Maximum size of the cache, in bytes.
const BYTES_MAX: usize = 64 << 20;
/// The size that an entry counts for besides its bytecode. It bounds the number of entries.
const ENTRY_BYTES: usize = 4 << 10;

/// Locked while its source is being compiled, so that other threads wait for the result.
type Slot = Arc<Mutex<Option<Arc<[u8]>>>>;

struct Entry {
    slot: Slot,
    bytes: usize,
    /// The value of [`Compiled::clock`] at the last use.
    used: u64,
}

/// The entries, by the SHA-256 of their source.
struct Compiled {
    entries: BTreeMap<[u8; 32], Entry>,
    bytes: usize,
    clock: u64,
}

static COMPILED: Mutex<Compiled> =
    Mutex::new(Compiled { entries: BTreeMap::new(), bytes: 0, clock: 0 });

/// Returns the bytecode of a source. `compile` is called only if no thread has it. Errors are not cached.
pub(in crate::script) fn bytecode<E>(
    source: &str,
    compile: impl FnOnce() -> Result<Vec<u8>, E>,
) -> Result<Arc<[u8]>, E> {
    let id = Sha256::digest(source).into();
    let slot = COMPILED.lock().slot(id);
    let mut slot = slot.lock();
    if let Some(bytecode) = &*slot {
        return Ok(Arc::clone(bytecode));
    }
    let bytecode: Arc<[u8]> = compile()?.into();
    COMPILED.lock().grow(&id, bytecode.len());
    Ok(Arc::clone(slot.insert(bytecode)))
}

/// Returns the bytecode of the source with this SHA-256, if that needs no waiting.
pub(in crate::script) fn ready(id: &[u8; 32]) -> Option<Arc<[u8]>> {
    let slot = COMPILED.lock().slot(*id);
    slot.try_lock()?.clone()
}

impl Compiled {
    fn slot(&mut self, id: [u8; 32]) -> Slot {
        self.clock += 1;
        let entry =
            self.entries.entry(id).or_insert(Entry { slot: Slot::default(), bytes: 0, used: 0 });
        entry.used = self.clock;
        let (slot, is_new) = (Arc::clone(&entry.slot), entry.bytes == 0);
        if is_new {
            self.grow(&id, ENTRY_BYTES);
        }
        slot
    }

    /// Counts more bytes for an entry. A full cache drops the half that was used least recently.
    fn grow(&mut self, id: &[u8; 32], bytes: usize) {
        let Some(entry) = self.entries.get_mut(id) else { return };
        entry.bytes += bytes;
        self.bytes += bytes;
        while self.bytes > BYTES_MAX {
            let mut uses: Vec<_> = self.entries.values().map(|entry| entry.used).collect();
            let middle = uses.len() / 2;
            let oldest = *uses.select_nth_unstable(middle).1;
            self.entries.retain(|_, entry| entry.used > oldest);
            self.bytes = self.entries.values().map(|entry| entry.bytes).sum();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[test]
    fn threads_compile_a_source_once_and_the_cache_is_bounded() {
        let runs = AtomicU32::new(0);
        let get = |source: &str, bytes| {
            let compile = || Ok::<_, ()>((runs.fetch_add(1, Ordering::Relaxed), vec![0; bytes]).1);
            bytecode(source, compile).unwrap().len()
        };
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| assert_eq!(get("shared", 3), 3));
            }
        });
        assert_eq!(runs.load(Ordering::Relaxed), 1);
        for number in 0..200 {
            get(&number.to_string(), 1 << 20);
            assert_eq!(get("shared", 0), 3, "one that is in use stays");
            assert!(COMPILED.lock().bytes <= BYTES_MAX);
        }
    }
}
