//! Finds rows with the same key. The hashes of the keys are partitioned into temporary files, and sorted one file at a time.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};

use xxhash_rust::xxh3::xxh3_128;

/// With these, sorting takes 190 KiB of memory for each million rows.
const PARTITIONS: usize = 128;
/// A hash, and then the number of its row, big-endian: so they sort as bytes.
const HASH_BYTES: usize = 16;
const ENTRY_BYTES: usize = HASH_BYTES + 8;

pub(super) struct Duplicates(Vec<BufWriter<File>>);

/// The rows that repeat a key.
pub(super) struct Repeats {
    pub(super) count: u64,
    /// The number of the first, and that of the row which it repeats.
    pub(super) first: (u64, u64),
}

impl Duplicates {
    pub(super) fn new() -> io::Result<Self> {
        (0..PARTITIONS)
            .map(|_| tempfile::tempfile().map(BufWriter::new))
            .collect::<io::Result<_>>()
            .map(Duplicates)
    }

    pub(super) fn add(&mut self, key: &[u8], number: u64) -> io::Result<()> {
        let hash = xxh3_128(key);
        let Some(partition) = self.0.get_mut(hash as usize % PARTITIONS) else { return Ok(()) };
        partition.write_all(&hash.to_be_bytes())?;
        partition.write_all(&number.to_be_bytes())
    }

    pub(super) fn find(self) -> io::Result<Option<Repeats>> {
        let number = |entry: &[u8; ENTRY_BYTES]| {
            entry.last_chunk().map_or(0, |number| u64::from_be_bytes(*number))
        };
        let (mut count, mut first, mut bytes) = (0, None, Vec::new());
        for partition in self.0 {
            let mut file = partition.into_inner()?;
            file.rewind()?;
            bytes.clear();
            file.read_to_end(&mut bytes)?;
            let (entries, _) = bytes.as_chunks_mut::<ENTRY_BYTES>();
            entries.sort_unstable();
            for (earlier, later) in entries.iter().zip(entries.iter().skip(1)) {
                if earlier.first_chunk::<HASH_BYTES>() == later.first_chunk() {
                    count += 1;
                    first = first.into_iter().chain([(number(later), number(earlier))]).min();
                }
            }
        }
        Ok(first.map(|first| Repeats { count, first }))
    }
}
