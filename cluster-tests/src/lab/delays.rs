//! A preloaded library that delays the disk reads and the DNS lookups of all nodes that load it.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{run, shell};

const SOURCE: &str = include_str!("../../shim/slow.c");

/// The work to delay, with its offset in the shared file.
#[derive(Clone, Copy, Debug)]
pub enum Delayed {
    /// Reads of blocks from files, even from the page cache.
    Reads = 0,
    /// Lookups of the names of [`Launch::host_names`](crate::launch::Launch::host_names).
    Lookups = 16,
}

/// The compiled library, and the file that controls it.
pub struct Delays {
    dir: PathBuf,
    file: File,
}

impl Delays {
    /// Compiles the library into a directory, whose file system must allow execution.
    pub fn build(dir: &Path) -> Result<Self, String> {
        let (source, control) = (dir.join("slow.c"), dir.join("delays"));
        fs::write(&source, SOURCE).and(fs::write(&control, [0; 32])).map_err(|e| e.to_string())?;
        run(shell("cc -O1 -shared -fPIC -o").arg(dir.join("slow.so")).arg(source).arg("-ldl"))?;
        let file =
            File::options().read(true).write(true).open(control).map_err(|e| e.to_string())?;
        Ok(Delays { dir: dir.to_owned(), file })
    }

    /// Adds the library to a node's environment.
    pub fn add_to(&self, mut env: Vec<(String, String)>) -> Vec<(String, String)> {
        let path = |name| self.dir.join(name).display().to_string();
        match env.iter_mut().find(|(name, _)| name == "LD_PRELOAD") {
            Some((_, libraries)) => libraries.extend([":", &path("slow.so")]),
            None => env.push(("LD_PRELOAD".to_owned(), path("slow.so"))),
        }
        env.push(("KVDB_TEST_DELAYS".to_owned(), path("delays")));
        env
    }

    /// Sets a delay, which applies at once.
    pub fn set(&self, work: Delayed, delay: Duration) -> Result<(), String> {
        let micros = u64::try_from(delay.as_micros()).map_err(|e| e.to_string())?;
        self.file.write_all_at(&micros.to_ne_bytes(), work as u64).map_err(|e| e.to_string())
    }

    /// Returns how often the work has been delayed.
    pub fn count(&self, work: Delayed) -> Result<u64, String> {
        let mut count = [0; 8];
        self.file.read_exact_at(&mut count, work as u64 + 8).map_err(|e| e.to_string())?;
        Ok(u64::from_ne_bytes(count))
    }
}
