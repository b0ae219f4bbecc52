//! Ways to run slow work without delaying the tasks of the async runtime, and the number of files that the process may
//! have open.

use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{LazyLock, Once};
use std::thread::JoinHandle;

use kvdb_rows::error::{Error, Result};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::{Handle, RuntimeFlavor};

/// Nice value of threads with a low priority. On a core that it shares with a normal thread, such a thread
/// gets a quarter of the time.
const LOW_PRIORITY: i32 = 5;

/// Maximum databases with open table files: one in use, one that replaces it, and checkpoints that are read.
const DATABASES_MAX: usize = 4;
/// The files that a node's connections and other work need. Like the limit on files, this applies to the whole process.
static RESERVED_FILES: AtomicUsize = AtomicUsize::new(42_048);
/// These are 1 TiB of table files.
const FURTHER_FILES_MAX: usize = 16_384;

/// Keeps this many files from the databases that are opened afterwards.
pub fn reserve_files(files: usize) {
    RESERVED_FILES.fetch_max(files, Ordering::Relaxed);
}

/// The table files that each database may keep open beyond its usual ones, if the process may have this many files.
pub(super) fn further_table_files(files: usize) -> usize {
    (files.saturating_sub(RESERVED_FILES.load(Ordering::Relaxed)) / DATABASES_MAX)
        .min(FURTHER_FILES_MAX)
}

/// The number of compactions that may run at once: one for each four cores.
pub(super) fn compaction_threads() -> u8 {
    static THREADS: LazyLock<u8> = LazyLock::new(|| {
        std::thread::available_parallelism()
            .map_or(1, |cores| u8::try_from(cores.get() / 4).unwrap_or(u8::MAX).clamp(1, 6))
    });
    *THREADS
}

/// Runs work that may take long, because it reads the disk or many rows, on this thread. The runtime moves
/// the thread's other tasks to another one meanwhile. That matters for Raft, whose tasks all run on one
/// thread, heartbeats included. It costs a wake-up or two.
pub fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    let has_threads = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if Handle::try_current().is_ok_and(has_threads) {
        return tokio::task::block_in_place(work);
    }
    work()
}

/// Runs work that is not urgent on a new thread with a low priority. It gets the processor time that clients
/// leave: little on a busy machine, all on an idle one. The runtime of the caller waits for the thread before
/// it ends.
pub fn spawn_low_priority<T, W>(
    name: &str,
    work: W,
) -> Result<impl Future<Output = Result<T>> + use<T, W>>
where
    T: Send + 'static,
    W: FnOnce() -> T + Send + 'static,
{
    let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        lower_priority(LOW_PRIORITY);
        work()
    })?;
    let joined = tokio::task::spawn_blocking(move || thread.join());
    Ok(async move {
        match joined.await {
            Ok(Ok(done)) => Ok(done),
            _ => Err(Error::Internal("a thread ended without a result".to_owned())),
        }
    })
}

/// Starts RocksDB's compaction threads, which all databases share, with a low priority. Call it before opening a database.
///
/// A thread inherits the priority of its creator. RocksDB's own option sets the lowest priority, at which a busy machine
/// would starve compactions until writes stall.
pub(super) fn start_compaction_thread() {
    static STARTED: Once = Once::new();
    let start = || {
        lower_priority(LOW_PRIORITY);
        rocksdb::Env::new()
            .map(|mut env| env.set_low_priority_background_threads(compaction_threads().into()))
    };
    // After a failure, RocksDB starts the thread itself, with normal priority.
    STARTED.call_once(|| drop(std::thread::Builder::new().spawn(start).map(JoinHandle::join)));
}

/// Lowers the priority of this thread, relative to that of the process. It cannot be raised again.
pub fn lower_priority(nice: i32) {
    // Some containers do not allow it. The thread then runs with normal priority.
    if let Err(error) = crate::platform::nice_thread(nice) {
        tracing::debug!(%error, "a thread keeps its priority");
    }
}

/// Returns the number of files and sockets that this process may have open. The first call raises it as far as the
/// system allows: where it is 1024, as it often is, that is meant for programs with older ways to wait for files.
pub fn open_files_max() -> usize {
    static MAX: LazyLock<usize> = LazyLock::new(|| {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        // Only macOS reports no hard limit, and it may reject more than its `OPEN_MAX`.
        let wanted = maximum.or(current.max(Some(10_240)));
        let raised = setrlimit(Resource::Nofile, Rlimit { current: wanted, maximum });
        let allowed = if raised.is_ok() { wanted } else { current };
        allowed.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX))
    });
    *MAX
}
