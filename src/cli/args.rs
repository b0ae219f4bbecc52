//! All commands with their options and help texts.

use clap::{Args, Parser, Subcommand};
use kvdb_node::config::Options;

use super::apps::{AuthorCommand, Host, Pull, Push, Pushes};
use super::backup::{Backup, Restore};
use super::bucket::Bucket;
use super::bucket::tokens::Token;
use super::cluster::Cluster;
use super::cluster::cert::Cert;
use super::coordination::lock;
use super::coordination::lock::Lock;
use super::data::batch::Calls;
use super::data::keys::{Delete, Get, Incr, Set, Txn};
use super::data::list::List;
use super::data::watch::Watch;
use super::indexes::migrate::Migrate;
use super::indexes::{Index, migrate};
use super::jobs::JobCommand;
use super::load::{self, Load};
use super::logs::Logs;
use super::manual::Manual;
use super::script::Script;
use super::secret::Secret;
use super::terminal::connection::{Connection, no_connection};
use super::top::{self, Top};
use super::web::{self, Web};
use super::{bench, coordination, logs};

const EXAMPLES: &str = "\
Examples:
  kvdb start --data ./data                    run a database of one node
  kvdb init shop && kvdb dev shop             create an app, and run it while you edit
  kvdb bucket create --id shop                create a bucket that everybody may use
  kvdb set shop apples 3                      set a key
  kvdb incr shop apples 2                     add 2; prints 5
  kvdb list shop --values                     prints apples=5
  kvdb script put shop hello hello.lua        upload a script
  kvdb script run shop hello name=world       run it
  kvdb watch shop                             print changes as they happen
  kvdb lock shop lock:deploy -- ./deploy.sh   run a command on one machine at a time
  kvdb push shop ./shop --key S               deploy a folder as the bucket's app
  kvdb console                                browse data, scripts and the cluster
  kvdb status                                 show the leader and the other nodes
  kvdb bench                                  measure throughput and latency

Exit codes:
  0  success
  1  the request was rejected, or its target does not exist
  2  the command line is wrong
  3  no node is reachable, or there is no leader: retry
  4  a write may or may not have happened";

/// The version. A build with planted bugs, or with the small sizes of unit tests, says so.
pub(super) const VERSION: &str = if cfg!(feature = "mutants") {
    concat!(env!("CARGO_PKG_VERSION"), "+mutants")
} else if kvdb_rows::IN_UNIT_TESTS {
    concat!(env!("CARGO_PKG_VERSION"), "+testing")
} else {
    env!("CARGO_PKG_VERSION")
};

/// A replicated key-value store that runs Lua scripts.
#[derive(Debug, Parser)]
#[command(name = "kvdb", version = VERSION, after_help = EXAMPLES, max_term_width = 100)]
pub(super) struct Cli {
    #[command(flatten)]
    pub(super) connection: Connection,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Run a node.
    #[command(after_help = START_EXAMPLES)]
    Start(Box<Start>),
    #[command(flatten)]
    Author(AuthorCommand),
    #[command(flatten)]
    Client(ClientCommand),
    /// Run a command while holding a lock.
    #[command(after_help = lock::EXAMPLES)]
    Lock(Lock),
    /// Measure throughput and latency of a cluster.
    #[command(after_help = bench::EXAMPLES)]
    Bench(Box<bench::Bench>),
    /// Make certificates for TLS.
    #[command(subcommand, args(no_connection()))]
    Cert(Cert),
    #[command(flatten)]
    Manual(Manual),
}

const START_EXAMPLES: &str = "\
Examples:
  kvdb start --data ./data

  The first of three nodes on one machine; the others have other node ids, directories and ports:
  kvdb start --node-id 1 --data ./n1 --cluster-secret S \\
      --listen 127.0.0.1:7400 --peer-listen 127.0.0.1:7401 \\
      --join 127.0.0.1:7401,127.0.0.1:7403,127.0.0.1:7405

An option may also be set in the environment or in the file that --config names. The flag wins over the \
environment, and the environment over the file. To get such a file with all options and their meanings:
  kvdb start --data ./data --print-config >kvdb.toml";

/// Options of `kvdb start`.
#[derive(Debug, Args)]
pub(super) struct Start {
    /// Configuration file (TOML) with any of the options below, under the same names.
    #[arg(long, env = "KVDB_CONFIG", value_name = "FILE")]
    pub(super) config: Option<std::path::PathBuf>,
    /// Print the configuration with the meaning of each option, and exit.
    #[arg(long)]
    pub(super) print_config: bool,
    /// Bootstrap a single-node cluster from this node's data, after a permanent loss of quorum. Writes
    /// that only the others had are lost.
    #[arg(long)]
    pub(super) force_new_cluster: bool,
    /// Force a new cluster even if the backup in --backup-to has later writes than this node.
    #[arg(long, requires = "force_new_cluster")]
    pub(super) ignore_backup: bool,
    #[command(flatten)]
    pub(super) options: Options,
}

/// The commands that send requests to a running node.
#[derive(Debug, Subcommand)]
pub(super) enum ClientCommand {
    /// Show the leader, the members, and how far a node has applied the log.
    #[command(after_help = "Examples:\n  kvdb status")]
    Status {
        /// Print one JSON object.
        #[arg(long)]
        json: bool,
    },
    /// Serve the web console on a loopback port.
    #[command(after_help = web::EXAMPLES)]
    Console(Web),
    /// Create, show, change and delete buckets.
    #[command(subcommand)]
    Bucket(Bucket),
    /// Print the value of a key.
    #[command(after_help = GET_EXAMPLES)]
    Get(Get),
    /// Set the value of a key.
    #[command(after_help = SET_EXAMPLES)]
    Set(Set),
    /// Add to a number and print the sum.
    #[command(after_help = "Examples:\n  kvdb incr shop apples\n  kvdb incr shop apples -2")]
    Incr(Incr),
    /// Delete keys.
    #[command(after_help = DELETE_EXAMPLES, override_usage = DELETE_USAGE)]
    Delete(Delete),
    /// List keys, one per line.
    #[command(after_help = LIST_EXAMPLES)]
    List(List),
    /// Print each change as it happens.
    #[command(after_help = WATCH_EXAMPLES)]
    Watch(Watch),
    /// Change several keys at once: all operations happen, or none.
    #[command(after_help = TXN_EXAMPLES)]
    Txn(Txn),
    /// Send a pipelined batch of JSON lines, and print a response line for each.
    #[command(after_help = CALLS_EXAMPLES)]
    Calls(Calls),
    /// Load keys from CSV, JSON, or an export of etcd, Consul or Cloudflare KV.
    #[command(after_help = load::EXAMPLES)]
    Load(Box<Load>),
    /// Create, query and verify indexes over JSON records.
    #[command(subcommand)]
    Index(Index),
    /// Run a script once for each key under a prefix.
    #[command(after_help = migrate::EXAMPLES)]
    Migrate(Migrate),
    /// Upload, try, run and list scripts.
    #[command(subcommand)]
    Script(Script),
    /// Deploy a folder as a bucket's app, in one transaction.
    #[command(after_help = PUSH_EXAMPLES)]
    Push(Push),
    /// Write a bucket's app into a folder.
    #[command(after_help = "Examples:\n  kvdb pull shop ./shop --key S")]
    Pull(Pull),
    /// List the last pushes of an app, and who made them.
    #[command(after_help = "Examples:\n  kvdb pushes shop --key S")]
    Pushes(Pushes),
    /// Show the log lines, failures and slow calls of a bucket's scripts, from all nodes.
    #[command(after_help = logs::EXAMPLES)]
    Logs(Logs),
    /// Show which buckets, scripts or routes cause the load.
    #[command(after_help = top::EXAMPLES)]
    Top(Top),
    /// Show work queues, and repair their dead letters.
    #[command(subcommand)]
    Queue(coordination::Queue),
    /// Show who holds each lock, and who waits for it.
    #[command(after_help = coordination::LOCKS_EXAMPLES)]
    Locks(coordination::Selection),
    /// List, put, run, cancel and pause the jobs of an app.
    #[command(subcommand)]
    Job(JobCommand),
    /// Set, list and remove the secrets of an app.
    #[command(subcommand)]
    Secret(Secret),
    /// Serve apps at host names of their own.
    #[command(subcommand)]
    Host(Host),
    /// Create, list and revoke access tokens.
    #[command(subcommand)]
    Token(Token),
    /// Back up the whole cluster, and check backups.
    #[command(subcommand)]
    Backup(Backup),
    /// Point-in-time restore of one bucket, or of all data as a new cluster.
    #[command(after_help = RESTORE_EXAMPLES)]
    Restore(Box<Restore>),
    /// Show and change the members of the cluster.
    #[command(subcommand)]
    Cluster(Cluster),
}

const GET_EXAMPLES: &str = "\
Examples:
  kvdb get shop apples
  kvdb get shop logo >logo.png
  kvdb get shop session:1 --info        when it expires, and its version";

const SET_EXAMPLES: &str = "\
Examples:
  kvdb set shop apples 3
  kvdb set shop logo - --content-type image/png <logo.png
  kvdb set shop session:1 kim --ttl 30m
  kvdb set shop user:kim 1 --if-absent && echo 'the name was free'";

const DELETE_USAGE: &str = "\
kvdb delete [OPTIONS] <BUCKET> <KEY>...
       kvdb delete [OPTIONS] <BUCKET> --prefix <PREFIX>";

const DELETE_EXAMPLES: &str = "\
Examples:
  kvdb delete shop apples pears
  kvdb delete shop --prefix tmp: --dry-run     count them
  kvdb delete shop --prefix tmp: --yes         run it again if it is interrupted";

const LIST_EXAMPLES: &str = "\
Examples:
  kvdb list shop
  kvdb list shop user: --values --limit 10
  kvdb list shop --values --json | jq -r '.[0]'";

const WATCH_EXAMPLES: &str = "\
Examples:
  kvdb watch shop
  kvdb watch shop order: --json | jq .key
  kvdb watch jobs done:17 --limit 1     wait until that key changes";

const PUSH_EXAMPLES: &str = "\
Examples:
  kvdb push shop ./shop --key S --diff     show the changes, and push nothing
  kvdb push shop ./shop --key S            serve it at /~shop/

The folder:
  app.toml     settings, such as main = \"api\"
  scripts/     lib/db.luau is the script lib/db; private unless listed under [callable]
  public/      static files

Scripts and files that only the previous push had are removed. Keys and secrets stay.";

const TXN_EXAMPLES: &str = "\
Examples:
  echo '{\"txn\":[{\"incr\":\"a\",\"by\":-1},{\"incr\":\"b\"}]}' | kvdb txn shop

docs/reference/data-api.md has all operations.";

const RESTORE_EXAMPLES: &str = "\
Examples:
  kvdb restore --from /backups --bucket shop --as shop-0900 --at 2026-12-22T09:00:00Z
  kvdb restore --from /backups --bucket shop --in-place --revision 812
  kvdb restore --from /backups --data ./restored --ago 10m
  kvdb restore --from /backups --data ./restored --revision shop@812
  kvdb start --data ./restored

With --bucket, that bucket is restored into the running cluster. With --data, \
all data is restored as a new cluster: other nodes join it with empty directories.

`kvdb bucket history` lists times and revisions. A revision is exact; times are those of the \
leaders' clocks.";

const CALLS_EXAMPLES: &str = "\
Examples:
  kvdb calls shop orders.jsonl
  seq 9 | jq -c '{run: \"buy\", params: {n: .}}' | kvdb calls shop | jq .status

Each line is a transaction of its own:
  {\"run\":\"buy\",\"params\":{\"n\":2}}    {\"set\":\"apples\",\"value\":3}    {\"txn\":[…]}
With an \"idempotency_key\", a retried request is applied once.

The command exits with 1 if a call failed.";

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parse(line: &str) -> Result<Cli, clap::Error> {
        Cli::try_parse_from(line.split(' '))
    }

    /// Each command that does something shows how it is called.
    fn check_examples(command: &clap::Command) {
        let commands =
            command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help");
        let commands: Vec<_> = commands.collect();
        if !commands.is_empty() {
            return commands.into_iter().for_each(check_examples);
        }
        let call = command.get_bin_name().unwrap().to_owned();
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        assert!(
            help.contains(&format!("  {call}")) || help.contains(&format!("| {call}")),
            "{call}"
        );
    }

    #[test]
    fn commands_are_consistent_and_every_argument_has_a_help_text() {
        fn check(command: &clap::Command) {
            for argument in command.get_arguments() {
                let id = argument.get_id();
                assert!(argument.get_help().is_some(), "{} {id}", command.get_name());
            }
            command.get_subcommands().for_each(check);
        }
        Cli::command().debug_assert();
        let mut cli = Cli::command();
        cli.build();
        check_examples(&cli);
        check(&Cli::command());
        let help = Cli::command().render_help().to_string();
        assert!(help.contains("kvdb start --data ./data"));
    }

    #[test]
    fn options_of_the_server_may_stand_before_or_after_the_command() {
        for line in [
            "kvdb --url http://a:1 --admin-key A --key K get b k",
            "kvdb get b k --key K --admin-key A --url http://a:1",
        ] {
            let cli = parse(line).unwrap();
            assert_eq!(cli.connection.url, "http://a:1");
            assert_eq!(cli.connection.bucket_key.as_deref(), Some("K"));
            assert_eq!(cli.connection.admin_key.unwrap().expose(), "A");
        }
    }

    #[test]
    fn commands_that_call_no_node_do_not_show_the_options_for_it() {
        let mut cli = Cli::command();
        cli.build();
        let shows_url = |command: &clap::Command| {
            let mut options = command.get_arguments().filter(|option| !option.is_hide_set());
            options.any(|option| option.get_id() == "url")
        };
        assert!(shows_url(cli.find_subcommand("get").unwrap()));
        let cert = cli.find_subcommand("cert").unwrap();
        assert!(!shows_url(cert) && !cert.get_subcommands().any(shows_url));
        assert!(parse("kvdb cert ca --url x").is_err());
        assert!(parse("kvdb --url http://a:1 cert ca --dir d").is_ok());
    }

    #[test]
    fn the_key_to_set_is_not_taken_for_the_key_of_the_bucket() {
        let cli = parse("kvdb set b k v").unwrap();
        assert_eq!(cli.connection.bucket_key, None);
    }

    #[test]
    fn start_takes_the_admin_key_before_or_after_the_command() {
        for line in [
            "kvdb start --data d --join a:1,b:2 --admin-key A",
            "kvdb --admin-key A start --data d --join a:1,b:2",
        ] {
            let Command::Start(start) = parse(line).unwrap().command else { panic!("{line}") };
            assert_eq!(start.options.admin_key.unwrap().expose(), "A", "{line}");
            assert_eq!(start.options.join.unwrap().0, ["a:1", "b:2"]);
        }
    }

    #[test]
    fn negative_numbers_and_dashes_are_values() {
        let command = |line| match parse(line).unwrap().command {
            Command::Client(command) => command,
            other => panic!("{other:?}"),
        };
        assert!(
            matches!(command("kvdb incr b k -5"), ClientCommand::Incr(incr) if incr.by == "-5")
        );
        for line in ["kvdb set b k -", "kvdb set b k --ttl 1m -", "kvdb set b k - --ttl 1m"] {
            assert!(matches!(command(line), ClientCommand::Set(set) if set.value == "-"), "{line}");
        }
    }
}
