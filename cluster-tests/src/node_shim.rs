//! A preloaded library that delays or hangs a node's syncs, and identifies its connections to the relay.
//!
//! Unlike the disk faults of the campaigns, it needs no root and does not slow other system calls. Writes to files still
//! succeed, as they do while the page cache has room.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::lab::{run, shell};
use crate::location::Location;
use crate::relay::source_address;

const SOURCE: &str = include_str!("../shim/node.c");
const LIBRARY: &str = "node.so";

/// The compiled library, and a file with the sync delay of each node.
pub struct NodeShim {
    dir: PathBuf,
}

impl NodeShim {
    /// Compiles the library into a directory, whose file system must allow execution.
    ///
    /// # Panics
    /// If the C compiler fails.
    pub fn build(dir: &Path) -> Self {
        let source = dir.join("node.c");
        fs::write(&source, SOURCE).expect("the shim's source can be written");
        run(shell("cc -O1 -shared -fPIC -o").arg(dir.join(LIBRARY)).arg(source))
            .expect("the shim compiles");
        NodeShim { dir: dir.to_owned() }
    }

    /// Returns a place on loopback whose node loads the library.
    pub fn place(&self, id: u64, data: PathBuf) -> Location {
        self.restore_syncs(id);
        let env = vec![
            ("LD_PRELOAD".to_owned(), self.dir.join(LIBRARY).display().to_string()),
            ("KVDB_TEST_SYNC_DELAY".to_owned(), self.file(id).display().to_string()),
            ("KVDB_TEST_SOURCE".to_owned(), source_address(id).to_string()),
        ];
        Location { env, ..Location::on_loopback(id, data) }
    }

    /// Delays each `fsync` and `fdatasync` of a node, including those in progress.
    ///
    /// # Panics
    /// If the delay cannot be stored.
    pub fn delay_syncs(&self, id: u64, delay: Duration) {
        let milliseconds = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
        // Never truncated: the node has mapped the file.
        let file = File::options().create(true).truncate(false).write(true).open(self.file(id));
        file.and_then(|mut file| file.write_all(&milliseconds.to_ne_bytes()))
            .expect("the delay can be stored");
    }

    /// Blocks a node's syncs until they are restored.
    pub fn hang_syncs(&self, id: u64) {
        self.delay_syncs(id, Duration::MAX);
    }

    /// Ends a delay or a hang.
    pub fn restore_syncs(&self, id: u64) {
        self.delay_syncs(id, Duration::ZERO);
    }

    fn file(&self, id: u64) -> PathBuf {
        self.dir.join(format!("sync-delay-{id}"))
    }
}
