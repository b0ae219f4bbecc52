//! Failpoints: places at which a test can pause, delay, fail or abort a node, to force a rare ordering.
//!
//! They work only in builds with the feature `mutants`, and compile to nothing in any other. `KVDB_TEST_FAILPOINTS` names a
//! directory. A file there with the name of a point holds its action: `pause`, `delay MILLISECONDS`, `fail` or `abort`. A pause
//! lasts until the file changes. A node that reaches an armed point creates the file `NAME.reached`.
//!
//! `cluster-tests/src/nemesis/failpoints/` has a fault for each point.

use std::path::PathBuf;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use crate::error::{Error, Result};

/// Interval at which a paused task reads its action again.
const POLL: Duration = Duration::from_millis(5);
/// Tasks leave a pause this far apart, so that each finishes its work before the next begins.
const STAGGER: Duration = Duration::from_millis(100);

static DIRECTORY: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::var_os("KVDB_TEST_FAILPOINTS").map(PathBuf::from));
/// The tasks that are in a pause, at any point.
static PAUSED: AtomicU32 = AtomicU32::new(0);

/// Does what a test has armed the point with.
pub async fn reach(point: &'static str) -> Result<()> {
    if cfg!(feature = "mutants") {
        let mut visit = Visit::new(point);
        while let Some(wait) = visit.next_wait()? {
            // Boxed, so that the caller's future does not grow by a timer.
            Box::pin(tokio::time::sleep(wait)).await;
        }
    }
    Ok(())
}

/// The same on a thread that may block.
pub fn reach_blocking(point: &'static str) -> Result<()> {
    if cfg!(feature = "mutants") {
        let mut visit = Visit::new(point);
        while let Some(wait) = visit.next_wait()? {
            std::thread::sleep(wait);
        }
    }
    Ok(())
}

/// One task at one point.
struct Visit {
    point: &'static str,
    /// The number of tasks that were paused before this one.
    position: Option<u32>,
    is_over: bool,
}

impl Visit {
    fn new(point: &'static str) -> Self {
        Visit { point, position: None, is_over: false }
    }

    /// Returns the time to sleep before the next call, or `None` if the task may go on.
    fn next_wait(&mut self) -> Result<Option<Duration>> {
        let Some(directory) = DIRECTORY.as_ref().filter(|_| !self.is_over) else { return Ok(None) };
        let file = directory.join(self.point);
        let Ok(action) = std::fs::read_to_string(&file) else {
            self.is_over = true;
            return Ok(self.position.map(|position| STAGGER * position.min(4)));
        };
        std::fs::write(file.with_extension("reached"), "")?;
        let delay = action.strip_prefix("delay ").and_then(|millis| millis.parse().ok());
        match (action.as_str(), delay) {
            ("pause", _) => {
                self.position.get_or_insert_with(|| PAUSED.fetch_add(1, Ordering::Relaxed));
                Ok(Some(POLL))
            }
            (_, Some(millis)) => {
                self.is_over = true;
                Ok(Some(Duration::from_millis(millis)))
            }
            ("abort", _) => {
                // Not `abort`: its signal would be logged as a crash.
                let killed = rustix::process::Signal::KILL;
                rustix::process::kill_process(rustix::process::getpid(), killed)
                    .map_err(std::io::Error::from)?;
                Ok(Some(POLL))
            }
            _ => Err(Error::Unknown(format!("the failpoint {}: {action}", self.point))),
        }
    }
}

impl Drop for Visit {
    fn drop(&mut self) {
        if self.position.is_some() {
            PAUSED.fetch_sub(1, Ordering::Relaxed);
        }
    }
}
