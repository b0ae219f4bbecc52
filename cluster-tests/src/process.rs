//! One node: a child process of the built binary, its directory, its log.

use std::collections::VecDeque;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;

use crate::location::Location;
use crate::{tools, wait};

/// Lines of a log that a failure shows.
const TAIL_LINES: usize = 40;

/// The binary under test: `KVDB_BIN`, or `kvdb` beside this test in the target directory, so that a
/// test of a profile runs the binary of that profile.
///
/// # Panics
/// When there is none.
pub fn binary() -> PathBuf {
    if let Some(path) = std::env::var_os("KVDB_BIN") {
        let path = PathBuf::from(path);
        assert!(path.is_file(), "KVDB_BIN names no file: {}", path.display());
        return path;
    }
    let test = std::env::current_exe().expect("a process knows its executable");
    // Cargo keeps a test in `PROFILE/build/PACKAGE/HASH/out`.
    let path = test.ancestors().skip(1).take(5).map(|dir| dir.join("kvdb")).find(|p| p.is_file());
    path.unwrap_or_else(|| {
        panic!("no `kvdb` beside {}: run `make build` first, or set KVDB_BIN", test.display())
    })
}

/// Returns true if the binary under test was built with the feature `mutants`.
pub fn has_failpoints() -> bool {
    static HAS: std::sync::OnceLock<bool> = std::sync::OnceLock::new();
    *HAS.get_or_init(|| {
        let version = command().arg("--version").output();
        version.is_ok_and(|version| version.stdout.trim_ascii().ends_with(b"+mutants"))
    })
}

/// A command of the binary that takes nothing from this process's environment that would configure it.
pub fn command() -> Command {
    command_under(&[], &binary())
}

/// The same, started by another command whose words come first.
fn command_under(words: &[&String], binary: &Path) -> Command {
    let mut command = match words {
        [] => Command::new(binary),
        [first, rest @ ..] => {
            let mut command = Command::new(first);
            command.args(rest).arg(binary);
            command
        }
    };
    for (name, _) in std::env::vars_os() {
        if ["KVDB_", "AWS_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// A node's process, running or not.
pub struct Process {
    id: u64,
    /// The first one is started next.
    binaries: VecDeque<PathBuf>,
    args: Vec<String>,
    prefix: Vec<String>,
    wrapper: Vec<String>,
    env: Vec<(String, String)>,
    log: PathBuf,
    child: Option<Child>,
}

impl Process {
    /// A process that has not been started.
    pub fn new(place: &Location, args: Vec<String>, log: PathBuf) -> Self {
        let Location { id, prefix, env, .. } = place.clone();
        let (binaries, wrapper, child) = ([binary()].into(), Vec::new(), None);
        Process { id, binaries, args, prefix, wrapper, env, log, child }
    }

    /// Has it run another binary, from the next start on.
    pub fn run_binary(&mut self, binary: &Path) {
        self.take_turns(&[binary.to_owned()]);
    }

    /// Has each start run the next of these binaries, and after the last one the first again.
    pub fn take_turns(&mut self, binaries: &[PathBuf]) {
        self.binaries = binaries.to_vec().into();
    }

    /// Gives a flag another value, from the next start on; adds the flag if it is new.
    pub fn set_flag(&mut self, name: &str, value: &str) {
        match self.args.iter_mut().skip_while(|arg| *arg != name).nth(1) {
            Some(old) => value.clone_into(old),
            None => self.args.extend([name.to_owned(), value.to_owned()]),
        }
    }

    /// Adds a flag without a value, or takes it away, from the next start on.
    pub fn set_switch(&mut self, name: &str, on: bool) {
        self.args.retain(|arg| arg != name);
        self.args.extend(on.then(|| name.to_owned()));
    }

    /// Has the binary started by a command such as `strace -D …`, from the next start on; by none where
    /// it is empty. The command must become the binary, or be its parent and end with it.
    pub fn wrap(&mut self, wrapper: Vec<String>) {
        self.wrapper = wrapper;
    }

    /// Its process id.
    ///
    /// # Panics
    /// When it does not run.
    pub fn pid(&self) -> u32 {
        self.child.as_ref().unwrap_or_else(|| panic!("node {} does not run", self.id)).id()
    }

    /// Starts it; its output goes behind what the log holds already.
    ///
    /// # Panics
    /// When it runs already.
    pub fn start(&mut self) {
        assert!(!self.is_running(), "node {} runs already", self.id);
        let log = File::options().create(true).append(true).open(&self.log);
        let mut log = log.expect("the log can be opened");
        let _ = writeln!(log, "--- kvdb {}", self.args.join(" "));
        let words: Vec<&String> = self.prefix.iter().chain(&self.wrapper).collect();
        let binary = self.binaries.front().expect("a process has a binary");
        let child = command_under(&words, binary)
            .args(&self.args)
            .env("RUST_BACKTRACE", "1")
            // The operations campaign plants a bug in its nodes this way.
            .envs(std::env::vars().filter(|(name, _)| name == "KVDB_MUTANT"))
            .envs(tools::tolerant_options().iter().copied())
            .envs(self.env.clone())
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file handle can be cloned"))
            .stderr(log)
            .spawn();
        self.child = Some(child.expect("the binary can be started"));
        self.binaries.rotate_left(1);
    }

    /// Returns true if it has been started and has not exited.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Its exit status, once it has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut().and_then(|child| child.try_wait().ok().flatten())
    }

    /// Sends a signal.
    ///
    /// # Panics
    /// When it does not run.
    pub fn signal(&mut self, signal: Signal) {
        let running = self.is_running();
        let child = self.child.as_ref().filter(|_| running);
        let child = child.unwrap_or_else(|| panic!("node {} does not run", self.id));
        let pid = i32::try_from(child.id()).expect("a process id is an i32");
        kill(Pid::from_raw(pid), signal).expect("a child can be signalled");
    }

    /// Sends SIGSTOP, and waits until all threads have stopped. Until then, the node can still acknowledge a write.
    ///
    /// # Panics
    /// If it does not run.
    pub fn freeze(&mut self) {
        self.signal(Signal::SIGSTOP);
        let pid = self.child.as_ref().and_then(|child| i32::try_from(child.id()).ok());
        let id = Id::Pid(Pid::from_raw(pid.expect("it was signalled")));
        let events = WaitPidFlag::WSTOPPED | WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
        waitid(id, events).expect("it is a child");
    }

    /// Waits until a process that was killed is gone.
    pub fn reap(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.wait();
        }
    }

    /// Waits until it exits.
    ///
    /// # Panics
    /// When it has not within the limit.
    pub async fn exited(&mut self, limit: Duration) -> ExitStatus {
        let what = format!("node {} to exit", self.id);
        let status =
            wait::until(&what, limit, async || self.exit_status().ok_or("it runs".into())).await;
        self.child = None;
        status
    }

    pub fn log(&self) -> &Path {
        &self.log
    }

    /// The last lines of its log.
    pub fn log_tail(&self) -> String {
        let log = std::fs::read(&self.log).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        let lines: Vec<&str> = log.lines().collect();
        let skipped = lines.len().saturating_sub(TAIL_LINES);
        lines.into_iter().skip(skipped).collect::<Vec<_>>().join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            let mut err = std::io::stderr();
            let _ = writeln!(err, "--- node {}: end of {}", self.id, self.log.display());
            let _ = writeln!(err, "{}", self.log_tail());
        }
    }
}
