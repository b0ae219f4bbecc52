//! The commands for apps. `push`, `pull`, `secret` and `host` call a cluster; the others work on a folder.

mod changes;
mod check;
mod dev;
mod embedded;
mod folder;
mod host;
mod imported;
mod init;
mod problem;
mod pull;
mod push;
mod secret;
mod test;
mod upload;
mod watcher;

use std::process::ExitCode;

use clap::Subcommand;

use super::failure::Failure;
use super::server::no_server;
pub(super) use host::Host;
pub(super) use imported::ImportedApp;
pub(super) use pull::Pull;
pub(super) use push::Push;
pub(super) use secret::Secret;

/// The commands that need no running node.
#[derive(Debug, Subcommand)]
pub(super) enum AuthorCommand {
    /// Create an app with a page, logins, tests and editor settings.
    #[command(after_help = init::INIT_EXAMPLES, args(no_server()))]
    Init(init::Init),
    /// Run an app on a node of its own, and push it on each save.
    #[command(after_help = dev::EXAMPLES, args(no_server()))]
    Dev(dev::Dev),
    /// Run an app's tests on a temporary node.
    #[command(after_help = test::EXAMPLES, args(no_server()))]
    Test(test::Test),
    /// Find mistakes in an app without running it.
    #[command(after_help = check::EXAMPLES, args(no_server()))]
    Check(check::Check),
    /// Write the definitions of the script API for editors.
    #[command(after_help = init::TYPES_EXAMPLES, args(no_server()))]
    Types(init::Types),
}

impl AuthorCommand {
    pub(super) fn run(self) -> Result<ExitCode, Failure> {
        match self {
            AuthorCommand::Test(test) => return test.run(),
            AuthorCommand::Init(init) => init.run()?,
            AuthorCommand::Dev(dev) => dev.run()?,
            AuthorCommand::Check(check) => check.run()?,
            AuthorCommand::Types(types) => types.run()?,
        }
        Ok(ExitCode::SUCCESS)
    }
}
