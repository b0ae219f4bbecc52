//! Deterministic simulation of three or five replicas. docs/internals/testing.md says what it covers.
//!
//! Each node has a runtime with a paused clock, and one thread advances them in turn. That thread also delivers the messages and
//! runs the logs' writers. Each seed gets a process, because tokio mixes a global counter into its random choices.

mod clients;
mod cluster;
mod entropy;
mod faults;
mod incidents;
mod network;
mod observer;
mod operator;
mod rare;
mod scenarios;

use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kvdb_rows::mutant::{self, PLANTED};

use self::rare::Rare;

const MUTANTS: [&str; 8] = [
    "ack-before-fsync",
    "vote-unsynced",
    "confirmation-reused",
    "confirmation-ignores-vote",
    "split-vote-waits",
    "silence-unchecked",
    "divergence-ignored",
    "joint-left",
];

fn setting(name: &str) -> Option<u64> {
    let text = std::env::var(format!("SIMULATION_{name}")).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|_| panic!("{name} must be a whole number, not `{text}`")))
}

/// Prints the trace of one seed. The other tests run this one in a process of its own.
#[test]
fn one_seed() {
    let run = || {
        let name = std::env::var("SIMULATION_MUTANT").ok().filter(|name| !name.is_empty());
        PLANTED.set(name.map(|name| mutant::named(&name).expect("the name of a mutant").1));
        let seed = setting("SEED").unwrap_or(1);
        entropy::fix(seed);
        scenarios::run(seed);
    };
    std::thread::spawn(run).join().unwrap();
}

/// Returns the trace, which is an error if a check has failed or any task has panicked.
fn simulate(seed: u64, mutant: &str) -> Result<String, String> {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "raft::simulation::one_seed", "--nocapture"])
        .envs([("SIMULATION_SEED", &*seed.to_string()), ("SIMULATION_MUTANT", mutant)])
        .output()
        .unwrap();
    let [trace, errors] =
        [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    let trace: String = trace.split_inclusive('\n').filter(|line| line.contains(" ms  ")).collect();
    if output.status.success() && errors.is_empty() && !trace.is_empty() {
        return Ok(trace);
    }
    Err(format!("{trace}{errors}to replay this: make simulate SEED={seed} MUTANT={mutant}"))
}

/// Runs seeds on all cores until one fails, or the seeds or the time are used up. Returns their traces.
fn search(
    seeds: std::ops::Range<u64>,
    time: Duration,
    run: impl Fn(u64) -> Result<String, String> + Sync,
) -> Result<Vec<String>, String> {
    let (next, begun) = (AtomicU64::new(seeds.start), Instant::now());
    let work = || {
        let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let own = own.take_while(|seed| *seed < seeds.end && begun.elapsed() < time);
        own.map(&run)
            .collect::<Result<Vec<_>, _>>()
            .inspect_err(|_| next.store(seeds.end, Ordering::Relaxed))
    };
    std::thread::scope(|scope| {
        let cores = std::thread::available_parallelism().unwrap().get();
        let threads: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        let traces: Result<Vec<_>, _> =
            threads.into_iter().map(|own| own.join().unwrap()).collect();
        Ok(traces?.concat())
    })
}

fn twice(seed: u64) -> Result<String, String> {
    let (first, second) = (simulate(seed, "")?, simulate(seed, "")?);
    match first.lines().zip(second.lines()).find(|(one, other)| one != other) {
        Some(lines) => Err(format!(
            "seed {seed} does not repeat: {lines:#?}\ncompare two runs of: make simulate SEED={seed}"
        )),
        None => Ok(first),
    }
}

/// Prints how many seeds have reached each rare state, and returns the states that none has reached.
fn report(traces: &[String]) -> Vec<Rare> {
    let faults: usize = traces.iter().map(|trace| trace.matches("fault:").count()).sum();
    println!(
        "{} seeds with {faults} faults have passed, and so many have reached each state:",
        traces.len()
    );
    let mut missed = Rare::all();
    missed.retain(|state| {
        let seeds = traces.iter().filter(|trace| trace.contains(&state.line())).count();
        println!("{seeds:>7}  {state:?}");
        seeds == 0
    });
    missed
}

/// Some of the seeds run twice, to show that a seed repeats.
fn simulate_checked(seed: u64) -> Result<String, String> {
    if seed.is_multiple_of(19) { twice(seed) } else { simulate(seed, "") }
}

mod ci {
    use super::*;

    #[test]
    fn fixed_seeds_pass_and_reach_every_rare_state() {
        let traces = search(0..80, Duration::MAX, simulate_checked)
            .unwrap_or_else(|failure| panic!("{failure}"));
        assert_eq!(report(&traces), []);
    }
}

mod nightly {
    use super::*;

    mod alone {
        use super::*;

        /// `make simulate`.
        #[test]
        fn fresh_seeds_pass() {
            let mutant = std::env::var("SIMULATION_MUTANT").unwrap_or_default();
            assert!(
                mutant.is_empty() || MUTANTS.contains(&&*mutant),
                "MUTANT must be one of {MUTANTS:?}"
            );
            let (seed, minutes) = (setting("SEED"), setting("MINUTES"));
            if let (Some(seed), None) = (seed, minutes) {
                return print!(
                    "{}",
                    simulate(seed, &mutant).unwrap_or_else(|failure| panic!("{failure}"))
                );
            }
            let (first, time) = (
                seed.unwrap_or_else(|| fastrand::u64(..1 << 40)),
                Duration::from_mins(minutes.unwrap_or(3)),
            );
            println!("simulating for {time:?}, from seed {first}");
            let run = |seed| {
                if mutant.is_empty() { simulate_checked(seed) } else { simulate(seed, &mutant) }
            };
            let traces = search(first..u64::MAX / 2, time, run)
                .unwrap_or_else(|failure| panic!("{failure}"));
            assert_eq!(report(&traces), [], "no seed has reached these states");
        }

        #[test]
        fn planted_bugs_are_found() {
            for mutant in MUTANTS {
                let run = |seed| {
                    simulate(seed, mutant).inspect_err(|_| {
                        assert!(simulate(seed, "").is_ok(), "seed {seed} fails anyway")
                    })
                };
                let failure = search(0..500, Duration::MAX, run).map(drop).expect_err(mutant);
                println!("{}", failure.lines().last().unwrap());
            }
        }
    }
}
