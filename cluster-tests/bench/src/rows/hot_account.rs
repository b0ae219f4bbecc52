//! Rows in which one account pays every transfer, and a commit takes a round trip between data centers.

use std::path::Path;
use std::time::Duration;

use cluster_tests::launch::Launch;
use cluster_tests::process::binary;
use cluster_tests::relay::{Link, Relay};
use kvdb::cli::bench::generator::Plan;

use super::rates::check_total;
use super::released::{self, short_rounds};
use super::row::{Measured, Row};
use crate::clients::kvdb_http::BANK;
use crate::clients::{BALANCE, HOT_BALANCE, Operation, account};
use crate::databases::kvdb::KvdbCluster;
use crate::databases::postgres::PostgresServers;
use crate::databases::{DatabaseCluster as _, Dataset};
use crate::load::run_kvdb_load;
use crate::settings::{CLIENTS, KEYS};
use crate::stats::Direction::AtLeast;
use crate::testbed::Testbed;

const ROUND_TRIP: Duration = Duration::from_millis(2);
/// PostgreSQL runs one of these transfers at a time, so further clients only lengthen its queue for the lock.
const POSTGRES_CLIENTS: [usize; 3] = [2, 8, CLIENTS];

pub(super) const POSTGRES: Row = Row {
    name: "hot-postgres",
    what: "transfers from one hot account, 64 clients; 2 ms round trip",
    peer: "PostgreSQL, which holds the row's lock until the commit; its best number of clients",
    unit: "1/s",
    direction: AtLeast,
    target: 50.0,
    measure: against_postgres,
};

pub(super) const RELEASED: Row =
    released::row("hot-released", "the same transfers", against_released);

/// Three nodes behind a relay.
struct Bank {
    nodes: KvdbCluster,
    _relay: Relay,
}

impl Bank {
    fn start(testbed: &Testbed, name: &str, binary: &Path) -> Result<Self, String> {
        let relay = Relay::new(testbed.runtime.handle());
        let mut nodes = testbed.start_kvdb(name, &Launch::of(3).binary(binary).relay(&relay))?;
        nodes.insert(&Dataset::accounts(BANK, KEYS))?;
        let url = format!("{}/{BANK}/{}", nodes.leader_url()?.concat(), account(KEYS));
        testbed.runtime.block_on(nodes.cluster.http.put(url, HOT_BALANCE.to_string()).expect(200));
        relay.set_all(Link::delayed(ROUND_TRIP));
        Ok(Bank { nodes, _relay: relay })
    }

    fn rate(&mut self, testbed: &mut Testbed, plan: &Plan) -> Result<f64, String> {
        let urls = self.nodes.leader_url()?;
        Ok(run_kvdb_load(plan, &urls, testbed.seed(), Operation::HotTransfer(KEYS))?.per_second())
    }

    fn check_sum(&mut self) -> Result<(), String> {
        check_total(&mut self.nodes, KEYS + 1, KEYS * BALANCE + HOT_BALANCE)
    }
}

fn against_postgres(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    let mut ours = Bank::start(testbed, "hot", &binary())?;
    let (relay, settings) = (Relay::new(testbed.runtime.handle()), testbed.settings);
    let postgres =
        PostgresServers::start_behind(&testbed.run_dir.create("postgres-hot")?, Some(&relay))?;
    relay.set_all(Link::delayed(ROUND_TRIP));
    let (mut best_clients, mut best_rate) = (0, 0.0);
    for clients in POSTGRES_CLIENTS {
        let rate = postgres.hot_transfers(&settings.closed(clients))?;
        if rate > best_rate {
            (best_clients, best_rate) = (clients, rate);
        }
    }
    let rounds = testbed.measure_rounds(
        settings.rounds,
        |testbed| ours.rate(testbed, &settings.closed(CLIENTS)),
        |_| postgres.hot_transfers(&settings.closed(best_clients)),
    )?;
    postgres.check_sum()?;
    ours.check_sum()?;
    Ok(Measured { rounds, note: format!("PostgreSQL with {best_clients} clients") })
}

fn against_released(testbed: &mut Testbed) -> Result<Measured, String> {
    testbed.clear();
    let mut ours = Bank::start(testbed, "hot", &binary())?;
    let mut theirs = Bank::start(testbed, "hot-released", &released::binary()?)?;
    let (rounds, plan) = short_rounds(&testbed.settings, CLIENTS);
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| ours.rate(testbed, &plan),
        |testbed| theirs.rate(testbed, &plan),
    )?;
    ours.check_sum()?;
    Ok(rounds.into())
}
