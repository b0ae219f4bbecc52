//! One test from start to end: its directory, its phases.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Instant;

use nix::sys::statvfs::{FsFlags, statvfs};
use tempfile::TempDir;

/// A file system in memory.
const MEMORY: &str = "/dev/shm";
/// With less free space there, as in many containers, the nodes could treat it as a nearly full disk.
const MEMORY_BYTES_MIN: u64 = 2 << 30;

/// A running test. Make it first, so that it is dropped after the cluster.
pub struct Scenario {
    name: &'static str,
    dir: TempDir,
    started: Instant,
}

impl Scenario {
    /// Creates the test's directory, in memory if there is room.
    ///
    /// The nodes of a test share one disk with all other programs. While the kernel writes back or discards the files of a
    /// build, which may be minutes after that build, a sync can take most of a second on every node at once.
    pub fn begin(name: &'static str) -> Self {
        // Some tests run programs from their directory.
        let is_usable = statvfs(MEMORY).is_ok_and(|space| {
            space.blocks_available() * space.block_size() >= MEMORY_BYTES_MIN
                && !space.flags().contains(FsFlags::ST_NOEXEC)
        });
        if is_usable {
            return Self::begin_in(name, Path::new(MEMORY));
        }
        let scenario = Self::begin_on_disk(name);
        scenario.say(&format!("{MEMORY} is too small or noexec: a busy disk can fail this test"));
        scenario
    }

    /// Creates the directory of a test that needs real syncs, or more space than memory has.
    pub fn begin_on_disk(name: &'static str) -> Self {
        Self::begin_in(name, &std::env::temp_dir())
    }

    fn begin_in(name: &'static str, parent: &Path) -> Self {
        let dir = tempfile::Builder::new().prefix(&format!("kvdb-{name}-")).tempdir_in(parent);
        let dir = dir.expect("a temporary directory can be made");
        Scenario { name, dir, started: Instant::now() }
    }

    /// Prints that a phase begins.
    pub fn phase(&self, phase: &str) {
        self.say(&format!("== {phase}"));
    }

    /// Prints a measured figure.
    pub fn figure(&self, what: &str, value: impl std::fmt::Display) {
        self.say(&format!("   {what}: {value}"));
    }

    /// Prints a line.
    pub fn say(&self, line: &str) {
        let elapsed = self.started.elapsed().as_secs_f64();
        let _ = writeln!(std::io::stderr(), "[{} {elapsed:6.2}s] {line}", self.name);
    }

    /// The directory that the test may fill; kept when the test fails.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The root of the checkout.
    pub fn checkout() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
    }
}

impl Drop for Scenario {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.dir.disable_cleanup(true);
            self.say(&format!("FAILED; data and logs are kept in {}", self.dir.path().display()));
        } else {
            self.say("== ended");
        }
    }
}
