//! The faults that a seed injects. Times are in milliseconds.

use std::time::Duration;

use fastrand::Rng;

use super::cluster::{Cluster, peer};
use super::network::Block;
use crate::peer::NodeId;

const FAULTS: usize = 12;
/// A healed cluster must commit, and all members must catch up, within this time. A request for a vote may hang for 10 s.
const RECOVERY: u64 = 15_000;
/// With this election timeout, only an early election finds a leader within half of it.
const LONG_ELECTION: u64 = 10_000;

pub(super) fn run(seed: u64) {
    let (mut random, tests_elections) = (Rng::with_seed(seed), seed.is_multiple_of(4));
    let (size, is_distant) = (if random.u8(..3) == 0 { 5 } else { 3 }, random.bool());
    let election_ms = if tests_elections { LONG_ELECTION } else { 800 };
    let mut cluster = Cluster { random, is_distant, election_ms, ..Cluster::default() };
    (1..=size).for_each(|id| cluster.start(id));
    cluster.run(10);
    cluster.spawn(1, async move |group| {
        group.found_cluster((1..=size).map(|id| (id, peer(id))).collect()).await.unwrap()
    });
    cluster.recover();
    if tests_elections {
        cluster.early_election(seed / 4)
    } else {
        cluster.random_faults()
    }
    cluster.recover();
}

impl Cluster {
    fn heal(&mut self) {
        self.trace(format_args!("all faults end"));
        let mut net = self.network.0.lock();
        (net.blocks, net.loss, net.delay_max) = Default::default();
        drop(net);
        self.machines.values_mut().for_each(|own| (own.sync_max, own.paused_until) = (0, 0));
        self.ids().into_iter().for_each(|id| self.start(id));
    }

    fn recover(&mut self) {
        self.heal();
        let before = self.observer.writes;
        self.load = 0.05;
        let commits =
            |own: &Self| own.observer.acknowledged.lock().values().next_back() > Some(&before);
        assert!(self.run_until(RECOVERY, commits), "the healed cluster commits nothing");
        self.load = 0.0;
        let is_complete = |own: &Self| {
            own.leader().is_some_and(|(_, id)| {
                own.group(id).unwrap().members().iter().all(|member| own.has_all_writes(member.id))
            })
        };
        assert!(self.run_until(RECOVERY, is_complete), "a member lacks an acknowledged write");
        self.trace(format_args!("all members have all writes"));
    }

    fn block(&mut self, from: &[NodeId], to: &[NodeId], block: Block) {
        self.trace(format_args!("fault: messages from {from:?} to {to:?} are blocked: {block:?}"));
        self.network
            .0
            .lock()
            .blocks
            .extend(from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to, block))));
    }

    /// Each seed has its own subset of the kinds of faults, since some hide the effects of others.
    fn random_faults(&mut self) {
        let kinds = Vec::from_iter((0..self.random.usize(2..8)).map(|_| self.random.u8(..11)));
        self.load = [0.02, 0.05, 0.1][self.random.usize(..3)];
        for _ in 0..FAULTS {
            let time = [30, 300, 1500][self.random.usize(..3)];
            let time = self.random.u64(time / 2..time);
            self.run(time);
            match self.random.u8(..3) {
                0 => {
                    self.heal();
                    self.run(500);
                }
                1 => self.ids().into_iter().for_each(|id| self.start(id)),
                _ => {}
            }
            let kind = *self.random.choice(&kinds).unwrap();
            self.inject(kind);
        }
    }

    fn inject(&mut self, kind: u8) {
        let (all, mut random) = (self.ids(), self.random.fork());
        let any = *random.choice(&all).unwrap();
        let leader = self.leader().map_or(any, |(_, id)| id);
        let victim = if random.bool() { leader } else { any };
        let (some, rest): (Vec<_>, Vec<_>) =
            all.iter().partition(|id| **id == victim || random.u8(..4) == 0);
        match kind {
            0 => self.crash(victim, random.bool()),
            // Random crashes rarely meet a pending sync, and hardly ever a pending vote.
            1 | 2 => {
                if kind == 2 {
                    self.crash(leader, false);
                }
                self.run_until(1000, |own| {
                    own.syncing(kind == 2).len() > usize::from(any % 2 == 0)
                });
                let victims = if random.u8(..4) == 0 { all } else { self.syncing(kind == 2) };
                victims.iter().for_each(|id| self.crash(*id, true));
                victims.iter().for_each(|id| self.start(*id));
            }
            3 => [(&some, &rest), (&rest, &some)]
                .into_iter()
                .for_each(|(from, to)| self.block(from, to, Block::All)),
            4 if random.bool() => self.block(&some, &rest, Block::All),
            4 => self.block(&[any], &some, Block::All),
            // The others may then elect a successor of which the leader does not hear.
            5 => {
                self.block(&all, &[leader], Block::Refused);
                random.bool().then(|| self.block(&all, &[leader], Block::Streams));
                (random.u8(..4) > 0).then(|| self.block(&[leader], &all, Block::Streams));
            }
            6 => {
                let (loss, delay) = ([0.0, 0.01, 0.1][random.usize(..3)], random.u64(..200));
                self.trace(format_args!(
                    "fault: messages take up to {delay} ms, and {loss} of them are lost"
                ));
                let mut net = self.network.0.lock();
                (net.loss, net.delay_max) = (loss, delay);
            }
            7 => {
                let time = random.u64(..3000);
                self.trace(format_args!("fault: node {victim} pauses for {time} ms"));
                self.machine(victim).paused_until = self.now + time;
            }
            8 => self.slow_syncs(&some, [50, 300, 2000][random.usize(..3)]),
            9 => {
                let resigns = any != leader && random.bool();
                self.trace(format_args!(
                    "fault: node {leader} {} to node {any}",
                    if resigns { "resigns" } else { "hands over" }
                ));
                self.spawn(leader, async move |group| {
                    if resigns { group.resign(any).await } else { group.transfer_leader(any).await }
                });
            }
            _ => {
                self.trace(format_args!(
                    "fault: node {leader} removes node {victim}, or adds the missing voter"
                ));
                self.spawn(leader, async move |group| {
                    group.finish_change().await;
                    let missing =
                        all.into_iter().find(|id| !group.member(*id).is_ok_and(|own| own.voter));
                    let Some(id) = missing else { return group.remove(victim).await };
                    group.add_learner(id, peer(id)).await?;
                    group.promote(id, Duration::from_secs(2)).await
                });
            }
        }
    }

    fn slow_syncs(&mut self, ids: &[NodeId], time: u64) {
        self.trace(format_args!("fault: the syncs of {ids:?} take up to {time} ms"));
        ids.iter().for_each(|id| self.machine(*id).sync_max = time);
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
