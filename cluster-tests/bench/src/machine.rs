//! The machine: its hardware, its load, and the speed of its disk.
//!
//! All figures come from `/proc`. If a file is missing, a figure is 0 and a text is `unknown`: these are
//! remarks beside the results, and no reason for a benchmark to fail.

use std::fs;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

/// Ticks per second in `/proc`: `USER_HZ`, which is 100 on every current Linux.
const TICKS: f64 = 100.0;
/// Bytes that the disk test appends before each sync: a page.
const PROBE_BYTES: usize = 4096;

/// Processor time of the whole machine since its start, in seconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct CpuTime {
    /// Time in processes and the kernel, without interrupts, and time that the hypervisor gave to other machines.
    pub busy: f64,
}

impl CpuTime {
    /// Reads the current value.
    pub fn now() -> Self {
        CpuTime::parse(&fs::read_to_string("/proc/stat").unwrap_or_default())
    }

    // user nice system idle iowait irq softirq steal
    fn parse(stat: &str) -> Self {
        let line = stat.lines().next().unwrap_or_default();
        let ticks = line.split_whitespace().skip(1).filter_map(|field| field.parse::<f64>().ok());
        let busy = ticks.enumerate().filter(|(field, _)| matches!(field, 0..3 | 7));
        CpuTime { busy: busy.map(|(_, ticks)| ticks).sum::<f64>() / TICKS }
    }
}

/// Returns the processor time of this process and of its current and former descendants, in seconds.
pub fn family_cpu_seconds() -> f64 {
    let parents = parents();
    let (mut pending, mut seconds) = (vec![std::process::id()], 0.0);
    while let Some(pid) = pending.pop() {
        // user, system, and the same of children that ended
        seconds += cpu_fields(pid, 4);
        pending.extend(children_of(pid, &parents));
    }
    seconds
}

/// Returns the processor time of a process, in seconds.
pub fn cpu_seconds(pid: u32) -> f64 {
    cpu_fields(pid, 2)
}

fn cpu_fields(pid: u32, count: usize) -> f64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let times = fields_after_name(&stat).into_iter().skip(11).take(count);
    times.filter_map(|field| field.parse::<f64>().ok()).sum::<f64>() / TICKS
}

/// Returns the fields of a `stat` file after the name, which may contain blanks and brackets: state, parent,
/// …
fn fields_after_name(stat: &str) -> Vec<&str> {
    stat.rsplit_once(')').map_or_else(Vec::new, |(_, rest)| rest.split_whitespace().collect())
}

/// Returns the process ids of all children of this process.
pub fn children() -> Vec<u32> {
    children_of(std::process::id(), &parents()).collect()
}

fn children_of(pid: u32, parents: &[(u32, u32)]) -> impl Iterator<Item = u32> {
    parents.iter().filter(move |(_, parent)| *parent == pid).map(|(child, _)| *child)
}

/// Returns the ID of each process, with that of its parent.
fn parents() -> Vec<(u32, u32)> {
    let with_parent = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
        Some((pid, fields_after_name(&stat).get(1)?.parse().ok()?))
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(with_parent).collect()
}

/// Returns the resident memory of a process, in bytes.
pub fn resident_bytes(pid: u32) -> f64 {
    value_of(&format!("/proc/{pid}/status"), "VmRSS:") * 1024.0
}

/// Returns the most memory that a process has had resident.
pub fn peak_resident_bytes(pid: u32) -> f64 {
    value_of(&format!("/proc/{pid}/status"), "VmHWM:") * 1024.0
}

fn value_of(path: &str, name: &str) -> f64 {
    let text = fs::read_to_string(path).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let value = line.and_then(|rest| rest.split_whitespace().next()?.parse().ok());
    value.unwrap_or(0.0)
}

/// Measures how often per second a page can be appended to a file and synced.
pub fn fdatasync_rate(dir: &Path, duration: Duration) -> f64 {
    let path = dir.join("probe");
    let syncs = syncs_within(&path, duration).unwrap_or(0);
    let _ = fs::remove_file(path);
    f64::from(syncs) / duration.as_secs_f64()
}

fn syncs_within(path: &Path, duration: Duration) -> std::io::Result<u32> {
    let mut file = File::create(path)?;
    let begun = Instant::now();
    let mut syncs = 0;
    while begun.elapsed() < duration {
        file.write_all(&[0x5a; PROBE_BYTES])?;
        file.sync_data()?;
        syncs += 1;
    }
    Ok(syncs)
}

/// Description of the machine for readers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Machine {
    /// Name of the processor.
    pub cpu: String,
    /// Number of processors.
    pub cores: usize,
    /// Memory in whole GiB, because the exact size can change with a reboot.
    pub memory_gib: f64,
    /// Kernel and distribution.
    pub system: String,
    /// Filesystem and device of the data.
    pub disk: String,
}

impl Machine {
    /// Describes this machine, with the data in this directory.
    pub fn here(data: &Path) -> Self {
        let cpu = first_value("/proc/cpuinfo", "model name", ':');
        let kernel = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
        let name = first_value("/etc/os-release", "PRETTY_NAME", '=');
        Machine {
            cpu: cpu.unwrap_or_else(|| std::env::consts::ARCH.to_owned()),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory_gib: (value_of("/proc/meminfo", "MemTotal:") / f64::from(1 << 20)).round(),
            system: format!("Linux {}, {}", kernel.trim(), name.unwrap_or_default()),
            disk: disk_of(data),
        }
    }
}

fn first_value(path: &str, name: &str, separator: char) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let line = text.lines().find(|line| line.starts_with(name))?;
    let (_, value) = line.split_once(separator)?;
    Some(value.trim().trim_matches('"').to_owned())
}

/// Returns the filesystem and device of a directory: `ext4 on /dev/vda`.
fn disk_of(dir: &Path) -> String {
    let output = Command::new("df").arg("--output=fstype,source").arg(dir).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let line = text.unwrap_or_default().lines().nth(1).map(str::to_owned).unwrap_or_default();
    match line.split_whitespace().collect::<Vec<_>>().as_slice() {
        [kind, source] => format!("{kind} on {source}"),
        _ => "unknown".to_owned(),
    }
}

/// Returns true if the directory is in memory, where a sync costs nothing.
pub fn in_memory(dir: &Path) -> bool {
    ["tmpfs", "ramfs"].iter().any(|kind| disk_of(dir).starts_with(kind))
}

/// Returns the version number that a program prints for this flag.
pub fn version(program: &Path, flag: &str) -> Option<String> {
    let output = Command::new(program).arg(flag).output().ok()?;
    version_number(&String::from_utf8_lossy(&[output.stdout, output.stderr].concat()))
        .map(str::to_owned)
}

fn version_number(text: &str) -> Option<&str> {
    let mut words = text.split([' ', '\n', '/']).map(|word| word.trim_start_matches(['v', '=']));
    words.find(|word| word.starts_with(|first: char| first.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_time_includes_steal_but_not_idle_or_interrupts() {
        let time = CpuTime::parse("cpu  100 20 30 4000 500 6 7 50 0 0\ncpu0 1 2 3\n");
        assert_eq!(time.busy, 2.0);
    }

    #[test]
    fn version_numbers_are_found_in_each_programs_format() {
        let texts =
            ["Valkey server v=9.1.0 sha=0", "postgres (PostgreSQL) 15.18 (Debian)", "v26.1.0", "?"];
        assert_eq!(texts.map(version_number), [Some("9.1.0"), Some("15.18"), Some("26.1.0"), None]);
        assert_eq!(version_number("nginx version: nginx/1.22.1\n"), Some("1.22.1"));
    }

    #[test]
    fn process_name_may_contain_brackets() {
        assert_eq!(fields_after_name("7 (a ) b) S 42 1")[..2], ["S", "42"]);
    }

    #[test]
    fn children_and_their_memory_are_found() {
        let mut child = Command::new("sleep").arg("10").spawn().unwrap();
        assert!(children().contains(&child.id()));
        assert!(resident_bytes(child.id()) > 0.0);
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!children().contains(&child.id()));
    }

    #[test]
    fn processor_time_of_ended_children_is_included() {
        let before = family_cpu_seconds();
        let spin = "i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done";
        assert!(Command::new("sh").args(["-c", spin]).status().unwrap().success());
        assert!(
            family_cpu_seconds() - before >= 0.02,
            "a loop of the shell takes a tenth of a second"
        );
    }

    /// PostgreSQL does its work in children of the process that the benchmark starts.
    #[test]
    fn processor_time_of_grandchildren_is_included() {
        use std::io::Read;
        use std::process::Stdio;

        let before = family_cpu_seconds();
        let spin = "(i=0; while [ $i -lt 400000 ]; do i=$((i+1)); done; echo; read -r _); true";
        let mut shell = Command::new("sh");
        shell.args(["-c", spin]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = shell.spawn().unwrap();
        child.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        let used = family_cpu_seconds() - before;
        child.wait().unwrap();
        assert!(used >= 0.05, "{used} s");
    }

    #[test]
    fn disk_test_deletes_its_file() {
        let dir = tempfile::tempdir().unwrap();
        assert!(fdatasync_rate(dir.path(), Duration::from_millis(50)) > 0.0);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
