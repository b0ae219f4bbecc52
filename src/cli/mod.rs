//! The command line. `kvdb start`, `dev` and `test` run a node; most other commands send requests to one.
//!
//! Results go to standard output, so that they can be piped. Errors and remarks go to standard error. Each command has its
//! options and its work in one file; `args.rs` lists the commands, and `terminal/` has the parts that they share.
//!
//! | exit code | meaning |
//! |---|---|
//! | 0 | success |
//! | 1 | the request was refused, or what it names does not exist |
//! | 2 | the command line is wrong |
//! | 3 | no node answers, or there is no leader: try again |
//! | 4 | a write may or may not have happened |

mod apps;
mod args;
mod backup;
pub mod bench;
mod bucket;
pub mod client;
mod cluster;
pub mod console;
mod coordination;
mod crash;
mod data;
mod help;
mod indexes;
mod jobs;
mod load;
mod log_queue;
mod logs;
mod manual;
mod moves;
mod script;
mod secret;
mod start;
mod terminal;
mod top;
mod web;

use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser};
use kvdb_replica::tls::has_private_key;

use self::args::{Cli, ClientCommand, Command};
use self::terminal::error::CliError;
use self::terminal::io;
use crate::cli::client::Client;

/// Runs the command line of this process.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse().map_err(with_grouped_help) {
        Err(error) if !has_private_key(&error.to_string()) => error.exit(),
        parsed => parsed.map_err(|error| CliError::Usage(error.to_string())),
    };
    match cli.and_then(run) {
        Ok(code) => code,
        Err(CliError::Closed) => ExitCode::SUCCESS,
        Err(failure) => {
            // Errors quote arguments and lines of the configuration, and end up in logs.
            let message = Some(failure.to_string()).filter(|message| !has_private_key(message));
            io::note(
                message.as_deref().unwrap_or(
                    "an option has the text of a private key: pass the name of its file",
                ),
            );
            ExitCode::from(failure.code())
        }
    }
}

/// Parses again if the result is a help text, so that no other command pays for rendering it.
fn with_grouped_help(error: clap::Error) -> clap::Error {
    let cli = match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            help::grouped(Cli::command())
        }
        // clap shows help only if there is no argument, and counts a variable such as KVDB_URL as one.
        ErrorKind::MissingSubcommand => help::grouped(Cli::command()).mut_args(|arg| arg.env(None)),
        _ => return error,
    };
    cli.try_get_matches().err().unwrap_or(error)
}

fn run(cli: Cli) -> Result<ExitCode, CliError> {
    match cli.command {
        Command::Start(start) => start::run(*start),
        Command::Bench(bench) => bench::run(&cli.connection, &bench),
        Command::Lock(lock) => lock.run(&cli.connection),
        Command::Author(command) => command.run(&cli.connection),
        Command::Cert(cert) => cert.run().map(|()| ExitCode::SUCCESS),
        Command::Manual(manual) => manual.print(Cli::command()).map(|()| ExitCode::SUCCESS),
        Command::Client(command) => {
            let client = cli.connection.client()?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime =
                runtime.map_err(|error| CliError::Other(format!("the runtime: {error}")))?;
            runtime.block_on(run_client(&client, command))
        }
    }
}

/// Runs a command that sends requests to a node.
async fn run_client(client: &Client, command: ClientCommand) -> Result<ExitCode, CliError> {
    match command {
        ClientCommand::Status { json } => cluster::print_status(client, json).await?,
        ClientCommand::Top(top) => top.run(client).await?,
        ClientCommand::Queue(queue) => queue.run(client).await?,
        ClientCommand::Locks(locks) => locks.print_locks(client).await?,
        ClientCommand::Console(web) => web.run(client).await?,
        ClientCommand::Bucket(bucket) => bucket.run(client).await?,
        ClientCommand::Get(get) => get.run(client).await?,
        ClientCommand::Set(set) => set.run(client).await?,
        ClientCommand::Incr(incr) => incr.run(client).await?,
        ClientCommand::Delete(delete) => delete.run(client).await?,
        ClientCommand::List(list) => list.run(client).await?,
        ClientCommand::Watch(watch) => watch.run(client).await?,
        ClientCommand::Txn(txn) => txn.run(client).await?,
        ClientCommand::Backup(backup) => backup.run(client).await?,
        ClientCommand::Restore(restore) => restore.run(client).await?,
        ClientCommand::Calls(calls) => return calls.run(client).await,
        ClientCommand::Script(script) => return script.run(client).await,
        ClientCommand::Push(push) => push.run(client).await?,
        ClientCommand::Index(index) => index.run(client).await?,
        ClientCommand::Migrate(migrate) => migrate.run(client).await?,
        ClientCommand::Job(job) => job.run(client).await?,
        ClientCommand::Logs(logs) => logs.run(client).await?,
        ClientCommand::Load(load) => load.run(client).await?,
        ClientCommand::Pull(pull) => pull.run(client).await?,
        ClientCommand::Pushes(pushes) => pushes.run(client).await?,
        ClientCommand::Secret(secret) => secret.run(client).await?,
        ClientCommand::Host(host) => host.run(client).await?,
        ClientCommand::Token(token) => token.run(client).await?,
        ClientCommand::Cluster(cluster) => cluster.run(client).await?,
    }
    Ok(ExitCode::SUCCESS)
}
