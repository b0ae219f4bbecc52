//! The commands for apps. `push`, `pull`, `pushes` and `host` call a cluster; the others work on a folder.

mod changes;
mod check;
mod client;
mod dev;
mod embedded;
mod folder;
mod host;
mod init;
mod problem;
mod pull;
mod push;
mod pushes;
mod stored_check;
mod test;
pub(super) mod upload;
mod watcher;

use std::process::ExitCode;

use clap::Subcommand;
pub(super) use host::Host;
pub(super) use pull::Pull;
pub(super) use push::Push;
pub(super) use pushes::Pushes;

use super::terminal::connection::{Connection, no_connection};
use super::terminal::error::CliError;

/// The commands that need no running node.
#[derive(Debug, Subcommand)]
pub(super) enum AuthorCommand {
    /// Create an app with a page, logins, tests and editor settings.
    #[command(after_help = init::INIT_EXAMPLES, args(no_connection()))]
    Init(init::Init),
    /// Run an app on a node of its own, and push it on each save.
    #[command(after_help = dev::EXAMPLES, args(no_connection()))]
    Dev(dev::Dev),
    /// Run an app's tests on a temporary node.
    #[command(after_help = test::EXAMPLES, args(no_connection()))]
    Test(test::Test),
    /// Find mistakes in an app without running it.
    #[command(after_help = check::EXAMPLES)]
    Check(check::Check),
    /// Write the definitions of the script API for editors.
    #[command(after_help = init::TYPES_EXAMPLES, args(no_connection()))]
    Types(init::Types),
}

impl AuthorCommand {
    pub(super) fn run(self, connection: &Connection) -> Result<ExitCode, CliError> {
        match self {
            AuthorCommand::Test(test) => return test.run(),
            AuthorCommand::Init(init) => init.run()?,
            AuthorCommand::Dev(dev) => dev.run()?,
            AuthorCommand::Check(check) => check.run(connection)?,
            AuthorCommand::Types(types) => types.run()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
