//! One history: the whole life of a cluster, from its start to the verdicts.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::audited::Audited;
use super::cache::{CACHE, CachedReads};
use super::coordination::Coordination;
use super::health::Health;
use super::jobs::{self, JOBS, Jobs};
use super::live::{LIVE, LiveQueries};
use super::moves::Moves;
use super::observer::{self, Observer};
use super::plan::{Plan, plant_mutant};
use super::progress::Conditions;
use super::schedule::{Round, Schedule};
use super::start_audited;
use super::watch::{WATCH, Watches};
use super::{Knobs, OWN_RECORD, members};
use crate::check;
use crate::cluster::Cluster;
use crate::history::{Dump, FaultRecord, Finding, Period, Run, Verdict, micros};
use crate::lab::{Isolation, Lab};
use crate::location::Location;
use crate::nemesis::{self, Fault, Kind, Testbed};
use crate::process;
use crate::wait;
use crate::workload::{self, Clients};

/// Maximum time for a cluster to start.
const START: Duration = Duration::from_secs(40);
/// Time without faults at the start.
const FIRST: Duration = Duration::from_secs(2);
/// Maximum time to install one fault: other faults may be in its way.
const INSTALL: Duration = Duration::from_secs(30);
/// Maximum time to undo one fault.
const UNDO: Duration = Duration::from_secs(40);
/// Maximum time for a cluster to heal once every fault is undone. Longer counts as a trouble.
const HEAL: Duration = Duration::from_secs(60);
/// Interval of the checks for nodes that have ended.
const STEP: Duration = Duration::from_secs(5);
/// Maximum number of operations of a history: checkers hold them in memory.
const OPERATIONS_MAX: usize = 500_000;
/// Timeout of a client's request: a little longer than a node waits for a leader, so that its rejection comes in time.
const REQUEST: Duration = Duration::from_millis(2500);
/// Maximum time to read the nodes at the end.
const READ: Duration = Duration::from_secs(60);
/// Time for which a progress history holds each fault.
const HOLD: Duration = Duration::from_secs(30);
/// Time for which it then observes the majority: a node that returns must not disrupt it.
const REJOIN: Duration = Duration::from_secs(20);

/// A history while it runs.
struct LiveHistory {
    testbed: Testbed,
    clients: Clients,
    health: Health,
    cache: Option<CachedReads>,
    coordination: Coordination,
    audited: Vec<Audited>,
    queries: Option<LiveQueries>,
    jobs: Option<Jobs>,
    watches: Option<Watches>,
    moves: Option<Moves>,
    began: Instant,
    faults: Vec<FaultRecord>,
    periods: Vec<Period>,
}

/// Runs a history and judges it.
pub async fn run(plan: &Plan, isolation: &Isolation, scratch: &Path) -> Run {
    let dir = scratch.join(&plan.name);
    let _ = std::fs::remove_dir_all(&dir);
    let mut run = new_run(plan, isolation);
    let began = Instant::now();
    match LiveHistory::set_up(plan, isolation, &dir).await {
        Ok(mut live) => {
            match plan.progress {
                Some(conditions) => live.run_progress(plan, conditions, &dir).await,
                None => live.run_schedule(plan).await,
            }
            run.periods = std::mem::take(&mut live.periods);
            finish(live, &mut run).await;
        }
        Err(trouble) => run.troubles.push(format!("the cluster did not start: {trouble}")),
    }
    run.took = micros(began.elapsed());
    run.verdicts.extend(check::judge(&run.operations, &run.dumps, &run.faults));
    // The certificate needs a call for every revision, and the steps of a move take revisions too.
    run.verdicts.retain(|verdict| plan.knobs != Knobs::Moves || verdict.checker != "certificate");
    run.verdicts.extend(check::progress::judge(&run.periods));
    run.verdicts.extend(coverage(plan, &run));
    run.verdicts.extend(lost_buckets(plan, &run));
    if is_clean(&run) {
        let _ = std::fs::remove_dir_all(&dir);
    }
    run
}

fn new_run(plan: &Plan, isolation: &Isolation) -> Run {
    let started = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    Run {
        name: plan.name.clone(),
        seed: plan.seed,
        build: build().to_owned(),
        knobs: plan.flags.chunks(2).map(|flag| flag.join(" ")).collect(),
        nodes: plan.nodes,
        isolation: isolation.to_string(),
        started,
        took: 0,
        operations: Vec::new(),
        faults: Vec::new(),
        periods: Vec::new(),
        dumps: Vec::new(),
        verdicts: Vec::new(),
        troubles: Vec::new(),
        replay: replay(plan),
    }
}

/// The command that repeats the history, as far as a seed can.
fn replay(plan: &Plan) -> String {
    let names: Vec<&str> = plan.kinds.iter().map(|kind| kind.name).collect();
    let all = nemesis::named(&[]).is_ok_and(|all| all.len() == names.len());
    let faults = if all { String::new() } else { format!(" --faults {}", names.join(",")) };
    let failpoints = if process::has_failpoints() { " FAILPOINTS=1" } else { "" };
    let knobs = match plan.knobs {
        Knobs::Tiny => "",
        Knobs::Bench => " --knobs bench",
        Knobs::Moves => " --knobs moves",
        Knobs::Mixed => " --knobs mixed",
    };
    let progress = plan.progress.map_or(String::new(), |Conditions { load, round_trip_ms }| {
        format!(" --progress --load {load} --rtt {round_trip_ms}")
    });
    format!(
        "make jepsen{failpoints} ARGS='run --seed {} --histories 1 --nodes {} --seconds {} --workloads {}{faults}{knobs}{progress}'",
        plan.seed,
        plan.nodes,
        plan.time.as_secs(),
        plan.workloads.join(","),
    )
}

/// The version of the binary under test, and a digest of the file.
fn build() -> &'static str {
    static BUILD: OnceLock<String> = OnceLock::new();
    BUILD.get_or_init(|| {
        let version = process::command().arg("--version").output();
        let version = version.map(|output| output.stdout).unwrap_or_default();
        let sum = std::process::Command::new("sha256sum").arg(process::binary()).output();
        let sum = sum.map(|output| output.stdout).unwrap_or_default();
        let sum: String = String::from_utf8_lossy(&sum).chars().take(16).collect();
        format!("{}, sha256 {sum}…", String::from_utf8_lossy(&version).trim())
    })
}

/// Reports each workload of which no operation was judged: it was not tested.
fn coverage(plan: &Plan, run: &Run) -> Vec<Verdict> {
    let judged = |name: &String| {
        run.verdicts.iter().any(|verdict| verdict.workload == *name && verdict.checked > 0)
    };
    let missing = plan.workloads.iter().filter(|name| !judged(name));
    missing
        .map(|name| Verdict {
            checker: "coverage".to_owned(),
            workload: name.clone(),
            checked: 0,
            finding: Finding::Unknown { why: "no operation was judged".to_owned() },
        })
        .collect()
}

/// Reports each workload whose bucket a node lacks, although it was acknowledged before the first operation.
fn lost_buckets(plan: &Plan, run: &Run) -> Vec<Verdict> {
    let lost = run.dumps.iter().flat_map(|dump| {
        let has = |name: &String| dump.buckets.iter().any(|(bucket, _)| bucket == name);
        plan.workloads
            .iter()
            .filter(move |name| !OWN_RECORD.contains(&name.as_str()) && !has(name))
            .map(|name| (dump.node, name))
    });
    lost.map(|(node, name)| Verdict {
        checker: "durability".to_owned(),
        workload: name.clone(),
        checked: 1,
        finding: Finding::Violated {
            what: format!("node {node} has lost the bucket `{name}`"),
            operations: Vec::new(),
        },
    })
    .collect()
}

pub(super) fn is_clean(run: &Run) -> bool {
    let holds = |verdict: &Verdict| verdict.finding == Finding::Holds;
    let is_undone = |fault: &FaultRecord| fault.undo_failed.is_none();
    run.troubles.is_empty() && run.verdicts.iter().all(holds) && run.faults.iter().all(is_undone)
}

fn places(plan: &Plan, lab: &mut Lab) -> Result<Vec<Location>, String> {
    (1..=plan.nodes)
        .map(|id| {
            let mut place = lab.place(id)?;
            plan.mutant.iter().for_each(|name| plant_mutant(&mut place, name));
            Ok(place)
        })
        .collect()
}

fn client_plan(plan: &Plan, workloads: Vec<String>) -> workload::Plan {
    workload::Plan {
        workloads,
        clients: plan.clients,
        rate: plan.rate,
        seed: plan.seed,
        ops_max: OPERATIONS_MAX,
        timeout: REQUEST,
    }
}

impl LiveHistory {
    async fn set_up(plan: &Plan, isolation: &Isolation, dir: &Path) -> Result<Self, String> {
        let mut lab = Lab::new(isolation.clone(), dir)?;
        let places = places(plan, &mut lab)?;

        let mut workloads = plan.workloads.clone();
        workloads.retain(|name| !OWN_RECORD.contains(&name.as_str()));
        let has = |workload| plan.workloads.iter().any(|name| name == workload);
        let launch = plan.launch(has(JOBS).then(|| jobs::flags(isolation)))?;
        let mut cluster = Cluster::launch_at(&launch, PathBuf::from(dir), places);
        cluster.try_ready(START).await?;
        if plan.progress.is_some() && plan.knobs == Knobs::Mixed {
            // All nodes start on the release, and the few faults of such a history might never restart one.
            for id in 1..=1 + plan.seed % (plan.nodes - 1) {
                cluster.kill(id);
                cluster.restart(id);
                cluster.try_ready(START).await?;
            }
        }
        let first = cluster.leader().await;
        for name in &workloads {
            workload::setup(&cluster, name, first).await?;
        }
        workload::setup(&cluster, observer::BUCKET, first).await?;
        let jobs = if has(JOBS) {
            Some(Jobs::start(&cluster, first, isolation, plan.time).await?)
        } else {
            None
        };
        let watches = if has(WATCH) { Some(Watches::start(&cluster, first).await?) } else { None };
        let audited = start_audited(&cluster, first, plan).await?;
        let cache = if has(CACHE) {
            Some(CachedReads::start(&cluster, first, plan.seed).await?)
        } else {
            None
        };
        let queries =
            if has(LIVE) { Some(LiveQueries::start(&cluster, first, plan).await?) } else { None };
        let coordination = Coordination::start(&cluster, first, plan).await;
        let moves = match plan.knobs {
            Knobs::Moves => Some(
                Moves::start(&cluster, first, (launch.flags, plan.seed), isolation, dir).await?,
            ),
            _ => None,
        };
        let began = Instant::now();
        let clients = Clients::start(&client_plan(plan, workloads), nodes(&cluster), began);
        let rng = fastrand::Rng::with_seed(plan.seed ^ 0xfa17);
        let testbed = Testbed { cluster, lab, rng, last_id: plan.nodes, troubles: Vec::new() };
        Ok(LiveHistory {
            health: Health::start(nodes(&testbed.cluster), super::observer::BUCKET),
            testbed,
            clients,
            cache,
            coordination,
            audited,
            queries,
            jobs,
            watches,
            moves,
            began,
            faults: Vec::new(),
            periods: Vec::new(),
        })
    }

    fn available_kinds(&self, plan: &Plan) -> Vec<&'static Kind> {
        plan.kinds.iter().copied().filter(|kind| self.testbed.lab.has(kind.needs).is_ok()).collect()
    }

    /// Holds one fault after another, at the history's distance, until the time is over.
    async fn run_progress(&mut self, plan: &Plan, conditions: Conditions, dir: &Path) {
        let mut distance = None;
        if conditions.round_trip_ms > 0 {
            let round_trip = Duration::from_millis(conditions.round_trip_ms);
            let fault = nemesis::distance(self.testbed.cluster.ids(), round_trip);
            distance = Some(self.install("distance", fault).await);
        }
        let (kinds, mut rng) = (self.available_kinds(plan), fastrand::Rng::with_seed(plan.seed));
        while let Some(kind) = rng.choice(&kinds) {
            if let Err(why) = self.hold(kind, conditions, dir).await {
                self.testbed.troubles.push(format!("progress was not measured: {why}"));
                break;
            }
            if self.began.elapsed() >= plan.time {
                break;
            }
        }
        if let Some((record, mut fault)) = distance {
            self.undo(record, fault.as_mut()).await;
        }
        // With so few faults, a history that misses one would pass without having tested anything.
        for FaultRecord { kind, confirmed, .. } in &self.faults {
            if let Err(why) = confirmed {
                self.testbed.troubles.push(format!("{kind} did not take effect: {why}"));
            }
        }
    }

    /// Records one period under a fault, and one after it.
    async fn hold(
        &mut self,
        kind: &Kind,
        conditions: Conditions,
        dir: &Path,
    ) -> Result<(), String> {
        if self.periods.last().is_some_and(|period| !period.impaired.is_empty()) {
            restart_ended_nodes(&mut self.testbed);
            observer::await_caught_up(&self.testbed.cluster).await?;
        }
        let (nodes, began) = (nodes(&self.testbed.cluster), self.began);
        let observe = || Observer::start(&nodes, conditions.load, began, dir);
        let observer = observe().await;
        let Some(fault) = (kind.draw)(&mut self.testbed) else {
            return self.record(observer, HOLD, "without a fault".to_owned(), &[], &[]).await;
        };
        let (record, mut fault) = self.install(kind.name, fault).await;
        let impaired = fault.impaired();
        let silent = if super::progress::ends_watches(kind) { &[] } else { impaired.as_slice() };
        let held =
            self.record(observer, HOLD, format!("during `{fault}`"), &impaired, silent).await;
        self.undo(record, fault.as_mut()).await;
        held?;
        self.periods.last_mut().into_iter().for_each(|period| period.goodput = fault.goodput());
        // The returning nodes stay exempt, because they may need a snapshot first.
        self.record(observe().await, REJOIN, format!("after `{fault}`"), &impaired, &impaired).await
    }

    async fn record(
        &mut self,
        observer: Observer,
        duration: Duration,
        condition: String,
        impaired: &[u64],
        silent: &[u64],
    ) -> Result<(), String> {
        let start = micros(self.began.elapsed());
        tokio::time::sleep(duration).await;
        self.periods.push(Period {
            condition,
            time: start..start + micros(duration),
            impaired: impaired.to_vec(),
            silent: silent.to_vec(),
            seen: observer.finish().await?,
            goodput: None,
        });
        Ok(())
    }

    /// Runs the rounds of the schedule until the time is over.
    async fn run_schedule(&mut self, plan: &Plan) {
        let (mut kinds, mut lasting) = (self.available_kinds(plan), Vec::new());
        for kind in
            kinds.extract_if(.., |kind| nemesis::LASTING.iter().any(|own| own.name == kind.name))
        {
            if let Some(fault) = (kind.draw)(&mut self.testbed) {
                lasting.push(self.install(kind.name, fault).await);
            }
        }
        let mut schedule = Schedule::new(plan.seed, &kinds);
        // Faults shall meet clients at work.
        tokio::time::sleep(FIRST).await;
        while self.began.elapsed() < plan.time {
            match schedule.next() {
                Round::Quiet(time) => tokio::time::sleep(time).await,
                Round::Faults(kinds, time) => self.round(&kinds, time).await,
            }
        }
        for (record, mut fault) in lasting {
            self.undo(record, fault.as_mut()).await;
        }
    }

    /// One round: installs all its faults, undoes them all, and starts nodes that have ended.
    async fn round(&mut self, kinds: &[&'static Kind], hold: Duration) {
        let mut there: Vec<(usize, Box<dyn Fault>)> = Vec::new();
        let mut kinds = kinds.to_vec();
        // The first to be installed is the last to be undone.
        kinds.sort_by_key(|kind| !nemesis::needs_quorum(kind));
        for kind in &kinds {
            if let Some(fault) = (kind.draw)(&mut self.testbed) {
                there.push(self.install(kind.name, fault).await);
            }
        }
        tokio::time::sleep(hold).await;
        for (record, fault) in there.iter_mut().rev() {
            self.undo(*record, fault.as_mut()).await;
        }
        restart_ended_nodes(&mut self.testbed);
        if kinds.iter().any(|kind| nemesis::needs_quorum(kind)) {
            members::reconcile(&mut self.testbed).await;
        }
        self.set_nodes();
        if kinds.iter().any(|kind| kind.alone) {
            // The next fault may damage another node: this one must be healthy first.
            if let Err(why) = try_heal(&mut self.testbed.cluster).await {
                self.testbed.troubles.push(format!("not healed after a fault alone: {why}"));
            }
        }
    }

    fn set_nodes(&self) {
        self.clients.set_nodes(nodes(&self.testbed.cluster));
        self.health.nodes.send_replace(nodes(&self.testbed.cluster));
        self.cache.iter().for_each(|cache| cache.set_nodes(&self.testbed.cluster));
        self.coordination.set_nodes(&self.testbed.cluster);
        self.moves.iter().for_each(|moves| moves.set_nodes(&self.testbed.cluster));
        self.audited.iter().for_each(|own| own.set_nodes(&self.testbed.cluster));
        self.queries.iter().for_each(|queries| queries.set_nodes(&self.testbed.cluster));
        self.jobs.iter().for_each(|jobs| jobs.set_nodes(&self.testbed.cluster));
        self.watches.iter().for_each(|watches| watches.set_nodes(&self.testbed.cluster));
    }

    async fn install(&mut self, kind: &str, mut fault: Box<dyn Fault>) -> (usize, Box<dyn Fault>) {
        let began = micros(self.began.elapsed());
        // An incident includes the cluster's reaction and the repair.
        let limit = if nemesis::INCIDENTS.iter().any(|own| own.name == kind) {
            10 * INSTALL
        } else {
            INSTALL
        };
        let installed = tokio::time::timeout(limit, fault.install(&mut self.testbed)).await;
        let confirmed = installed.unwrap_or_else(|_| Err(format!("not there after {limit:?}")));
        self.faults.push(FaultRecord {
            kind: kind.to_owned(),
            what: fault.to_string(),
            began,
            ended: began,
            confirmed,
            undo_failed: None,
        });
        self.set_nodes();
        (self.faults.len() - 1, fault)
    }

    async fn undo(&mut self, record: usize, fault: &mut dyn Fault) {
        let undone = tokio::time::timeout(UNDO, fault.undo(&mut self.testbed)).await;
        let undone = undone.unwrap_or_else(|_| Err(format!("not gone after {UNDO:?}")));
        if let Some(record) = self.faults.get_mut(record) {
            record.ended = micros(self.began.elapsed());
            record.undo_failed = undone.err();
        }
    }
}

/// Every fault restarts what it stopped: a node that does not run now has ended by itself.
fn restart_ended_nodes(Testbed { cluster, troubles, .. }: &mut Testbed) {
    let running = cluster.running();
    for id in cluster.ids() {
        if !running.contains(&id) {
            troubles.push(format!("node {id} had ended by itself:\n{}", cluster.log_tail(id)));
            cluster.restart(id);
        }
    }
}

/// Heals, stops the clients, reads every node, and fills the record.
async fn finish(live: LiveHistory, run: &mut Run) {
    let LiveHistory {
        mut testbed,
        clients,
        health,
        cache,
        coordination,
        audited,
        queries,
        jobs,
        watches,
        moves,
        faults,
        ..
    } = live;
    restart_ended_nodes(&mut testbed);
    members::reconcile(&mut testbed).await;
    if let Err(why) = try_heal(&mut testbed.cluster).await {
        testbed.troubles.push(format!("the cluster did not heal: {why}"));
        drop_dead_nodes(&mut testbed);
    }
    if let Some(moves) = moves {
        run.verdicts.push(moves.finish(&testbed.cluster).await);
    }
    run.verdicts.extend(health.finish().await);
    run.operations = clients.stop().await;
    run.verdicts.extend(coordination.finish(&testbed.cluster).await);
    if let Some(cache) = cache {
        run.verdicts.push(cache.finish(&testbed.cluster).await);
    }
    if let Some(queries) = queries {
        run.verdicts.push(queries.finish(&testbed.cluster).await);
    }
    for workload in audited {
        run.verdicts.push(workload.finish(&testbed.cluster).await);
    }
    if let Some(watches) = watches {
        run.verdicts.push(watches.finish(&testbed.cluster).await);
    }
    if let Some(jobs) = jobs {
        run.verdicts.push(jobs.finish(&testbed.cluster).await);
    }
    run.faults = faults;
    run.troubles = workload::unexpected(&run.operations);
    // This also waits until nothing is applied any more: the dumps rely on that.
    if let Err(why) = workload::resolve(&mut run.operations, &testbed.cluster).await {
        testbed.troubles.push(format!("unknown outcomes were not looked up: {why}"));
    }
    match dumps(&testbed.cluster).await {
        Ok(dumps) => run.dumps = dumps,
        Err(why) => testbed.troubles.push(format!("the nodes were not read: {why}")),
    }
    testbed.troubles.extend(panics(&testbed.cluster));
    let Testbed { cluster, mut lab, mut troubles, .. } = testbed;
    run.troubles.append(&mut troubles);
    drop(cluster);
    if let Err(why) = lab.down() {
        run.troubles.push(format!("the lab was not taken down: {why}"));
    }
}

/// Waits until all nodes are ready, or until one has ended: it would never be ready.
async fn try_heal(cluster: &mut Cluster) -> Result<(), String> {
    let deadline = Instant::now() + HEAL;
    loop {
        match cluster.try_ready(STEP).await {
            Ok(()) => return Ok(()),
            Err(why) if Instant::now() >= deadline => return Err(why),
            Err(why) if cluster.running().len() < cluster.ids().len() => return Err(why),
            Err(_) => {}
        }
    }
}

/// Removes nodes that ended although they were started again: so the others can still be read.
fn drop_dead_nodes(Testbed { cluster, troubles, .. }: &mut Testbed) {
    let running = cluster.running();
    for id in cluster.ids().into_iter().filter(|id| !running.contains(id)) {
        troubles.push(format!("node {id} does not start:\n{}", cluster.log_tail(id)));
        troubles.extend(panics_of(cluster, id));
        cluster.destroy(id);
    }
}

/// Reads all rows of every node from the node itself, all at one applied index.
async fn dumps(cluster: &Cluster) -> Result<Vec<Dump>, String> {
    wait::try_until(READ, async || {
        let mut dumps: Vec<Dump> = Vec::new();
        for id in cluster.ids() {
            dumps.push(workload::dump(cluster, id).await?);
        }
        let first = dumps.first().map(|dump| dump.applied_index);
        let met = dumps.iter().all(|dump| Some(dump.applied_index) == first);
        wait::holds(met, || "the nodes do not stand at one applied index".to_owned())?;
        Ok(dumps)
    })
    .await
}

/// The panics and fatal signals in the logs of the nodes. The end of a fault restarts a node whatever made it exit.
fn panics(cluster: &Cluster) -> Vec<String> {
    cluster.ids().into_iter().flat_map(|id| panics_of(cluster, id)).collect()
}

fn panics_of(cluster: &Cluster, id: u64) -> Vec<String> {
    let log = std::fs::read(cluster.log(id)).unwrap_or_default();
    let log = String::from_utf8_lossy(&log);
    let lines =
        log.lines().filter(|line| line.contains("panicked at") || line.contains("fatal signal"));
    lines.take(3).map(|line| format!("node {id} panicked: {line}")).collect()
}

pub(super) fn nodes(cluster: &Cluster) -> Vec<(u64, String)> {
    cluster.ids().into_iter().map(|id| (id, cluster.url(id).to_owned())).collect()
}
