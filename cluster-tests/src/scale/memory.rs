//! Limits the memory of processes with cgroups of version 1 or 2. The page cache counts, as it does in a container.

use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = "/sys/fs/cgroup";

/// One cgroup for each process, all with the same limit. They are removed when this is dropped.
pub(super) struct Cgroups {
    limit: Option<u64>,
    made: Vec<PathBuf>,
}

impl Cgroups {
    pub(super) fn new(limit: Option<u64>) -> Self {
        Cgroups { limit, made: Vec::new() }
    }

    /// Returns the words of a command that runs another one in a new cgroup; none without a limit.
    pub(super) fn prefix(&mut self) -> Vec<String> {
        let Some(limit) = self.limit else { return Vec::new() };
        let (parent, limit_file) = parent();
        let group = parent.join(format!("kvdb-scale-{}-{}", std::process::id(), self.made.len()));
        let made = fs::create_dir(&group)
            .and_then(|()| fs::write(group.join(limit_file), limit.to_string()));
        made.unwrap_or_else(|error| {
            panic!("{}: {error}. Run as root, or with MEMORY=0", group.display())
        });
        // Swap would hide an excess. A system without swap has no such files.
        let _ = fs::write(group.join("memory.swap.max"), "0");
        let _ = fs::write(group.join("memory.swappiness"), "0");
        let procs = group.join("cgroup.procs").display().to_string();
        self.made.push(group);
        ["sh", "-ec", r#"echo $$ > "$0"; exec "$@""#, &procs].map(str::to_owned).into()
    }
}

impl Drop for Cgroups {
    fn drop(&mut self) {
        self.made.iter().for_each(|group| drop(fs::remove_dir(group)));
    }
}

/// The directory for new cgroups, and the name of their limit. Version 2 allows no limits below a cgroup with processes.
fn parent() -> (PathBuf, &'static str) {
    let own = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    match own.lines().find_map(|line| line.split_once(":memory:/")) {
        Some((_, path)) => (Path::new(ROOT).join("memory").join(path), "memory.limit_in_bytes"),
        None => (ROOT.into(), "memory.max"),
    }
}

/// The largest resident size that a process has had, in bytes; 0 if it has ended.
pub(super) fn peak_bytes(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let kibibytes = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse().ok());
    kibibytes.unwrap_or(0u64) << 10
}
