//! Rows with the workload derived from TPC-C. The Python package `tpcc`, which `paired.py` shares, does each step.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cluster_tests::launch::Launch;
use cluster_tests::process::binary;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::holds;
use serde_json::Value;

use super::row::{Measured, Row};
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::postgres::{self, PostgresServers};
use crate::stats::Direction;
use crate::testbed::Testbed;

/// PostgreSQL accepts 200 connections.
const CLIENTS_MAX: usize = 160;

pub(super) const RATE: Row = Row {
    name: "tpcc-postgres",
    what: "five transactions derived from TPC-C, two warehouses; its best number of clients",
    peer: "PostgreSQL: PL/pgSQL functions, two standbys, `ANY 1`, prepared statements; its best number of clients",
    unit: "1/s",
    direction: Direction::AtLeast,
    target: 1.5,
    measure: |testbed| rates(testbed, 2),
};

pub(super) const LARGE_RATE: Row = Row {
    name: "tpcc-10-postgres",
    what: "the same with ten warehouses, or 5.1 million rows",
    target: 1.0,
    measure: |testbed| rates(testbed, 10),
    ..RATE
};

pub(super) const LOAD: Row = Row {
    name: "tpcc-load",
    what: "`kvdb load` of that workload's 1.1 million rows, with two indexes",
    peer: "PostgreSQL: `COPY`, and then building the indexes",
    unit: "s",
    direction: Direction::Reported,
    target: 0.0,
    measure: load_times,
};

/// Runs a step, and returns what it has printed.
fn step(testbed: &Testbed, warehouses: usize, args: &[&str]) -> Result<Value, String> {
    let output = Command::new("python3")
        .current_dir(Scenario::checkout().join("cluster-tests/bench"))
        .args(["-m", "tpcc", "--folder"])
        .arg(testbed.run_dir.path().join("population"))
        .arg(format!("--warehouses={warehouses}"))
        .args(testbed.settings.quick.then_some("--small"))
        .args(args)
        .output()
        .map_err(|error| format!("python3: {error}"))?;
    holds(output.status.success(), || String::from_utf8_lossy(&output.stderr).trim().to_owned())?;
    Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
}

fn figure(printed: &Value, name: &str) -> Result<f64, String> {
    printed.get(name).and_then(Value::as_f64).ok_or_else(|| format!("no {name} in {printed}"))
}

/// A database with the population.
struct Loaded {
    url: String,
    program: PathBuf,
    warehouses: usize,
    seconds: f64,
}

impl Loaded {
    fn new(
        testbed: &Testbed,
        warehouses: usize,
        url: String,
        program: &Path,
    ) -> Result<Self, String> {
        let program = std::path::absolute(program).map_err(|error| error.to_string())?;
        let printed = step(
            testbed,
            warehouses,
            &["load", "--url", &url, "--program", &program.to_string_lossy()],
        )?;
        Ok(Loaded { url, program, warehouses, seconds: figure(&printed, "seconds")? })
    }

    fn rate(&self, testbed: &Testbed, clients: usize, time: Duration) -> Result<f64, String> {
        let (clients, seconds) = (clients.to_string(), time.as_secs_f64().to_string());
        let args = ["drive", "--url", &self.url, "--clients", &clients, "--seconds", &seconds];
        figure(&step(testbed, self.warehouses, &args)?, "per_second")
    }

    /// Tries numbers that give each warehouse the same share of the clients. It does so in rising and then in falling order, so that
    /// a warming cache favours none.
    fn best_clients(&self, testbed: &Testbed) -> Result<usize, String> {
        let doubled = |clients: &usize| Some(2 * clients).filter(|next| *next <= CLIENTS_MAX);
        let counts = std::iter::successors(Some(self.warehouses), doubled);
        let mut sums: Vec<_> = counts.map(|clients| (clients, 0.0)).collect();
        for _ in 0..testbed.settings.scaled(2, 1) {
            for (clients, sum) in &mut sums {
                *sum += self.rate(testbed, *clients, testbed.settings.duration)?;
            }
            sums.reverse();
        }
        let best = sums.into_iter().max_by(|a, b| f64::total_cmp(&a.1, &b.1));
        Ok(best.map_or(self.warehouses, |(clients, _)| clients))
    }

    fn check(&self, testbed: &Testbed) -> Result<(), String> {
        let args = ["check", "--url", &self.url, "--program", &self.program.to_string_lossy()];
        step(testbed, self.warehouses, &args)
            .map(drop)
            .map_err(|reason| format!("{}: {reason}", self.url))
    }
}

fn load_kvdb(testbed: &Testbed, warehouses: usize) -> Result<(KvdbCluster, Loaded), String> {
    let mut nodes = testbed.start_kvdb("tpcc", &Launch::of(3))?;
    let loaded = Loaded::new(testbed, warehouses, nodes.leader_url()?.concat(), &binary())?;
    // A leader whose disk stalls under the load hands over, and the driver follows no redirect.
    let url = nodes.leader_url()?.concat();
    Ok((nodes, Loaded { url, ..loaded }))
}

fn load_postgres(
    testbed: &Testbed,
    warehouses: usize,
) -> Result<(PostgresServers, Loaded), String> {
    let servers = PostgresServers::start(&testbed.run_dir.create("postgres-tpcc")?)?;
    let loaded =
        Loaded::new(testbed, warehouses, servers.url(), &postgres::programs()?.join("psql"))?;
    Ok((servers, loaded))
}

fn rates(testbed: &mut Testbed, warehouses: usize) -> Result<Measured, String> {
    testbed.clear();
    step(testbed, warehouses, &["write"])?;
    let ((_servers, peer), (_nodes, ours)) =
        (load_postgres(testbed, warehouses)?, load_kvdb(testbed, warehouses)?);
    let (our_clients, peer_clients) = (ours.best_clients(testbed)?, peer.best_clients(testbed)?);
    // In short rounds, much of a system's background work would fall into the other's turn.
    let time = 3 * testbed.settings.duration;
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds,
        |testbed| ours.rate(testbed, our_clients, time),
        |testbed| peer.rate(testbed, peer_clients, time),
    )?;
    ours.check(testbed)?;
    peer.check(testbed)?;
    let note = format!("KVdb with {our_clients} clients, and PostgreSQL with {peer_clients}");
    Ok(Measured { rounds, note })
}

fn load_times(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    let warehouses = 2;
    step(testbed, warehouses, &["write"])?;
    let rounds = testbed.measure_rounds(
        testbed.settings.rounds.min(3),
        |testbed| Ok(load_kvdb(testbed, warehouses)?.1.seconds),
        |testbed| Ok(load_postgres(testbed, warehouses)?.1.seconds),
    )?;
    Ok(rounds.into())
}
