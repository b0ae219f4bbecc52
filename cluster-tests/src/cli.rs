//! Commands of the binary, written as one line.

use std::process::Command;

use crate::cluster::{CliOutput, Cluster};

/// A setting in which a test runs commands. Spaces separate the arguments of a line.
pub trait Cli {
    /// Prepares a command.
    fn kvdb(&self, line: &str) -> Command;

    /// Runs a command to its end.
    fn run(&self, line: &str) -> CliOutput {
        CliOutput::of(&mut self.kvdb(line))
    }

    /// Runs a command that must succeed.
    #[track_caller]
    fn ok(&self, line: &str) -> CliOutput {
        let output = self.run(line);
        assert!(output.success, "{line}: {output:?}");
        output
    }

    /// Runs a command that must fail with this text in its error.
    #[track_caller]
    fn fails(&self, line: &str, why: &str) {
        let output = self.run(line);
        assert!(!output.success && output.stderr.contains(why), "{line}: {output:?}");
    }
}

/// Commands go to node 1.
impl Cli for Cluster {
    fn kvdb(&self, line: &str) -> Command {
        let mut command = self.command(1);
        command.args(line.split(' '));
        command
    }
}
