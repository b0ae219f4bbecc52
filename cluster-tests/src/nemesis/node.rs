//! The process of a node: stop it, resume it, kill it, start it again; and its state by the kernel.
//!
//! Invariants:
//! - Nothing here panics because a node has ended, or was removed for good, meanwhile: it returns an error.
//! - Every wait has an end.

use std::time::Duration;

use nix::sys::signal::{Signal, kill as send};
use nix::unistd::Pid;

use super::Testbed;
use crate::wait::{holds, poll};

/// Maximum time for a process to be gone, or to be stopped. A process whose disk is frozen is neither until
/// the disk is thawed.
const STATE: Duration = Duration::from_secs(12);
/// Maximum time for a node to listen again. It replays its log before that.
const LISTENS: Duration = Duration::from_secs(30);

/// Returns true if the cluster has the node and its process runs.
pub(super) fn runs(testbed: &mut Testbed, id: u64) -> bool {
    testbed.cluster.ids().contains(&id) && testbed.cluster.process(id).is_running()
}

/// The nodes that run and are not stopped.
pub(super) fn awake(testbed: &mut Testbed) -> Vec<u64> {
    let mut running = testbed.cluster.running();
    running.retain(|id| !pid(testbed, *id).is_ok_and(stands_still));
    running
}

/// A node's process id, if it runs.
pub(super) fn pid(testbed: &mut Testbed, id: u64) -> Result<u32, String> {
    holds(runs(testbed, id), || format!("node {id} does not run"))?;
    Ok(testbed.cluster.process(id).pid())
}

/// Sends a node a signal, if it runs.
pub(super) fn signal(testbed: &mut Testbed, id: u64, signal: Signal) -> Result<(), String> {
    // The process id cannot belong to another process: an exited child keeps it until we have waited for it.
    let number = i32::try_from(pid(testbed, id)?).map_err(|e| e.to_string())?;
    send(Pid::from_raw(number), signal).map_err(|e| format!("node {id}: {signal}: {e}"))
}

/// Stops nodes with SIGSTOP, and waits until no thread of them moves.
pub(super) async fn pause(testbed: &mut Testbed, ids: &[u64]) -> Result<String, String> {
    for id in ids {
        signal(testbed, *id, Signal::SIGSTOP)?;
    }
    let mut seen = Vec::new();
    for id in ids {
        let pid = pid(testbed, *id)?;
        let moves = || format!("node {id}: pid {pid} moves after SIGSTOP");
        poll!(STATE, holds(stands_still(pid), moves))?;
        seen.push(format!("{id}: pid {pid} in state {}", state(pid).unwrap_or('?')));
    }
    Ok(seen.join(", "))
}

/// Resumes nodes; those that do not run stay as they are.
pub(super) fn resume(testbed: &mut Testbed, ids: &[u64]) {
    for id in ids {
        // It has exited meanwhile: nothing is left to be undone.
        let _ = signal(testbed, *id, Signal::SIGCONT);
    }
}

/// Kills the running nodes among these with SIGKILL, all before waiting for one, and waits until they are
/// gone.
pub(super) async fn kill(testbed: &mut Testbed, ids: &[u64]) -> Result<String, String> {
    let mut seen = Vec::new();
    for id in ids {
        if let Ok(pid) = pid(testbed, *id) {
            signal(testbed, *id, Signal::SIGKILL)?;
            seen.push((*id, pid));
        }
    }
    let mut lines = Vec::new();
    for (id, pid) in seen {
        ended(testbed, id, STATE).await.map_err(|why| format!("{why} after SIGKILL"))?;
        holds(state(pid).is_none(), || format!("node {id}: pid {pid} is still in /proc"))?;
        lines.push(format!("{id}: pid {pid} gone"));
    }
    Ok(lines.join(", "))
}

/// Waits until a node's process has ended; returns its exit status in words.
pub(super) async fn ended(
    testbed: &mut Testbed,
    id: u64,
    limit: Duration,
) -> Result<String, String> {
    poll!(limit, {
        holds(!runs(testbed, id), || format!("node {id} runs on"))?;
        let there = testbed.cluster.ids().contains(&id);
        let status = if there { testbed.cluster.process(id).exit_status() } else { None };
        Ok(status.map_or_else(|| "ended".to_owned(), |status| status.to_string()))
    })
}

/// Starts a node unless it runs, or was removed for good meanwhile. Does not wait.
pub(super) fn launch(testbed: &mut Testbed, id: u64) {
    if testbed.cluster.ids().contains(&id) && !runs(testbed, id) {
        // Forgets the process that has exited.
        testbed.cluster.process(id).reap();
        testbed.cluster.restart(id);
    }
}

/// Starts those of the nodes that do not run, and waits until each has opened its data and listens for peers.
pub(super) async fn start(testbed: &mut Testbed, ids: &[u64]) -> Result<(), String> {
    let running = testbed.cluster.running();
    for id in ids {
        launch(testbed, *id);
    }
    for id in ids {
        if !testbed.cluster.ids().contains(id) {
            continue;
        }
        let listening = listens(testbed, *id).await;
        if listening.is_err() && running.contains(id) && !runs(testbed, *id) {
            // The old process was already shutting down, for example after a failed sync. It was not started yet.
            launch(testbed, *id);
            listens(testbed, *id).await?;
        } else {
            listening?;
        }
    }
    Ok(())
}

/// Waits until a node has a listening socket. Reads this from the kernel, since the network may be cut.
///
/// The client port would not do: it opens before the data, so the node could still fail on a fault that is being undone.
async fn listens(testbed: &mut Testbed, id: u64) -> Result<(), String> {
    let port = testbed.cluster.peer(id).rsplit(':').next().and_then(|port| port.parse().ok());
    let port: u16 = port.ok_or_else(|| format!("node {id} has no port"))?;
    if testbed.lab.has_armed_failpoint(id) {
        // It may keep the node from starting. Its fault starts the node when it is undone.
        return Ok(());
    }
    // The same holds for a fault that has claimed the disk.
    let broken = testbed.lab.disk(id).is_ok_and(|disk| disk.is_claimed());
    poll!(
        LISTENS,
        match pid(testbed, id) {
            Err(_) if broken => Ok(Ok(())),
            // It will never listen.
            Err(_) => Ok(Err(format!("node {id} exited when it was started again"))),
            Ok(pid) if stands_still(pid) || has_listener(pid, port) => Ok(Ok(())),
            Ok(_) => Err(format!("node {id} does not listen after {LISTENS:?}")),
        }
    )?
}

/// The letter of a process's state in `/proc`: `T` is stopped, `t` stopped under a tracer.
fn state(pid: u32) -> Option<char> {
    state_in(&format!("/proc/{pid}/stat"))
}

fn state_in(path: &str) -> Option<char> {
    let stat = std::fs::read_to_string(path).ok()?;
    // The process name before it is in parentheses, and may hold blanks and parentheses.
    stat.rsplit(')').next()?.trim_start().chars().next()
}

/// Returns true if all threads of a process are stopped.
pub(super) fn stands_still(pid: u32) -> bool {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{pid}/task")) else { return false };
    let mut states = threads
        .flatten()
        .filter_map(|thread| state_in(&thread.path().join("stat").to_string_lossy()));
    states.all(|state| matches!(state, 'T' | 't'))
}

/// The tracer of a process.
pub(super) fn tracer(pid: u32) -> Option<u32> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("TracerPid:"))?;
    line.trim().parse().ok().filter(|tracer| *tracer != 0)
}

/// Returns true if a TCP socket listens on a port, in the network namespace of a process.
fn has_listener(pid: u32, port: u16) -> bool {
    const LISTEN: &str = "0A";
    let table = std::fs::read_to_string(format!("/proc/{pid}/net/tcp")).unwrap_or_default();
    let suffix = format!(":{port:04X}");
    table.lines().skip(1).any(|line| {
        let mut words = line.split_whitespace().skip(1);
        let local = words.next().is_some_and(|local| local.ends_with(&suffix));
        local && words.nth(1) == Some(LISTEN)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_is_read_behind_the_name() {
        assert!(matches!(state(std::process::id()), Some('R' | 'S')));
        assert_eq!(state(u32::MAX), None);
        assert!(!stands_still(std::process::id()));
    }

    #[test]
    fn listeners_are_seen_and_told_from_connections() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        assert!(has_listener(std::process::id(), port));
        let client = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
        let own = client.local_addr().unwrap().port();
        assert!(!has_listener(std::process::id(), own));
    }
}
