//! Derives the default of `--state-memory-bytes` from the memory of the machine or cgroup.

use std::path::Path;

/// The state gets `1 / SHARE` of the memory. The page cache needs the most, and nodes may share a machine.
const SHARE: u64 = 8;
const STATE_MIN: u64 = 64 << 20;
const STATE_MAX: u64 = 8 << 30;

/// Returns the memory that this process may use, in bytes.
pub fn available_memory() -> Option<u64> {
    lowest_limit(|path| std::fs::read_to_string(path).ok())
}

pub(super) fn state_memory(available: Option<u64>) -> usize {
    let bytes = (available.unwrap_or(0) / SHARE).clamp(STATE_MIN, STATE_MAX);
    usize::try_from(bytes >> 20 << 20).unwrap_or(usize::MAX)
}

/// Finds the lowest of the machine's memory and the limits of the process's cgroup and its ancestors.
fn lowest_limit(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
    });
    let mut limits = Vec::from_iter(machine);
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let (root, files, group): (_, &[_], _) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", group] => ("/sys/fs/cgroup", &["memory.max", "memory.high"], group),
            [_, "memory", group] => ("/sys/fs/cgroup/memory", &["memory.limit_in_bytes"], group),
            _ => continue,
        };
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let texts =
                files.iter().filter_map(|file| read(&Path::new(root).join(group).join(file)));
            limits.extend(texts.filter_map(|text| text.trim().parse::<u64>().ok()));
        }
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mebibytes(cgroup: &str, files: &[(&str, &str)]) -> usize {
        let process = [
            ("/proc/meminfo", "MemTotal:  25165824 kB\nMemFree: 1 kB\n"),
            ("/proc/self/cgroup", cgroup),
        ];
        let read = |path: &Path| {
            let found = process.iter().chain(files).find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| (*text).to_owned())
        };
        state_memory(lowest_limit(read)) >> 20
    }

    #[test]
    fn the_default_follows_the_lowest_limit() {
        assert_eq!(mebibytes("0::/\n", &[("/sys/fs/cgroup/memory.max", "max\n")]), 3072);
        assert_eq!(mebibytes("0::/\n", &[("/sys/fs/cgroup/memory.max", "2147483648\n")]), 256);
        let slice = [
            ("/sys/fs/cgroup/a/b/memory.max", "max\n"),
            ("/sys/fs/cgroup/a/memory.high", "1073741824\n"),
        ];
        assert_eq!(mebibytes("0::/a/b\n", &slice), 128);
        let container = [("/sys/fs/cgroup/memory/memory.limit_in_bytes", "268435456\n")];
        assert_eq!(mebibytes("5:cpu:/x\n4:memory:/docker/1\n", &container), 64);
        assert_eq!([state_memory(None), state_memory(Some(1 << 40))], [64 << 20, 8 << 30]);
    }
}
