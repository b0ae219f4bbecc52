//! An app's folder, and commands that run in the background.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

use cluster_tests::cluster::CliOutput;
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{holds, until};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::shop::TIMEOUT;

/// The folder `app` of an author, without a cluster.
pub(crate) struct Project(pub(crate) Scenario);

impl Project {
    pub(crate) fn new(name: &'static str) -> Self {
        let project = Project(Scenario::begin(name));
        ["app", "tmp", "bin"]
            .iter()
            .for_each(|dir| fs::create_dir(project.0.dir().join(dir)).unwrap());
        project
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.dir().join("app").join(name)
    }

    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), content).unwrap();
    }

    /// It finds only the programs in `../bin`.
    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = process::command();
        command.args(line.split(' ')).current_dir(self.path(""));
        command.env("TMPDIR", self.path("../tmp")).env("PATH", self.path("../bin"));
        command
    }

    /// Runs a command, and returns all its output.
    #[track_caller]
    pub(crate) fn expect(&self, line: &str, succeeds: bool, parts: &[&str]) -> String {
        let output = CliOutput::of(&mut self.command(line));
        let text = output.stdout + &output.stderr;
        assert_eq!(output.success, succeeds, "{line}:\n{text}");
        parts
            .iter()
            .for_each(|part| assert!(text.contains(part), "{line}: no {part:?} in\n{text}"));
        text
    }
}

/// A command in the background. Dropping it kills it.
pub(crate) struct Running {
    child: Child,
    log: PathBuf,
    seen: usize,
}

impl Running {
    pub(crate) fn start(command: &mut Command, log: &Path) -> Self {
        let file = fs::File::create(log).unwrap();
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap();
        Running { child, log: log.to_owned(), seen: 0 }
    }

    pub(crate) fn output(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap()).into_owned()
    }

    /// Waits for a text in new output, and returns that output up to the end of the text.
    pub(crate) async fn prints(&mut self, text: &str) -> String {
        let new = until(text, TIMEOUT, async || {
            let new = self.output().split_off(self.seen);
            new.find(text).map(|at| new[..at + text.len()].to_owned()).ok_or(new)
        })
        .await;
        self.seen += new.len();
        new
    }

    pub(crate) async fn ends(&mut self) -> ExitStatus {
        until("the command to end", TIMEOUT * 2, async || {
            holds(self.child.try_wait().unwrap().is_some(), || self.output())
        })
        .await;
        self.child.wait().unwrap()
    }

    pub(crate) async fn interrupt(&mut self) -> ExitStatus {
        kill(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGINT).unwrap();
        self.ends().await
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
