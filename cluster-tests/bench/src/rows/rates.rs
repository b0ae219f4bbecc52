//! Rows that measure calls per second, with clients in a closed loop.

use super::row::Measured;
use crate::clients::kvdb_http::BANK;
use crate::clients::valkey::transfer_in_turn;
use crate::clients::{BALANCE, Operation, RandomData};
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::postgres::PostgresServers;
use crate::settings::{CLIENTS, KEYS};
use crate::testbed::{Nodes, Testbed};

fn ours(testbed: &mut Testbed, operation: Operation, nodes: Nodes) -> Result<f64, String> {
    let plan = testbed.settings.closed(CLIENTS);
    Ok(testbed.load_kvdb(&plan, operation, nodes)?.per_second())
}

fn etcd(testbed: &mut Testbed, operation: Operation, nodes: Nodes) -> Result<f64, String> {
    let plan = testbed.settings.closed(CLIENTS);
    Ok(testbed.load_etcd(&plan, operation, nodes)?.per_second())
}

/// Valkey's best rate of transfers, with the usual generator or a minimal client.
fn valkey_transfers(testbed: &mut Testbed) -> Result<f64, String> {
    let plan = testbed.settings.closed(CLIENTS);
    let minimal = testbed.best_of_valkey(|valkey, seed| {
        transfer_in_turn(&plan, valkey.address(), valkey.script(), KEYS, RandomData::new(seed, 0))
            .map_err(|e| format!("valkey: {e}"))
    })?;
    Ok(minimal.max(testbed.valkey_rate(&plan, TRANSFER)?))
}

fn rounds(
    testbed: &mut Testbed,
    ours: impl FnMut(&mut Testbed) -> Result<f64, String>,
    peer: impl FnMut(&mut Testbed) -> Result<f64, String>,
) -> Result<Measured, String> {
    let rounds = testbed.settings.rounds;
    Ok(testbed.measure_rounds(rounds, ours, peer)?.into())
}

const TRANSFER: Operation = Operation::Transfer(KEYS);
const PUT: Operation = Operation::Put(KEYS);
const GET: Operation = Operation::Get(KEYS);

pub(super) fn transfer_etcd(testbed: &mut Testbed) -> Result<Measured, String> {
    let measured = rounds(
        testbed,
        |testbed| ours(testbed, TRANSFER, Nodes::Leader),
        |testbed| etcd(testbed, TRANSFER, Nodes::Leader),
    )?;
    check_sum(testbed)?;
    Ok(measured)
}

pub(super) fn transfer_valkey(testbed: &mut Testbed) -> Result<Measured, String> {
    let measured =
        rounds(testbed, |testbed| ours(testbed, TRANSFER, Nodes::Leader), valkey_transfers)?;
    check_sum(testbed)?;
    Ok(measured)
}

pub(super) fn transfer_postgres(testbed: &mut Testbed) -> Result<Measured, String> {
    let postgres = PostgresServers::start(&testbed.run_dir.create("postgres")?)?;
    let measured = rounds(
        testbed,
        |testbed| ours(testbed, TRANSFER, Nodes::Leader),
        |testbed| postgres.transfers(&testbed.settings.closed(CLIENTS)),
    )?;
    postgres.check_sum()?;
    check_sum(testbed)?;
    Ok(measured)
}

/// Checks that transfers neither created nor lost money.
fn check_sum(testbed: &mut Testbed) -> Result<(), String> {
    check_sum_of(testbed, KEYS)
}

/// The same for another number of accounts.
pub(super) fn check_sum_of(testbed: &mut Testbed, all: u64) -> Result<(), String> {
    check_accounts(testbed.kvdb()?, all)
}

/// The same in any cluster.
pub(super) fn check_accounts(ours: &mut KvdbCluster, all: u64) -> Result<(), String> {
    check_total(ours, all, all * BALANCE)
}

/// Checks the number of accounts, and the sum of their balances.
pub(super) fn check_total(ours: &mut KvdbCluster, all: u64, total: u64) -> Result<(), String> {
    let reply = ours.call("GET", &format!("/{BANK}/?prefix=a&values=true&limit={all}"))?;
    let values = reply.text();
    let balances = values.lines().filter_map(|line| line.split_once('=')?.1.parse::<u64>().ok());
    let (accounts, sum) = balances.fold((0, 0), |(n, sum), balance| (n + 1, sum + balance));
    if (accounts, sum) == (all, total) {
        return Ok(());
    }
    Err(format!("{}: {accounts} accounts hold {sum}: money was made or lost", ours.name()))
}

pub(super) fn put_grpc(testbed: &mut Testbed) -> Result<Measured, String> {
    rounds(
        testbed,
        |testbed| ours(testbed, PUT, Nodes::Leader),
        |testbed| etcd(testbed, PUT, Nodes::Leader),
    )
}

pub(super) fn get_leader(testbed: &mut Testbed) -> Result<Measured, String> {
    rounds(
        testbed,
        |testbed| ours(testbed, GET, Nodes::Leader),
        |testbed| etcd(testbed, GET, Nodes::Leader),
    )
}

pub(super) fn get_spread(testbed: &mut Testbed) -> Result<Measured, String> {
    rounds(
        testbed,
        |testbed| ours(testbed, GET, Nodes::All),
        |testbed| Ok(etcd(testbed, GET, Nodes::Leader)?.max(etcd(testbed, GET, Nodes::All)?)),
    )
}

pub(super) fn put_64_kib(testbed: &mut Testbed) -> Result<Measured, String> {
    let (plan, put) = (testbed.settings.closed(CLIENTS), Operation::PutSized(KEYS, 64 << 10));
    rounds(
        testbed,
        |testbed| Ok(testbed.load_kvdb(&plan, put, Nodes::Leader)?.per_second()),
        |testbed| Ok(testbed.load_etcd(&plan, put, Nodes::Leader)?.per_second()),
    )
}

/// Measures the throughput for several numbers of clients, for the plot: PUT on KVdb and etcd, SET on Valkey.
pub fn measure_by_clients(testbed: &mut Testbed) -> Result<(), String> {
    for count in [1, 4, 16, 64, 256].repeat(testbed.settings.rounds) {
        let plan = testbed.settings.closed(count);
        let ours = testbed.load_kvdb(&plan, PUT, Nodes::Leader)?.per_second();
        let etcd = testbed.load_etcd(&plan, PUT, Nodes::Leader)?.per_second();
        let valkey = testbed.valkey_rate(&plan, PUT)?;
        let clients = count as f64;
        testbed.series.clients.add("KVdb, HTTP", (clients, ours));
        testbed.series.clients.add("etcd, gRPC", (clients, etcd));
        testbed.series.clients.add("Valkey, WAITAOF", (clients, valkey));
    }
    Ok(())
}
