//! The rows of the table: what is measured, against what, and with which target.
//!
//! A row has a name, two descriptions, a target, and a function that measures rounds of two figures: ours,
//! and that of the other database. Some rows compare KVdb with itself, under another load or before a fault;
//! the second figure is then that of KVdb, too.

mod apps;
mod background;
mod backup;
mod disk;
mod expiry;
mod indexes;
mod jobs;
mod latency;
mod live;
mod mixed;
mod outage;
mod rates;
mod rejoin;
mod released;
mod row;
mod scripts;
mod sizes;
mod streams;
mod tls;
mod tools;
mod watches;
mod web;
mod writes;
mod ycsb;

use crate::stats::Direction::{self, AtLeast, AtMost, Reported};
use crate::testbed::Testbed;

pub use rates::measure_by_clients;
pub use row::{Measured, Row};

const fn row(
    name: &'static str,
    what: &'static str,
    peer: &'static str,
    unit: &'static str,
    (direction, target): (Direction, f64),
    measure: fn(&mut Testbed) -> Result<Measured, String>,
) -> Row {
    Row { name, what, peer, unit, direction, target, measure }
}

/// All rows, in the order of measurement: rows that share databases follow one another.
pub const ROWS: &[Row] = &[
    row(
        "transfer-etcd",
        "bank transfer by one script: two reads, two writes, all or nothing; 64 clients",
        "etcd gRPC: read both, then compare-and-swap, until it succeeds",
        "1/s",
        (AtLeast, 12.0),
        rates::transfer_etcd,
    ),
    row(
        "transfer-valkey",
        "the same transfer",
        "Valkey EVALSHA, two replicas, appendfsync always, WAITAOF 1 1",
        "1/s",
        (AtLeast, 1.4),
        rates::transfer_valkey,
    ),
    row(
        "put-grpc",
        "PUT of 256 bytes, 64 clients",
        "etcd gRPC",
        "1/s",
        (AtLeast, 3.5),
        rates::put_grpc,
    ),
    row(
        "get-leader",
        "linearizable GET, 64 clients, on the leader",
        "etcd gRPC, on its leader",
        "1/s",
        (AtLeast, 5.0),
        rates::get_leader,
    ),
    row(
        "get-spread",
        "linearizable GET, 64 clients, spread over three nodes",
        "etcd gRPC, on its leader or spread, whichever is faster",
        "1/s",
        (AtLeast, 5.0),
        rates::get_spread,
    ),
    row(
        "hot-counter",
        "a script that increments, 64 clients, all on one key",
        "KVdb: the same script over 10,000 keys",
        "1/s",
        (AtLeast, 0.9),
        rates::hot_counter,
    ),
    row(
        "tls",
        "PUT and GET by turns, 64 clients on the leader, with TLS for clients and between nodes",
        "KVdb: the same without TLS",
        "1/s",
        (AtLeast, 0.85),
        tls::tls,
    ),
    row(
        "get-nginx",
        "GET of 256 bytes from one node, linearizable, 64 clients",
        "nginx: a file of that size for each key",
        "1/s",
        (AtLeast, 0.85),
        web::get_nginx,
    ),
    row(
        "app-transfer",
        "the transfer through an app with 20 routes, 64 clients",
        "KVdb: as a plain script",
        "1/s",
        (AtLeast, 0.8),
        apps::transfer,
    ),
    row(
        "app-file",
        "static file of 256 bytes from one node, 64 clients",
        "nginx: the same files",
        "1/s",
        (AtLeast, 0.8),
        apps::file,
    ),
    row(
        "login-flood",
        "1,000 transfers a second while 256 clients log in to the same app, 99th percentile",
        "KVdb: without logins",
        "ms",
        (AtMost, 1.5),
        apps::login_flood,
    ),
    row(
        "put-released",
        "PUT of 256 bytes, 64 clients",
        "KVdb 0.2",
        "1/s",
        (AtLeast, 1.0),
        released::put,
    ),
    row(
        "transfer-released",
        "the transfer, 64 clients",
        "KVdb 0.2",
        "1/s",
        (AtLeast, 1.0),
        released::transfer,
    ),
    row(
        "get-released",
        "linearizable GET, 64 clients, on the leader",
        "KVdb 0.2",
        "1/s",
        (AtLeast, 1.0),
        released::get,
    ),
    row(
        "put-stream",
        "PUT of 256 bytes, pipelined: 64 clients with 40 in flight each",
        "KVdb: 64 clients with one call each",
        "1/s",
        (AtLeast, 2.5),
        streams::put,
    ),
    row(
        "transfer-stream",
        "the transfer, likewise",
        "KVdb: 64 clients with one call each",
        "1/s",
        (AtLeast, 2.5),
        streams::transfer,
    ),
    row(
        "stream-valkey",
        "the transfer, likewise, between 100,000 accounts",
        "Valkey as above, with one WAITAOF for each 40 calls",
        "1/s",
        (AtLeast, 1.0),
        streams::transfer_valkey,
    ),
    row(
        "stream-skewed",
        "the same, accounts chosen by Zipf 1.5",
        "KVdb: accounts chosen evenly",
        "1/s",
        (AtLeast, 1.0),
        streams::transfer_skewed,
    ),
    row(
        "put-256-clients",
        "PUT of 256 bytes, 256 clients",
        "etcd gRPC",
        "1/s",
        (Reported, 0.0),
        rates::put_256_clients,
    ),
    row(
        "put-1024-clients",
        "PUT of 256 bytes, 1,024 clients",
        "etcd gRPC",
        "1/s",
        (Reported, 0.0),
        rates::put_1024_clients,
    ),
    row(
        "put-16-bytes",
        "PUT of 16 bytes, 64 clients",
        "etcd gRPC",
        "1/s",
        (Reported, 0.0),
        rates::put_16_bytes,
    ),
    row(
        "put-4-kib",
        "PUT of 4 KiB, 64 clients",
        "etcd gRPC",
        "1/s",
        (Reported, 0.0),
        rates::put_4_kib,
    ),
    row(
        "put-64-kib",
        "PUT of 64 KiB, 64 clients",
        "etcd gRPC",
        "1/s",
        (AtLeast, 1.5),
        rates::put_64_kib,
    ),
    row(
        "ycsb-a",
        "YCSB A: half reads, half updates; 1,000 bytes, 64 clients",
        "etcd gRPC",
        "1/s",
        (Reported, 0.0),
        ycsb::a,
    ),
    row("ycsb-b", "YCSB B: 95 % reads, 5 % updates", "etcd gRPC", "1/s", (Reported, 0.0), ycsb::b),
    row("ycsb-c", "YCSB C: reads", "etcd gRPC", "1/s", (Reported, 0.0), ycsb::c),
    row(
        "ycsb-d",
        "YCSB D: 95 % reads of the newest records, 5 % new ones",
        "etcd gRPC",
        "1/s",
        (Reported, 0.0),
        ycsb::d,
    ),
    row(
        "ycsb-e",
        "YCSB E: 95 % scans of up to 100 records, 5 % new ones",
        "etcd gRPC",
        "1/s",
        (Reported, 0.0),
        ycsb::e,
    ),
    row(
        "ycsb-f",
        "YCSB F: half reads, half read-modify-writes",
        "etcd gRPC",
        "1/s",
        (Reported, 0.0),
        ycsb::f,
    ),
    row(
        "put-p50",
        "PUT, 1 client, median latency",
        "etcd gRPC",
        "ms",
        (AtMost, 0.7),
        latency::put_p50,
    ),
    row(
        "put-p99",
        "PUT at half of KVdb's peak rate, 99th percentile, open loop",
        "etcd gRPC at the same rate, or at its own peak if that is lower",
        "ms",
        (AtMost, 0.5),
        latency::put_p99,
    ),
    row(
        "mixed-p99",
        "3,000 reads and writes and 800 transfers a second, 99th percentile, while buckets are made, watched and deleted",
        "the time that users may count on",
        "ms",
        (AtMost, 1.0),
        mixed::mixed,
    ),
    row(
        "slow-script",
        "PUT at a quarter of the peak rate, 99th percentile, while a script of 50 ms runs repeatedly in another bucket",
        "KVdb: the same without the script",
        "ms",
        (AtMost, 1.5),
        scripts::slow_script,
    ),
    row(
        "watch-1000",
        "PUT, 64 clients, while 1,000 watchers wait on other prefixes",
        "KVdb: without watchers",
        "1/s",
        (AtLeast, 0.9),
        watches::thousand,
    ),
    row(
        "watch-10000",
        "the same with 10,000 watchers",
        "KVdb: without watchers",
        "1/s",
        (AtLeast, 0.9),
        watches::ten_thousand,
    ),
    row(
        "watch-fanout",
        "10,000 watchers of one prefix, 10 writes a second: delivery, 99th percentile",
        "a budget of 250 ms",
        "ms",
        (AtMost, 1.0),
        watches::fanout,
    ),
    row(
        "watch-memory",
        "memory per idle watcher, of 10,000",
        "a budget of 32 KiB",
        "KiB",
        (AtMost, 1.0),
        watches::memory,
    ),
    row(
        "live-10000",
        "PUT, 64 clients, beside 10,000 live queries that it does not touch",
        "KVdb: without live queries",
        "1/s",
        (AtLeast, 0.9),
        live::untouched,
    ),
    row(
        "live-fanout",
        "10,000 viewers of one live query, 10 writes a second: delivery, 99th percentile",
        "a budget of 250 ms",
        "ms",
        (AtMost, 1.0),
        live::fanout,
    ),
    row(
        "live-reruns",
        "the same: runs of the query for each write",
        "a budget of one",
        "runs",
        (AtMost, 1.0),
        live::reruns,
    ),
    row(
        "live-distinct",
        "1,000 different live queries, 500 writes a second: delivery, 99th percentile",
        "a budget of 100 ms",
        "ms",
        (AtMost, 1.0),
        live::distinct,
    ),
    row(
        "live-memory",
        "memory per idle live query and its stream, of 10,000",
        "a budget of 48 KiB",
        "KiB",
        (AtMost, 1.0),
        live::memory,
    ),
    row(
        "put-spread",
        "PUT, 64 clients, spread over three nodes",
        "KVdb: all at the leader",
        "1/s",
        (AtLeast, 0.8),
        writes::put_spread,
    ),
    row(
        "transfer-spread",
        "the transfer likewise, forwarded by the followers",
        "KVdb: all at the leader",
        "1/s",
        (AtLeast, 0.8),
        writes::transfer_spread,
    ),
    row(
        "put-idempotent",
        "PUT with a new idempotency key each, 64 clients, after a million of them",
        "KVdb: without a key",
        "1/s",
        (AtLeast, 0.7),
        writes::idempotent,
    ),
    row(
        "expiry",
        "a million keys with a TTL of 1 s, written at full speed: time from the last write until none is stored",
        "a budget of 3 s",
        "s",
        (AtMost, 1.0),
        expiry::backlog,
    ),
    row(
        "idle-buckets",
        "CPU of an idle leader with 50,000 buckets that have a TTL key",
        "a budget of 2 % of a core",
        "%",
        (AtMost, 1.0),
        expiry::idle_buckets,
    ),
    row(
        "dev-save",
        "`kvdb dev`: time from a save until the new script responds",
        "a budget of 200 ms",
        "ms",
        (AtMost, 1.0),
        tools::save,
    ),
    row(
        "test-100",
        "`kvdb test`: 100 tests that each register a user and post a note",
        "a budget of 3 s",
        "s",
        (AtMost, 1.0),
        tools::tests,
    ),
    row(
        "load-memory",
        "`kvdb load`: peak memory for 1 million rows of CSV",
        "KVdb: for 100,000 rows",
        "MiB",
        (AtMost, 1.2),
        tools::load_memory,
    ),
    row(
        "jobs-idle",
        "change of an idle leader's CPU by 100,000 pending jobs",
        "a budget of 0.5 % of a core",
        "%",
        (AtMost, 1.0),
        jobs::idle,
    ),
    row(
        "job-start",
        "time from a job's due time to its start, 99th percentile",
        "a budget of 50 ms",
        "ms",
        (AtMost, 1.0),
        jobs::start,
    ),
    row(
        "job-rate",
        "jobs that count, in one bucket, without the rate limit",
        "KVdb: direct calls of that script, 64 clients",
        "1/s",
        (AtLeast, 0.5),
        jobs::rate,
    ),
    row(
        "send-hanging",
        "time from a call to the arrival of its request while another endpoint hangs, 99th percentile",
        "a budget of 50 ms",
        "ms",
        (AtMost, 1.0),
        jobs::beside_hanging,
    ),
    row(
        "first-page",
        "first page of the RealWorld example with a million articles, 64 clients",
        "KVdb: with 1,000 articles",
        "1/s",
        (AtLeast, 0.5),
        indexes::first_page,
    ),
    row(
        "deep-page",
        "its page at offset 500,000",
        "KVdb: the first page with 1,000 articles",
        "1/s",
        (AtLeast, 0.5),
        indexes::deep_page,
    ),
    row(
        "put-indexed",
        "PUT of a JSON record that changes its entries in three indexes, 64 clients",
        "KVdb: without indexes",
        "1/s",
        (AtLeast, 0.5),
        indexes::write,
    ),
    row(
        "rank-valkey",
        "a script that sets a score and returns its rank among 10,000, 64 clients",
        "Valkey ZADD and ZRANK, two replicas, appendfsync always, WAITAOF 1 1",
        "1/s",
        (AtLeast, 0.5),
        indexes::rank,
    ),
    row(
        "index-build",
        "PUT while an index is built in the same bucket, 64 clients",
        "KVdb: without a build",
        "1/s",
        (AtLeast, 0.8),
        indexes::build,
    ),
    row(
        "outage",
        "longest time without a write after kill -9 of the leader; 16 writers over all nodes, 300 ms per attempt",
        "etcd with its defaults, over its HTTP gateway",
        "s",
        (AtMost, 0.7),
        outage::outage,
    ),
    row(
        "memory",
        "memory per node with 1 million keys of 256 bytes, and 64 MiB of state memory",
        "etcd",
        "MiB",
        (AtMost, 0.25),
        sizes::memory,
    ),
    row(
        "restart",
        "all nodes killed and started with 1 million keys: time until a write succeeds",
        "etcd",
        "s",
        (AtMost, 0.25),
        sizes::restart,
    ),
    row(
        "disk-bytes",
        "bytes written to disk on each node, per byte of keys and values; a million PUTs of 256 bytes",
        "etcd",
        "ratio",
        (AtMost, 1.0),
        disk::disk_bytes,
    ),
    row(
        "five-million",
        "PUT with 5 million keys, uniform, 64 clients",
        "KVdb: with 50,000 keys",
        "1/s",
        (AtLeast, 0.85),
        sizes::five_million,
    ),
    row(
        "rejoin",
        "PUT on the leader while a follower catches up from a snapshot of 1 GiB, 64 clients",
        "KVdb: before that follower was stopped",
        "1/s",
        (AtLeast, 0.8),
        rejoin::rejoin,
    ),
    row(
        "backup",
        "PUT on the leader while it gives out a backup of 1 GiB, 64 clients",
        "KVdb: before that",
        "1/s",
        (AtLeast, 0.85),
        backup::backup,
    ),
];

/// Name of the measurement in `costs.rs`. It is selected like a row, but has no other side and no
/// ratio.
pub const COSTS: &str = "costs";

/// The selected measurements.
pub struct Selection {
    /// Rows, in the order of the table.
    pub rows: Vec<&'static Row>,
    /// Measure what a command costs.
    pub costs: bool,
}

/// Selects measurements by name; no names select all.
pub fn select(names: &[String]) -> Result<Selection, String> {
    let known = || ROWS.iter().map(|row| row.name).chain([COSTS]);
    if let Some(name) = names.iter().find(|name| known().all(|known| known != *name)) {
        let known: Vec<_> = known().collect();
        return Err(format!("no row `{name}`; there are: {}", known.join(", ")));
    }
    let wanted = |wanted: &str| names.is_empty() || names.iter().any(|name| name == wanted);
    let rows = ROWS.iter().filter(|row| wanted(row.name)).collect();
    Ok(Selection { rows, costs: wanted(COSTS) })
}

#[cfg(test)]
mod tests;
