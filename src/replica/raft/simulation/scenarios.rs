//! The scenario that a seed runs, and the recovery before and after it. Times are in milliseconds.

use fastrand::Rng;

use super::cluster::Cluster;
use super::network::Block;
use super::observer::membership;
use crate::peer::NodeId;

/// A healed cluster must commit, and all members must catch up, within this time. A request for a vote may hang for 10 s.
pub(super) const RECOVERY: u64 = 15_000;
/// With this election timeout, only an early election finds a leader within half of it.
const LONG_ELECTION: u64 = 10_000;

/// The scenarios that random faults would hardly ever produce, or in which more must hold than under those.
const INCIDENTS: [fn(&mut Cluster); 11] = [
    Cluster::distant_reads,
    Cluster::reads_at_new_leaders,
    Cluster::half_of_the_voters,
    Cluster::faulty_minority,
    Cluster::lost_leader,
    Cluster::slow_elections,
    Cluster::guarded_changes,
    |cluster| cluster.replaced_voter(true),
    |cluster| cluster.replaced_voter(false),
    Cluster::forgetful_voters,
    Cluster::rolled_back_leader,
];

/// The first incidents are about the reads of a distant cluster.
const DISTANT_INCIDENTS: usize = 3;

/// A quarter of the seeds tests early elections, a quarter has an incident, and the others have random faults.
pub(super) fn run(seed: u64) {
    let (mut random, case) = (Rng::with_seed(seed), seed / 4);
    let tests_elections = seed.is_multiple_of(4);
    let incident = (seed % 4 == 1).then_some(case as usize % INCIDENTS.len());
    let (size, is_distant) = (
        if random.u8(..3) == 0 { 5 } else { 3 },
        random.bool() || incident.is_some_and(|number| number < DISTANT_INCIDENTS),
    );
    let election_ms = if tests_elections { LONG_ELECTION } else { 800 };
    let mut cluster = Cluster { random, is_distant, election_ms, ..Cluster::default() };
    (1..=size).for_each(|id| cluster.start(id));
    cluster.run(10);
    let voters = (1..=size).map(|id| (id, cluster.peer(id))).collect();
    cluster.spawn(1, async move |group| group.found_cluster(voters).await.unwrap());
    cluster.recover();
    match incident {
        Some(number) => INCIDENTS[number](&mut cluster),
        None if tests_elections => cluster.early_election(case),
        None => cluster.random_faults(),
    }
    if !cluster.has_lost_history {
        cluster.recover();
    }
    if incident.is_none() && !tests_elections {
        cluster.elect_after_faults();
    }
}

impl Cluster {
    pub(super) fn heal(&mut self) {
        self.trace(format_args!("all faults end"));
        let mut net = self.network.0.lock();
        (net.blocks, net.loss, net.delay_min, net.delay_max) = Default::default();
        drop(net);
        self.machines.values_mut().for_each(|own| (own.sync_max, own.paused_until) = (0, 0));
        self.ids().into_iter().for_each(|id| self.start(id));
    }

    /// Returns true if a new write is acknowledged within a time.
    pub(super) fn commits_within(&mut self, time: u64) -> bool {
        let before = self.clients.writes;
        self.load = self.load.max(0.05);
        self.run_until(time, |own| {
            own.clients.has_committed_after(before) && own.leader().is_some()
        })
    }

    /// Waits until a new write is acknowledged, and returns the leader.
    pub(super) fn wait_for_commit(&mut self) -> NodeId {
        assert!(self.commits_within(RECOVERY), "a connected majority commits nothing");
        self.leader().unwrap().1
    }

    fn recover(&mut self) {
        self.heal();
        self.wait_for_commit();
        let reads = |own: &Self| own.clients.outcomes.lock().read_times.len();
        let before = reads(self);
        assert!(
            self.run_until(RECOVERY, |own| reads(own) > before),
            "the healed cluster confirms no read"
        );
        self.load = 0.0;
        let members = |own: &Self| Some(own.group(own.leader()?.1)?.members());
        let is_complete = |own: &Self| {
            members(own).is_some_and(|all| {
                all.iter().all(|member| own.clients.has_all_writes(own.state(member.id)))
            })
        };
        assert!(self.run_until(RECOVERY, is_complete), "a member lacks an acknowledged write");
        for id in self.ids() {
            self.clients.check_rejected(self.state(id));
            self.observer.check_term_changes(self.state(id));
        }
        self.trace(format_args!("all members have all writes"));
    }

    /// No fault leaves a voter unable to win an election. It must win here, because only a bare majority has the last write.
    fn elect_after_faults(&mut self) -> Option<()> {
        // A change of the members may still be waiting for its turn or for its checks.
        self.run(4000);
        let leader = self.wait_for_commit();
        let (_, sets) = membership(self.group(leader)?);
        let [voters] = &sets[..] else { return None };
        let mut others = Vec::from_iter(voters.iter().copied().filter(|id| *id != leader));
        // Two voters have no majority without their leader. A learner can lead if it was removed and added again at once.
        if others.len() < 2 || !voters.contains(&leader) {
            return None;
        }
        self.random.shuffle(&mut others);
        self.isolate(&others[voters.len() / 2..]);
        self.run(100);
        self.wait_for_commit();
        self.crash(leader, true);
        self.network.0.lock().blocks.clear();
        // A leader that has resigned leaves the elections to the others for some seconds.
        assert!(self.commits_within(2 * RECOVERY), "a voter cannot win an election");
        Some(())
    }

    /// A leader whose process has ended must be replaced early, and one that only pauses must not.
    fn early_election(&mut self, case: u64) {
        let (all, time, sync) = (self.ids(), self.random.u64(200..1500), self.random.u64(..100));
        self.run(time);
        let first @ (_, leader) = self.leader().unwrap();
        self.slow_syncs(&all, sync);
        let mut limit = LONG_ELECTION / 2;
        match case % 5 {
            0 => self.crash(leader, false),
            1 => {
                // The ends of the streams do not arrive within the limit.
                self.block(&[leader], &all, Block::Streams);
                self.run(300);
                self.crash(leader, false);
                limit = 2500;
            }
            2 => {
                self.crash(leader, false);
                self.run(100);
                self.trace(format_args!("fault: all voters become candidates at once"));
                all.iter().for_each(|id| {
                    self.spawn(*id, async |group| group.raft.trigger().elect(false).await)
                });
            }
            3 => {
                all.iter().for_each(|id| self.crash(*id, true));
                all.iter().for_each(|id| self.start(*id));
            }
            _ => {
                self.trace(format_args!("fault: node {leader} pauses, and its streams break"));
                self.network.0.lock().loss = 1.0;
                self.run(300);
                (
                    self.network.0.lock().loss,
                    self.machines.get_mut(&leader).unwrap().paused_until,
                ) = (0.0, u64::MAX);
                return assert!(
                    !self.run_until(limit, |own| own.leader() != Some(first)),
                    "a paused leader was replaced"
                );
            }
        }
        assert!(
            self.run_until(limit, |own| own.leader() > Some(first)),
            "no early election within {limit} ms"
        );
    }
}
