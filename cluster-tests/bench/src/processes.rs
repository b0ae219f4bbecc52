//! Database processes: finds programs, starts and kills them.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Finds a program in `PATH`.
pub fn find_program(name: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(name)).find(|path| path.is_file())
}

/// Finds a program in `PATH`, or says how to install it.
pub fn require_program(name: &str) -> Result<PathBuf, String> {
    find_program(name).ok_or_else(|| format!("`{name}` is not installed: `make bench` installs it"))
}

/// Returns the words to put before a program's name so that the program dies with the thread that starts it;
/// none if `setpriv` is not installed.
pub fn die_with_parent() -> Vec<String> {
    if find_program("setpriv").is_none() {
        return Vec::new();
    }
    // An orphan gets no signal for a parent that died before: it checks that this process is still its
    // parent.
    let if_parent_lives = format!(r#"[ "$PPID" = {} ] && exec "$0" "$@""#, std::process::id());
    ["setpriv", "--pdeathsig", "KILL", "sh", "-c", &if_parent_lives].map(str::to_owned).into()
}

/// Sends SIGKILL to a process, which may be gone already.
pub fn kill_now(pid: u32) {
    if let Ok(pid) = i32::try_from(pid) {
        let _ = kill(Pid::from_raw(pid), Signal::SIGKILL);
    }
}

/// A process that may be running or stopped. Dropping it kills it.
pub struct Process {
    program: PathBuf,
    args: Vec<String>,
    log: PathBuf,
    child: Option<std::process::Child>,
}

impl Process {
    /// Starts a program, and appends its output to a log.
    pub fn start(program: &Path, args: Vec<String>, log: PathBuf) -> Result<Self, String> {
        let mut child = Process { program: program.to_owned(), args, log, child: None };
        child.restart()?;
        Ok(child)
    }

    /// Starts the program again, unless it is running.
    pub fn restart(&mut self) -> Result<(), String> {
        if self.is_running() {
            return Ok(());
        }
        let failed = |e: std::io::Error| format!("{}: {e}", self.program.display());
        let log = File::options().create(true).append(true).open(&self.log).map_err(failed)?;
        let mut command = command_with_prefix(die_with_parent(), &self.program);
        let child = command
            .args(&self.args)
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(failed)?)
            .stderr(log)
            .spawn();
        self.child = Some(child.map_err(failed)?);
        Ok(())
    }

    /// Returns true if the process is running.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Returns the process id; 0 if it was never started.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().map_or(0, std::process::Child::id)
    }

    /// Sends SIGKILL; [`Process::reap`] waits for the end of the process.
    pub fn kill(&self) {
        if let Some(child) = &self.child {
            kill_now(child.id());
        }
    }

    /// Waits for the end of a killed process.
    pub fn reap(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.wait();
        }
    }

    /// Returns the last line of the log.
    pub fn last_log_line(&self) -> String {
        let log = std::fs::read(&self.log).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().last().unwrap_or_default().to_owned()
    }
}

/// Builds a command whose first words run the program: `setpriv … PROGRAM`.
fn command_with_prefix(words: Vec<String>, program: &Path) -> Command {
    let mut words = words.into_iter();
    let Some(first) = words.next() else { return Command::new(program) };
    let mut command = Command::new(first);
    command.args(words).arg(program);
    command
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        self.reap();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_is_killed_with_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let program = find_program("sleep").unwrap();
        let mut child =
            Process::start(&program, vec!["60".into()], dir.path().join("log")).unwrap();
        let pid = child.pid();
        assert!(child.is_running() && crate::machine::children().contains(&pid));
        child.kill();
        child.reap();
        assert!(!child.is_running());
        child.restart().unwrap();
        let pid = child.pid();
        drop(child);
        assert!(!crate::machine::children().contains(&pid));
    }
}
