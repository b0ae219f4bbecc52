//! The options of `kvdb bench`, and the plan that follows from them.

use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::cli::bench::generator::{Pace, Plan};
use crate::cli::terminal::error::CliError;

pub(crate) const EXAMPLES: &str = "\
Examples:
  kvdb bench                                   writes, as fast as 64 clients can, for 10 s
  kvdb bench --rate 2000                       2000 a second: what a user would wait
  kvdb bench --work mixed --reads 95 --json    95 reads in 100 calls; JSON for a program
  kvdb bench --script transfer                 money between accounts; their sum is checked
  kvdb bench --script counter --keys 1         all increment the same key
  kvdb bench --in-flight 40                    64 clients with 40 calls in flight each
  kvdb bench --bucket shop --script sell --arg item={key} --arg n={number}
                                               a script of your own

Without --rate a client calls again after each response (closed loop): that finds the peak, and \
hides how long a stall was. With --rate calls are due at a steady pace and latency counts from when \
a call was due (open loop): use this mode to measure latency, at a rate below the peak.

The command exits with 1 if a call failed or a sum is wrong.";

/// Maximum size of a value.
const VALUE_MAX: u64 = 1024 * 1024;
/// Maximum number of keys.
const KEYS_MAX: u64 = 100_000_000;

/// Options of `kvdb bench`.
#[derive(Clone, Debug, Args)]
pub(crate) struct Bench {
    /// Use this bucket; overwrites its keys `bench:…`. Default: a new bucket, deleted at the end.
    #[arg(long)]
    pub(super) bucket: Option<String>,
    /// The kind of the calls.
    #[arg(long, value_enum, default_value = "put")]
    pub(super) work: Work,
    /// Call a script of the bucket; without --bucket, `transfer` or `counter`.
    #[arg(long, value_name = "NAME", conflicts_with = "work")]
    pub(super) script: Option<String>,
    /// Argument of the script; {key}, {key2} (another), {number} (1 to 10), {serial} are filled in.
    #[arg(long = "arg", value_name = "NAME=VALUE", requires = "script")]
    pub(super) args: Vec<String>,
    /// Number of concurrent clients, with a connection each.
    #[arg(long, default_value = "64")]
    pub(super) clients: usize,
    /// Calls that each client has in flight, up to 1000, in a pipelined batch. Not with --rate or --trace.
    #[arg(
        long, value_name = "CALLS", default_value = "1", conflicts_with = "rate",
        value_parser = clap::value_parser!(u64).range(1..=1000)
    )]
    pub(super) in_flight: u64,
    /// Make this many calls per second; without it, a client calls again after each response.
    #[arg(long, value_name = "PER_SECOND")]
    pub(super) rate: Option<f64>,
    /// Duration of the counted calls, in seconds.
    #[arg(long, default_value = "10", value_name = "SECONDS")]
    pub(super) duration: f64,
    /// Duration of the calls before that, which are not counted, in seconds.
    #[arg(long, default_value = "1", value_name = "SECONDS")]
    pub(super) warmup: f64,
    /// Number of keys; each call chooses one at random.
    #[arg(long, default_value = "10000", value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    pub(super) keys: u64,
    /// Size of a value in bytes.
    #[arg(
        long, default_value = "256", value_name = "BYTES",
        value_parser = clap::value_parser!(u64).range(1..=VALUE_MAX)
    )]
    pub(super) value_size: u64,
    /// Percentage of reads with --work mixed.
    #[arg(long, default_value = "50", value_name = "PERCENT", value_parser = clap::value_parser!(u64).range(0..=100))]
    pub(super) reads: u64,
    /// Nodes to call; --url may name several, separated by commas.
    #[arg(long, value_enum, default_value = "given")]
    pub(super) nodes: Nodes,
    /// Threads that share the clients; one is enough if the database is on the same machine.
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u64).range(1..=64))]
    pub(super) threads: u64,
    /// Seed of the random keys and values.
    #[arg(long, default_value = "1")]
    pub(super) seed: u64,
    /// Show how long each stage of a call takes.
    #[arg(long, conflicts_with = "in_flight")]
    pub(super) trace: bool,
    /// Print the report as one JSON object.
    #[arg(long)]
    pub(super) json: bool,
    /// Print the distribution of latencies in the format of HdrHistogram's tools.
    #[arg(long, conflicts_with = "json")]
    pub(super) histogram: bool,
}

/// The kind of the calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Work {
    /// Set a key.
    Put,
    /// Read a key, linearizable.
    Get,
    /// Read a key from the node's own state, which may lag behind.
    StaleGet,
    /// Read and set keys.
    Mixed,
    /// Increment a key.
    Incr,
}

/// Nodes to call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Nodes {
    /// The nodes of --url; the clients are spread over them.
    Given,
    /// The node that is the leader at the start.
    Leader,
    /// All members; the clients are spread over them.
    All,
}

impl Bench {
    /// Returns a plan for each thread; together they are the requested run.
    pub(super) fn plans(&self) -> Result<Vec<Plan>, CliError> {
        let seconds = |name: &str, seconds: f64| {
            Duration::try_from_secs_f64(seconds)
                .map_err(|_| CliError::Usage(format!("--{name} {seconds}: write seconds")))
        };
        let (warmup, duration) =
            (seconds("warmup", self.warmup)?, seconds("duration", self.duration)?);
        let threads = usize::try_from(self.threads).unwrap_or(1);
        if self.clients < threads {
            return Err(CliError::Usage(format!("{threads} threads for {} clients", self.clients)));
        }
        let mut plans = Vec::new();
        for thread in 0..threads {
            let clients = self.clients / threads + usize::from(thread < self.clients % threads);
            let share = clients as f64 / self.clients as f64;
            let pace = match self.rate {
                None => Pace::Closed,
                Some(rate) => Pace::Open { per_second: rate * share },
            };
            let plan = Plan { clients, pace, warmup, duration };
            plan.check().map_err(CliError::Usage)?;
            plans.push(plan);
        }
        Ok(plans)
    }

    /// Returns the name of the work for the report.
    pub(super) fn name(&self) -> String {
        match (&self.script, self.work) {
            (Some(script), _) => format!("script {script}"),
            (None, Work::Put) => "put".to_owned(),
            (None, Work::Get) => "get".to_owned(),
            (None, Work::StaleGet) => "stale-get".to_owned(),
            (None, Work::Mixed) => format!("mixed ({} % reads)", self.reads),
            (None, Work::Incr) => "incr".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::args::{Cli, Command};

    fn parse(line: &str) -> Result<Bench, clap::Error> {
        match Cli::try_parse_from(line.split(' '))?.command {
            Command::Bench(bench) => Ok(*bench),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn clients_and_rate_are_shared_among_threads() {
        let bench = parse("kvdb bench --clients 5 --threads 2 --rate 100").unwrap();
        let plans = bench.plans().unwrap();
        assert_eq!((plans[0].clients, plans[1].clients), (3, 2));
        assert_eq!(plans[0].pace, Pace::Open { per_second: 60.0 });
        assert_eq!(plans[1].pace, Pace::Open { per_second: 40.0 });
        assert_eq!(plans[0].duration, Duration::from_secs(10));
    }

    /// clap itself uses some words in braces.
    #[test]
    fn help_names_every_placeholder() {
        let help = parse("kvdb bench --help").unwrap_err().to_string();
        for placeholder in ["{key}", "{key2}", "{number}", "{serial}", "n={number}"] {
            assert!(help.contains(placeholder), "{placeholder}: {help}");
        }
    }

    #[test]
    fn contradictory_options_are_refused() {
        for line in [
            "kvdb bench --clients 2 --threads 3",
            "kvdb bench --duration=-1",
            "kvdb bench --duration 0",
            "kvdb bench --rate 0",
            "kvdb bench --clients 0 --threads 1",
        ] {
            assert!(matches!(parse(line).unwrap().plans(), Err(CliError::Usage(_))), "{line}");
        }
        for line in [
            "kvdb bench --work put --script transfer",
            "kvdb bench --arg a=b",
            "kvdb bench --json --histogram",
            "kvdb bench --keys 0",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
