//! The rules for requests whose rows are on disk: on which thread they wait, and how much is [prefetched](super::suspended::prefetch).
//!
//! The storage measures the [`DiskSpeed`], and the executor decides by it only here. Like those of [batching](super::batching), these
//! rules affect only speed, and each names the load of `make bench-loop` that needs it, with the rate that two cores lose without it.
//! Those loads read data six times as large as the cache, from a fast disk that takes 100 µs for a read, or a slow one that takes 500 µs.

use kvdb_replica::storage::DiskSpeed;

use super::disk_reads::THREADS;

/// Requests of one bucket whose rows are being loaded. The others stay in the queue, where its limits apply.
pub(super) const LOADING_MAX: usize = 128;

/// Returns true if a request should read the disk on its own thread. A prefetch takes about as long as a read of a fast disk, and gains
/// nothing while no other request could run meanwhile. A lone client loses 18% without this (`disk-lone`).
pub(super) fn reads_in_place(speed: DiskSpeed, is_alone: impl FnOnce() -> bool) -> bool {
    speed == DiskSpeed::Fast && is_alone()
}

/// The lines of a batch that are prefetched when one has missed. A batch of misses loses 21% on a slow disk with the smaller number
/// (`disk-batch`). On a fast disk, one in which every fiftieth line misses loses 5% with the larger (`disk-rare`).
pub(super) fn prefetched_lines(speed: DiskSpeed) -> usize {
    if speed == DiskSpeed::Slow { LOADING_MAX } else { THREADS }
}

/// The CPU time of a script on a thread of the disk pool, in milliseconds. Those threads are many, and must not take all cores.
/// Scripts that compute for some milliseconds between their reads lose 14% on a slow disk with the shorter time (`disk-wide`). On a fast
/// disk, the shorter time changes no rate measurably. It only bounds the wait of a key's read behind long scripts.
pub(super) fn script_time_ms(speed: DiskSpeed) -> u64 {
    if speed == DiskSpeed::Slow { 50 } else { 1 }
}

/// Returns true if a request that is back from the disk waits for its bucket's commit in flight, and then runs with those that have
/// come back meanwhile. With a commit for each, three nodes lose up to 11% (`disk-three`), and on some machines nothing.
pub(super) fn waits_for_commit(is_distant: bool) -> bool {
    !is_distant
}
