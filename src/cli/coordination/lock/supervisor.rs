//! The process between `kvdb lock` and the command. It needs no network, and exits once no process of the command is left.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::thread;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, setpgid, wait};

use super::channel::{Channel, Message, POLL, now};
use super::{platform, tree};
use crate::cli::terminal::io::note;

/// The exit code if the lock was lost.
pub(super) const LOST: u8 = 76;
/// Maximum time between SIGTERM and SIGKILL.
const GRACE_MAX: Duration = Duration::from_secs(10);

/// The exit code that a shell reports for a process.
pub(super) fn exit_code(code: Option<i32>, signal: Option<i32>) -> u8 {
    code.or(signal.map(|signal| 128 + signal)).unwrap_or(1) as u8
}

/// Runs the command, and returns the code to exit with.
pub(super) fn run(descriptor: i32, command: &[OsString], ttl: Duration) -> io::Result<u8> {
    let channel = Channel::inherited(descriptor)?;
    let mut plan = Plan { deadline: Duration::ZERO, grace: GRACE_MAX.min(ttl / 10), kill_at: None };
    let Some(Message::Deadline(deadline)) = channel.receive() else {
        return Err(io::Error::other("no lock is held"));
    };
    plan.deadline = deadline;
    if plan.is_running_out(now()) {
        channel.send(Message::Lost);
        return Ok(LOST);
    }
    platform::adopt_orphans()?;
    let (program, arguments) = command.split_first().ok_or(ErrorKind::InvalidInput)?;
    match spawn(program, arguments) {
        Ok(child) => {
            // Ctrl-Z stops the caller's group. Outside of it, this process can still enforce the deadline.
            let _ = setpgid(None, None);
            Ok(supervise(&channel, child, plan))
        }
        Err(error) => {
            note(&format!("cannot run {}: {error}", program.to_string_lossy()));
            Ok(if error.kind() == ErrorKind::NotFound { 127 } else { 126 })
        }
    }
}

#[expect(unsafe_code, reason = "no safe interface sets a child's death signal")]
fn spawn(program: &OsString, arguments: &[OsString]) -> io::Result<Pid> {
    let mut command = Command::new(program);
    command.args(arguments);
    // SAFETY: the function makes one system call. It covers the case that both `kvdb` processes are killed at once.
    unsafe {
        command.pre_exec(platform::die_with_parent);
    }
    command.spawn().map(|child| Pid::from_child(&child))
}

fn supervise(channel: &Channel, child: Pid, mut plan: Plan) -> u8 {
    let (mut code, mut is_orphaned, mut is_lost) = (None, false, false);
    let (mut exited_at, mut ended) = (None, None);
    loop {
        while let Some(message) = channel.receive() {
            match message {
                Message::Deadline(deadline) => plan.deadline = deadline,
                // Once the command is reaped, its ID may be another process's.
                Message::Signal(number) if code.is_none() => {
                    if let Some(signal) = Signal::from_named_raw(number) {
                        tree::send(&[child.as_raw_pid()], signal);
                    }
                }
                Message::Signal(_) | Message::Lost => {}
                Message::Closed => {
                    is_orphaned = true;
                    break;
                }
            }
        }
        // Before the reaping: a command that has exited during a suspension may have outlasted the lease.
        if !is_lost && code.is_none() && plan.is_running_out(now()) {
            is_lost = true;
            channel.send(Message::Lost);
        }
        if !reap(child, &mut code) {
            // This comes last, because a write to the terminal may block.
            ended.inspect(|names| {
                note(&format!("ended processes that outlived the command: {names}"))
            });
            return if is_lost { LOST } else { code.unwrap_or(1) };
        }
        // Processes that outlive the command, such as that of `> >(sort)`, may still be writing its output.
        exited_at = exited_at.or(code.map(|_| now()));
        let has_lingered =
            exited_at.is_some_and(|time| now() >= time + plan.grace || plan.is_running_out(now()));
        if let Some(signal) = plan.signal(now(), is_lost || is_orphaned || has_lingered) {
            let left = tree::descendants(&[]);
            if has_lingered && signal == Signal::TERM && !left.is_empty() {
                ended = Some(tree::describe(&left));
            }
            tree::send(&left, signal);
        }
        thread::sleep(POLL);
    }
}

/// Reaps the children that have exited, and stores the command's exit code. Returns true if any child is left.
fn reap(child: Pid, code: &mut Option<u8>) -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some((pid, status))) if pid == child => {
                *code = Some(exit_code(status.exit_status(), status.terminating_signal()));
            }
            Ok(Some(_)) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

/// The times at which the command's processes get their signals.
struct Plan {
    /// The end of the lease, less its margin.
    deadline: Duration,
    grace: Duration,
    /// It is set when SIGTERM is sent.
    kill_at: Option<Duration>,
}

impl Plan {
    fn is_running_out(&self, now: Duration) -> bool {
        now + self.grace >= self.deadline
    }

    /// Returns the signal that is due. Once the deadline has passed, another holder may run, so there is no grace.
    fn signal(&mut self, now: Duration, must_end: bool) -> Option<Signal> {
        if now >= self.deadline || self.kill_at.is_some_and(|time| now >= time) {
            return Some(Signal::KILL);
        }
        if !must_end || self.kill_at.is_some() {
            return None;
        }
        self.kill_at = Some(now + self.grace);
        Some(Signal::TERM)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn sigterm_comes_once_and_sigkill_by_the_deadline() {
        let signals = |times: [u64; 3]| {
            let mut plan = Plan { deadline: at(90), grace: at(10), kill_at: None };
            times.map(|time| plan.signal(at(time), true))
        };
        let (term, kill) = (Some(Signal::TERM), Some(Signal::KILL));
        assert_eq!(signals([5, 14, 15]), [term, None, kill]);
        assert_eq!(signals([85, 89, 90]), [term, None, kill]);
        assert_eq!(signals([95, 96, 97]), [kill, kill, kill]);
    }
}
