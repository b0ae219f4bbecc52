//! Wall clocks that can be moved while a node runs: a preloaded library adds an offset.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{run, shell};

/// The shim's source.
const SOURCE: &str = include_str!("../../shim/clock.c");
/// The file with the distance from the monotonic clock to the wall clocks of all nodes.
const EPOCH: &str = "clock-epoch";

/// The shim, and a file with an offset for each node.
pub struct Clock {
    library: PathBuf,
    dir: PathBuf,
}

impl Clock {
    /// Compiles the shim.
    pub(super) fn build(dir: &Path) -> Result<Self, String> {
        let (source, library) = (dir.join("clock.c"), dir.join("clock.so"));
        fs::write(&source, SOURCE).map_err(|e| e.to_string())?;
        fs::write(dir.join(EPOCH), [0; 8]).map_err(|e| e.to_string())?;
        run(shell("cc -O1 -shared -fPIC -o").arg(&library).arg(&source))?;
        Ok(Clock { library, dir: dir.to_owned() })
    }

    /// The environment by which a node's process sees its own clock, which is right at first.
    pub(super) fn environment(&self, id: u64) -> Result<Vec<(String, String)>, String> {
        self.shift(id, Duration::ZERO, true)?;
        Ok(vec![
            ("LD_PRELOAD".to_owned(), self.library.display().to_string()),
            ("KVDB_CLOCK".to_owned(), self.file(id).display().to_string()),
            ("KVDB_CLOCK_EPOCH".to_owned(), self.dir.join(EPOCH).display().to_string()),
        ])
    }

    /// The shim.
    pub fn library(&self) -> &Path {
        &self.library
    }

    /// The file with a node's offset, which its process maps.
    pub fn file(&self, id: u64) -> PathBuf {
        self.dir.join(format!("clock-{id}"))
    }

    /// Moves a node's wall clock away from the machine's, forward or back. It takes effect at once.
    pub fn shift(&self, id: u64, by: Duration, forward: bool) -> Result<(), String> {
        let nanos = i64::try_from(by.as_nanos()).map_err(|e| e.to_string())?;
        self.offset(id)?.set(if forward { nanos } else { -nanos })
    }

    /// A node's offset, which can be set many times.
    pub fn offset(&self, id: u64) -> Result<Offset, String> {
        let path = self.file(id);
        // Never truncated: the node has mapped the file.
        let file = File::options().create(true).truncate(false).read(true).write(true).open(&path);
        file.map(Offset).map_err(|e| format!("{}: {e}", path.display()))
    }
}

/// The distance of a node's wall clock from the machine's, in nanoseconds.
pub struct Offset(File);

impl Offset {
    /// Sets it. It takes effect at once.
    pub fn set(&self, nanos: i64) -> Result<(), String> {
        self.0.write_all_at(&nanos.to_le_bytes(), 0).map_err(|e| e.to_string())
    }

    /// Sets the total time of the node's suspensions, by which its boot clock and its wall clock move ahead.
    pub fn set_suspended(&self, nanos: i64) -> Result<(), String> {
        self.0.write_all_at(&nanos.to_le_bytes(), 8).map_err(|e| e.to_string())
    }

    /// The current distance.
    pub fn get(&self) -> Result<i64, String> {
        let mut nanos = [0; 8];
        self.0.read_exact_at(&mut nanos, 0).map_err(|e| e.to_string())?;
        Ok(i64::from_le_bytes(nanos))
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn nodes_keep_their_epoch_whatever_the_clock_of_the_host_says() {
        let dir = tempfile::tempdir().unwrap();
        let clock = Clock::build(dir.path()).unwrap();
        let year = |environment: Vec<(String, String)>| {
            let output = Command::new("date").args(["-u", "+%Y"]).envs(environment).output();
            String::from_utf8(output.unwrap().stdout).unwrap().trim().parse::<u32>().unwrap()
        };
        assert!(year(clock.environment(1).unwrap()).abs_diff(year(Vec::new())) <= 1);
        // As if the first node had started in 1970, and the host's clock had stepped since.
        fs::write(dir.path().join(EPOCH), 1_i64.to_le_bytes()).unwrap();
        assert!(year(clock.environment(2).unwrap()) < 1990);
    }
}
