//! Samples the memory and disk space of nodes.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use crate::machine::resident_bytes;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);
const MIB: f64 = (1 << 20) as f64;

/// Runs work, and returns the mean memory and disk space of a node meanwhile, in MiB.
pub(super) fn during<T>(nodes: &[(u32, PathBuf)], work: impl FnOnce() -> T) -> (T, [f64; 2]) {
    let (running, ended) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        let sampler = scope.spawn(move || {
            let (mut memory, mut disk, mut samples) = (0.0, 0.0, 0.0);
            loop {
                for (pid, data) in nodes {
                    let mut files = BTreeMap::new();
                    find_files(data, &mut files);
                    memory += resident_bytes(*pid);
                    disk += files.values().sum::<u64>() as f64;
                    samples += 1.0;
                }
                if ended.recv_timeout(SAMPLE_EVERY) != Err(mpsc::RecvTimeoutError::Timeout) {
                    return [memory, disk].map(|sum| sum / samples / MIB);
                }
            }
        });
        let result = work();
        drop(running);
        (result, sampler.join().unwrap_or([f64::NAN; 2]))
    })
}

/// Collects sizes by inode, since checkpoints are hard links. Files may vanish meanwhile.
fn find_files(dir: &Path, sizes: &mut BTreeMap<u64, u64>) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(file) if file.is_dir() => find_files(&entry.path(), sizes),
            Ok(file) => drop(sizes.insert(file.ino(), file.blocks() * 512)),
            Err(_) => {}
        }
    }
}
