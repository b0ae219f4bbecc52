//! The databases of a run, each started when a row first needs it, and the functions that put load on them.
//!
//! Invariants:
//! - Only one database has load at a time; the others are idle.
//! - Both sides of a round get the same plan, one directly after the other, and take turns in going first.
//! - A wrong answer is an error: the measurement is discarded, and its round is repeated.

use std::time::{Duration, Instant};

use cluster_tests::launch::Launch;
use cluster_tests::tools::released_binary;
use kvdb::cli::bench::generator::{Plan, Report};
use tokio::runtime::Runtime;

use crate::clients::kvdb_http::{BANK, VALUES};
use crate::clients::valkey::{PipelinedValkeyClient, ValkeyClient, ValkeyCommands};
use crate::clients::{Operation, RandomData};
use crate::databases::etcd::EtcdCluster;
use crate::databases::kvdb::KvdbCluster;
use crate::databases::large::LargeClusters;
use crate::databases::valkey::ValkeyServers;
use crate::databases::{DatabaseCluster, Dataset};
use crate::load::{
    NO_CALLS, run_etcd_load, run_kvdb_load, run_kvdb_streams, run_load, run_stream_load,
};
use crate::machine::{self, CpuTime};
use crate::progress::print_progress;
use crate::results::Series;
use crate::run_dir::RunDir;
use crate::settings::{IN_FLIGHT, KEYS, Settings};
use crate::stats::{Noise, Round, format_figure};

/// Duration of the disk test before and after each measurement.
const PROBE: Duration = Duration::from_millis(100);
/// Maximum number of failed rounds in a row that are repeated.
const REPEATS_MAX: usize = 2;

/// The nodes that clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Nodes {
    /// The leader only.
    Leader,
    /// All three nodes, in turn.
    All,
}

/// The databases and what else a row needs. Dropping it ends them.
pub struct Testbed {
    /// How much is measured.
    pub settings: Settings,
    /// Points for the plots, as far as rows have measured them.
    pub series: Series,
    ours: Option<KvdbCluster>,
    released: Option<KvdbCluster>,
    etcd: Option<EtcdCluster>,
    valkey: Option<ValkeyServers>,
    /// KVdb and etcd with a million keys each, while rows need them.
    pub million_keys: Option<(KvdbCluster, EtcdCluster)>,
    /// The clusters of the rows with 5 million keys.
    pub large: Option<LargeClusters>,
    runs: u64,
    /// Runtime for all calls that are not load: start, fill, ask for the status.
    pub runtime: Runtime,
    /// The directory of their data.
    pub run_dir: RunDir,
}

impl Testbed {
    /// Keeps the data of the databases in a directory, which is deleted at the end.
    pub fn new(settings: Settings, data: &std::path::Path) -> Result<Self, String> {
        let run_dir = RunDir::new(data)?;
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .map_err(|e| format!("the runtime: {e}"))?;
        Ok(Testbed {
            settings,
            series: Series::default(),
            ours: None,
            released: None,
            etcd: None,
            valkey: None,
            million_keys: None,
            large: None,
            runs: 0,
            runtime,
            run_dir,
        })
    }

    /// Starts three empty KVdb nodes.
    pub fn start_kvdb(&self, name: &str, launch: &Launch) -> Result<KvdbCluster, String> {
        print_progress(&format!("   starting ours ({name})"));
        KvdbCluster::start(
            self.runtime.handle(),
            &self.run_dir.create(&format!("ours-{name}"))?,
            launch,
        )
    }

    /// Starts three empty members of etcd.
    pub fn start_etcd(&self, name: &str) -> Result<EtcdCluster, String> {
        print_progress(&format!("   starting etcd ({name})"));
        let dir = self.run_dir.create(&format!("etcd-{name}"))?;
        EtcdCluster::start(self.runtime.handle(), &dir, None)
    }

    /// Returns KVdb with the usual keys and accounts.
    pub fn kvdb(&mut self) -> Result<&mut KvdbCluster, String> {
        if self.ours.is_none() {
            let mut ours = self.start_kvdb("ours", &Launch::of(3))?;
            ours.insert(&Dataset::values(VALUES, 0..KEYS))?;
            ours.insert(&Dataset::accounts(BANK, KEYS))?;
            self.ours = Some(ours);
        }
        self.ours.as_mut().ok_or_else(|| "ours is gone".to_owned())
    }

    /// Returns the released version of KVdb with the same keys and accounts.
    pub fn released(&mut self) -> Result<&mut KvdbCluster, String> {
        if self.released.is_none() {
            // Both begin with an empty disk.
            self.clear();
            let binary =
                released_binary().ok_or("`.ci/build.sh previous release` has built no binary")?;
            let mut released = self.start_kvdb("released", &Launch::of(3).binary(&binary))?;
            released.insert(&Dataset::values(VALUES, 0..KEYS))?;
            released.insert(&Dataset::accounts(BANK, KEYS))?;
            self.released = Some(released);
        }
        self.released.as_mut().ok_or_else(|| "the released version is gone".to_owned())
    }

    /// Returns etcd with the usual keys and accounts.
    pub fn etcd(&mut self) -> Result<&mut EtcdCluster, String> {
        if self.etcd.is_none() {
            let mut etcd = self.start_etcd("etcd")?;
            etcd.insert(&Dataset::values(VALUES, 0..KEYS))?;
            etcd.insert(&Dataset::accounts(BANK, KEYS))?;
            self.etcd = Some(etcd);
        }
        self.etcd.as_mut().ok_or_else(|| "etcd is gone".to_owned())
    }

    /// Returns Valkey with the usual accounts.
    pub fn valkey(&mut self) -> Result<&ValkeyServers, String> {
        if self.valkey.is_none() {
            print_progress("   starting valkey");
            let valkey = ValkeyServers::start(&self.run_dir.create("valkey")?)?;
            valkey.insert(&Dataset::accounts(BANK, KEYS))?;
            self.valkey = Some(valkey);
        }
        self.valkey.as_ref().ok_or_else(|| "valkey is gone".to_owned())
    }

    /// Ends all databases: the next row begins with new ones.
    pub fn clear(&mut self) {
        self.large = None;
        self.ours = None;
        self.released = None;
        self.etcd = None;
        self.valkey = None;
        self.million_keys = None;
    }

    /// Returns a different seed for each load.
    pub fn seed(&mut self) -> u64 {
        self.runs += 1;
        self.runs
    }

    /// Runs load on KVdb.
    pub fn load_kvdb(
        &mut self,
        plan: &Plan,
        operation: Operation,
        nodes: Nodes,
    ) -> Result<Report, String> {
        let urls = urls_of(self.kvdb()?, nodes)?;
        run_kvdb_load(plan, &urls, self.seed(), operation)
    }

    /// Runs load on etcd over gRPC.
    pub fn load_etcd(
        &mut self,
        plan: &Plan,
        operation: Operation,
        nodes: Nodes,
    ) -> Result<Report, String> {
        let urls = urls_of(self.etcd()?, nodes)?;
        run_etcd_load(plan, urls, self.seed(), operation)
    }

    /// Measures a rate of Valkey with and without [prompts](ValkeyServers::prompted), which prevent stalls but cost CPU
    /// time, and returns the higher one. `rate` gets a seed.
    pub fn best_of_valkey(
        &mut self,
        rate: impl Fn(&ValkeyServers, u64) -> Result<f64, String>,
    ) -> Result<f64, String> {
        let (first, second, valkey) = (self.seed(), self.seed(), self.valkey()?);
        let prompted = valkey.prompted(|| rate(valkey, first))?;
        match rate(valkey, second) {
            // A stall can outlast a short run.
            Err(reason) if reason == NO_CALLS => Ok(prompted),
            plain => Ok(prompted.max(plain?)),
        }
    }

    /// Returns Valkey's best rate of calls per second.
    pub fn valkey_rate(&mut self, plan: &Plan, operation: Operation) -> Result<f64, String> {
        self.best_of_valkey(|valkey, seed| {
            let connect = async |index| {
                let random = RandomData::new(seed, index);
                ValkeyCommands::connect(valkey.address(), valkey.script(), operation, random)
                    .await
                    .map(ValkeyClient)
            };
            Ok(run_load(plan, connect)?.per_second())
        })
    }

    /// The same with many calls of each client in flight.
    pub fn valkey_stream_rate(&mut self, plan: &Plan, operation: Operation) -> Result<f64, String> {
        self.best_of_valkey(|valkey, seed| {
            let connect = async |index| {
                let random = RandomData::new(seed, index);
                ValkeyCommands::connect(valkey.address(), valkey.script(), operation, random)
                    .await
                    .map(PipelinedValkeyClient::new)
            };
            Ok(run_stream_load(plan, connect)?.per_second())
        })
    }

    /// Runs load on KVdb's leader, with many calls of each client in flight.
    pub fn load_kvdb_stream(
        &mut self,
        plan: &Plan,
        operation: Operation,
    ) -> Result<Report, String> {
        let urls = self.kvdb()?.leader_url()?;
        run_kvdb_streams(plan, IN_FLIGHT, &urls, self.seed(), operation)
    }

    /// Measures both sides in rounds; the sides take turns in going first.
    pub fn measure_rounds(
        &mut self,
        rounds: usize,
        mut ours: impl FnMut(&mut Testbed) -> Result<f64, String>,
        mut peer: impl FnMut(&mut Testbed) -> Result<f64, String>,
    ) -> Result<Vec<Round>, String> {
        let mut done = Vec::new();
        let mut repeats = 0;
        while done.len() < rounds {
            let series = self.series.clone();
            match self.measure_round(done.len() % 2 == 0, &mut ours, &mut peer) {
                Ok(round) => {
                    print_progress(&format!("   round {}: {}", done.len() + 1, describe(&round)));
                    done.push(round);
                }
                Err(reason) if repeats < REPEATS_MAX => {
                    repeats += 1;
                    // A discarded round must not count in the plots.
                    self.series = series;
                    print_progress(&format!("   the round is repeated: {reason}"));
                }
                Err(reason) => return Err(reason),
            }
        }
        Ok(done)
    }

    fn measure_round(
        &mut self,
        ours_first: bool,
        ours: &mut impl FnMut(&mut Testbed) -> Result<f64, String>,
        peer: &mut impl FnMut(&mut Testbed) -> Result<f64, String>,
    ) -> Result<Round, String> {
        let (ours, peer) = if ours_first {
            let ours = self.measure_with_noise(ours)?;
            (ours, self.measure_with_noise(peer)?)
        } else {
            let peer = self.measure_with_noise(peer)?;
            (self.measure_with_noise(ours)?, peer)
        };
        Ok(Round { ours: ours.0, peer: peer.0, noise: ours.1.with(peer.1) })
    }

    /// Measures a figure, and what else the machine did meanwhile.
    fn measure_with_noise(
        &mut self,
        measure: &mut impl FnMut(&mut Testbed) -> Result<f64, String>,
    ) -> Result<(f64, Noise), String> {
        let before = machine::fdatasync_rate(self.run_dir.path(), PROBE);
        let (begun, busy, own) =
            (Instant::now(), CpuTime::now().busy, machine::family_cpu_seconds());
        let figure = measure(self)?;
        let elapsed = begun.elapsed().as_secs_f64();
        let other = (CpuTime::now().busy - busy) - (machine::family_cpu_seconds() - own);
        let after = machine::fdatasync_rate(self.run_dir.path(), PROBE);
        let fdatasync = (before.min(after), before.max(after));
        Ok((figure, Noise { other_cores: (other / elapsed).max(0.0), fdatasync }))
    }
}

fn describe(round: &Round) -> String {
    let noisy = if round.noise.is_noisy() { ", noisy" } else { "" };
    format!(
        "{} and {}: {}{noisy}",
        format_figure(round.ours),
        format_figure(round.peer),
        format_figure(round.ratio())
    )
}

fn urls_of(cluster: &mut impl DatabaseCluster, nodes: Nodes) -> Result<Vec<String>, String> {
    match nodes {
        Nodes::Leader => cluster.leader_url(),
        Nodes::All => Ok(cluster.urls()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_round_is_repeated_and_counts_in_neither_the_row_nor_the_plot() {
        let dir = tempfile::tempdir().unwrap();
        let mut testbed = Testbed::new(Settings::QUICK, dir.path()).unwrap();
        let mut attempts = [(10.0, true), (99.0, false), (30.0, true)].into_iter();
        let ours = |testbed: &mut Testbed| {
            let (millis, is_valid) = attempts.next().unwrap();
            testbed.series.latency.add("KVdb", (50.0, millis));
            is_valid.then_some(millis).ok_or_else(|| "wrong response".to_owned())
        };
        let rounds = testbed.measure_rounds(2, ours, |_| Ok(1.0)).unwrap();
        assert_eq!(rounds.iter().map(Round::ratio).collect::<Vec<_>>(), [10.0, 30.0]);
        assert_eq!(testbed.series.latency.0[0].1, [(50.0, 10.0), (50.0, 30.0)]);
    }
}
