//! Throughput with 5 million keys, against that with 50,000. Both clusters run, and one has load.
//!
//! Some rows give the nodes a small cache, and add to each read of a file the time that a cloud volume or a local SSD takes.

use std::time::Duration;

use cluster_tests::lab::Delayed;
use cluster_tests::process::binary;
use kvdb::cli::bench::generator::Plan;

use super::released;
use super::row::{Measure, Measured, Row};
use super::sizes::memory_per_node;
use crate::clients::Operation;
use crate::clients::kvdb_http::VALUES;
use crate::clients::{RandomData, key};
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::large::{LargeClusters, SCRIPT};
use crate::load::{load_paths, run_kvdb_load};
use crate::settings::CLIENTS;
use crate::stats::Direction::{AtLeast, Reported};
use crate::stats::format_figure;
use crate::testbed::Testbed;

const CLOUD_VOLUME: Duration = Duration::from_micros(500);
const NVME: Duration = Duration::from_micros(100);
/// Rounds that write take this many times the usual duration, so that a row includes compactions.
const WRITING_FACTOR: u32 = 6;

#[derive(Clone, Copy, PartialEq)]
enum Work {
    Put,
    Get,
    Script,
}

pub(super) const PUT: Row =
    row("five-million", "PUT with 5 million keys, uniform, 64 clients", 0.85, |testbed| {
        by_size(testbed, Work::Put, None)
    });
pub(super) const GET: Row = row("five-million-get", "GET with 5 million keys", 0.0, |testbed| {
    by_size(testbed, Work::Get, None)
});
pub(super) const CALL: Row =
    row("five-million-script", "a script swaps two of 5 million values", 0.0, |testbed| {
        by_size(testbed, Work::Script, None)
    });
pub(super) const DELAYED_PUT: Row =
    row("delayed-put", "PUT with 5 million keys on a delayed disk", 0.55, |testbed| {
        by_size(testbed, Work::Put, Some(CLOUD_VOLUME))
    });
pub(super) const DELAYED_GET: Row =
    row("delayed-get", "GET with 5 million keys on a delayed disk", 0.4, |testbed| {
        by_size(testbed, Work::Get, Some(CLOUD_VOLUME))
    });
pub(super) const DELAYED_CALL: Row = row(
    "delayed-script",
    "a script swaps two of 5 million values on a delayed disk",
    0.0,
    |testbed| by_size(testbed, Work::Script, Some(CLOUD_VOLUME)),
);
pub(super) const DELAYED_RELEASED: Row = released::row(
    "delayed-released",
    "the same script; both versions run on the same files",
    |testbed| by_release(testbed, CLOUD_VOLUME, CLIENTS),
);
pub(super) const NVME_GET: Row = row(
    "nvme-get",
    "GET with 5 million keys, a small cache and a disk of 100 µs",
    0.0,
    |testbed| by_size(testbed, Work::Get, Some(NVME)),
);
pub(super) const NVME_CALL: Row =
    row("nvme-script", "a script swaps two of 5 million values on that disk", 0.0, |testbed| {
        by_size(testbed, Work::Script, Some(NVME))
    });
pub(super) const NVME_RELEASED: Row =
    released::row("nvme-released", "the same script", |testbed| by_release(testbed, NVME, CLIENTS));
/// One client has no reads that could overlap, so it can only lose by a prefetch.
pub(super) const NVME_ALONE_RELEASED: Row = Row {
    target: 0.95,
    ..released::row("nvme-alone-released", "the same script, one client", |testbed| {
        by_release(testbed, NVME, 1)
    })
};

const fn row(name: &'static str, what: &'static str, target: f64, measure: Measure) -> Row {
    let direction = if target > 0.0 { AtLeast } else { Reported };
    Row { name, what, peer: "KVdb: with 50,000 keys", unit: "1/s", direction, target, measure }
}

/// Lends the clusters, which the first row fills. With a delay of reads, the full one also gets a small cache.
fn with_clusters(
    testbed: &mut Testbed,
    delay: Option<Duration>,
    measure: impl FnOnce(&mut Testbed, &mut LargeClusters) -> Result<Measured, String>,
) -> Result<Measured, String> {
    let mut own = match testbed.large.take() {
        Some(own) => own,
        None => {
            testbed.clear();
            let sizes = testbed.settings.scaled((5_000_000, 50_000), (200_000, 20_000));
            let own =
                LargeClusters::start(&testbed.run_dir.create("delays")?, sizes, |name, launch| {
                    testbed.start_kvdb(name, launch)
                })?;
            testbed.series.memory.add("KVdb", (own.many as f64, memory_per_node(&own.full)));
            own
        }
    };
    if let Some(delay) = delay {
        own.restart(&binary())?;
        own.delays.set(Delayed::Reads, delay)?;
    }
    let measured = measure(testbed, &mut own)?;
    own.delays.set(Delayed::Reads, Duration::ZERO)?;
    testbed.large = Some(own);
    Ok(measured)
}

fn by_size(testbed: &mut Testbed, work: Work, delay: Option<Duration>) -> Result<Measured, String> {
    with_clusters(testbed, delay, |testbed, LargeClusters { full, small, many, few, .. }| {
        let rounds = testbed.measure_rounds(
            testbed.settings.rounds,
            |testbed| rate(testbed, full, work, *many, CLIENTS),
            |testbed| rate(testbed, small, work, *few, CLIENTS),
        )?;
        Ok(Measured {
            rounds,
            note: format!(
                "{} against {} keys",
                format_figure(*many as f64),
                format_figure(*few as f64)
            ),
        })
    })
}

fn by_release(testbed: &mut Testbed, delay: Duration, clients: usize) -> Result<Measured, String> {
    let released = released::binary()?;
    with_clusters(testbed, Some(delay), |testbed, own| {
        let own = std::cell::RefCell::new(own);
        let run = |testbed: &mut Testbed, binary: &std::path::Path| {
            let own = &mut **own.borrow_mut();
            own.restart(binary)?;
            rate(testbed, &mut own.full, Work::Script, own.many, clients)
        };
        testbed
            .measure_rounds(
                testbed.settings.rounds,
                |testbed| run(testbed, &binary()),
                |testbed| run(testbed, &released),
            )
            .map(Measured::from)
    })
}

fn rate(
    testbed: &mut Testbed,
    cluster: &mut KvdbCluster,
    work: Work,
    keys: u64,
    clients: usize,
) -> Result<f64, String> {
    let (plan, urls, seed) =
        (testbed.settings.closed(clients), cluster.leader_url()?, testbed.seed());
    let long = Plan { duration: plan.duration * WRITING_FACTOR, ..plan };
    let report = match work {
        Work::Put => run_kvdb_load(&long, &urls, seed, Operation::Put(keys)),
        Work::Get => run_kvdb_load(&plan, &urls, seed, Operation::Get(keys)),
        Work::Script => {
            let mut random = RandomData::new(seed, 0);
            let path = |(a, b)| format!("/{VALUES}/scripts/{SCRIPT}?a={}&b={}", key(a), key(b));
            load_paths(
                &long,
                &urls,
                "POST",
                &(0..keys / 5).map(|_| path(random.pair(keys))).collect::<Vec<_>>(),
            )
        }
    };
    Ok(report?.per_second())
}
