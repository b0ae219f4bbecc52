//! Finds and signals all descendants of this process. A process group would miss daemons, and cost the command its terminal.

use std::{fs, thread};

use rustix::process::{Pid, Signal, getpid, kill_process};

use super::channel::POLL;

/// A process of another user, or one that waits for a disk, may survive any number of rounds.
const KILL_ROUNDS_MAX: usize = 50;

/// Returns the descendants that have not exited, without the `spared` ones and their own.
pub(super) fn descendants(spared: &[i32]) -> Vec<i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let mut others: Vec<(i32, i32)> = pids
        .filter(|pid| !spared.contains(pid))
        .filter_map(|pid| Some((pid, parent_in(&fs::read(format!("/proc/{pid}/stat")).ok()?)?)))
        .collect();
    let (mut found, mut parents) = (Vec::new(), vec![getpid().as_raw_pid()]);
    while let Some(next) = parents.pop() {
        for (pid, _) in others.extract_if(.., |(_, parent)| *parent == next) {
            found.push(pid);
            parents.push(pid);
        }
    }
    found
}

/// Reads the parent from `PID (NAME) STATE PARENT …`, where the name can be any bytes; `None` if the process has exited.
fn parent_in(stat: &[u8]) -> Option<i32> {
    let stat = String::from_utf8_lossy(stat);
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let (state, parent, threads) = (fields.next()?, fields.next()?, fields.nth(15)?);
    // A process whose main thread has exited looks like a zombie, but its other threads run.
    if state == "Z" && threads == "1" { None } else { parent.parse().ok() }
}

/// Signals processes. One that has exited since, or belongs to another user, is skipped.
pub(super) fn send(pids: &[i32], signal: Signal) {
    for pid in pids.iter().copied().filter_map(Pid::from_raw) {
        let _ = kill_process(pid, signal);
    }
}

/// Kills in rounds, because a process may fork during one.
pub(super) fn kill_descendants(spared: &[i32]) {
    for _ in 0..KILL_ROUNDS_MAX {
        let pids = descendants(spared);
        if pids.is_empty() {
            return;
        }
        send(&pids, Signal::KILL);
        thread::sleep(POLL);
    }
}

/// Names processes for a message.
pub(super) fn describe(pids: &[i32]) -> String {
    let name = |pid| fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    Vec::from_iter(pids.iter().map(|pid| format!("{} ({pid})", name(pid).trim().escape_debug())))
        .join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_and_no_exited_main_thread_hides_a_process() {
        let parent = |name: &[u8], state: &str, threads: u32| {
            let rest = format!(") {state} 41 {}{threads} 0", "0 ".repeat(15));
            parent_in(&[&b"42 ("[..], name, rest.as_bytes()].concat())
        };
        assert_eq!(parent(b"a) Z 1 \xff", "S", 1), Some(41));
        assert_eq!(parent(b"a", "Z", 2), Some(41));
        assert_eq!(parent(b"a", "Z", 1), None);
    }
}
