//! Scenarios with one planned incident each. Times are in milliseconds.

use std::sync::Arc;
use std::time::Duration;

use kvdb_rows::error::Error;

use super::cluster::Cluster;
use super::network::Block;
use super::observer::{entries, membership};
use super::operator::{Change, applied_roles};
use super::rare::Rare;
use super::scenarios::RECOVERY;
use crate::peer::{NodeId, Peer};
use crate::raft::applied::read_applied;
use crate::raft::wire::Entry;

impl Cluster {
    /// Returns the leader, the largest minority of its followers, and the other followers.
    fn split(&mut self) -> (NodeId, Vec<NodeId>, Vec<NodeId>) {
        let (leader, mut minority) = (self.wait_for_commit(), self.ids());
        minority.retain(|id| *id != leader);
        self.random.shuffle(&mut minority);
        let rest = minority.split_off(minority.len() / 2);
        (leader, minority, rest)
    }

    /// A read takes one round trip however many others are waiting, also again after an outage.
    pub(super) fn distant_reads(&mut self) {
        let (_, minority, _) = self.split();
        minority.iter().for_each(|id| self.crash(*id, true));
        (self.load, self.network.0.lock().delay_min) = (0.1, 50);
        for outage in [false, true] {
            if outage {
                self.network.0.lock().loss = 1.0;
                self.run(200);
                self.network.0.lock().loss = 0.0;
                self.run(8000);
            }
            self.run(500);
            self.clients.outcomes.lock().read_times.clear();
            self.run(1500);
            let slowest = self.clients.outcomes.lock().read_times.iter().max().copied();
            assert!(
                slowest.is_some_and(|time| time < Duration::from_millis(150)),
                "a read took {slowest:?}"
            );
        }
    }

    /// A new leader confirms no read until it knows what is committed, which takes long on slow disks.
    pub(super) fn reads_at_new_leaders(&mut self) {
        let all = self.ids();
        for _ in 0..3 {
            let leader = self.wait_for_commit();
            self.load = 0.5;
            self.run(200);
            // The followers then have entries of which they never hear that they are committed.
            self.slow_syncs(&all, 200);
            self.commits_within(RECOVERY);
            self.crash(leader, false);
            self.wait_for_commit();
            self.heal();
        }
    }

    /// A leader confirms no read with half of the voters, however many learners it reaches.
    pub(super) fn half_of_the_voters(&mut self) {
        let (leader, minority, rest) = self.split();
        let learner = rest[0];
        self.expect(Change::Remove(learner), "");
        self.expect(Change::Add(learner), "");
        self.load = 0.2;
        self.run(300);
        self.isolate(&[&[leader, learner], &rest[1..]].concat());
        self.run(20);
        self.clients.outcomes.lock().read_times.clear();
        self.run(1000);
        assert!(self.clients.outcomes.lock().read_times.is_empty(), "{minority:?} are cut off");
    }

    /// Whatever happens to a minority of followers, the others commit and keep their leader.
    pub(super) fn faulty_minority(&mut self) {
        let ((leader, minority, _), all, first) = (self.split(), self.ids(), self.leader());
        for _ in 0..8 {
            let (victim, time) =
                (*self.random.choice(&minority).unwrap(), self.random.u64(100..2000));
            match self.random.u8(..8) {
                0 => self.crash(victim, time % 2 == 0),
                1 => self.isolate(&minority),
                2 => self.block(&all, &[victim], Block::All),
                3 => self.block(&[leader], &minority, Block::All),
                // The minority then believes that the leader's process has ended.
                4 => {
                    self.block(&minority, &[leader], Block::Refused);
                    self.block(&[leader], &minority, Block::All);
                }
                5 => self.pause(victim, time),
                6 => self.slow_syncs(&[victim], time),
                _ => self.break_disk(victim),
            }
            self.run(time);
            assert!(self.commits_within(2000), "a connected majority commits nothing");
            if self.has_failed(victim) {
                self.run(10);
                assert!(
                    self.group(victim).unwrap().failure().is_some(),
                    "node {victim} runs without a log"
                );
            }
            if self.random.bool() {
                self.heal();
                self.run(500);
            }
            assert_eq!(self.leader(), first, "a minority has deposed the leader");
        }
    }

    /// The others commit while the leader is still away.
    pub(super) fn lost_leader(&mut self) {
        for _ in 0..3 {
            let (leader, mut minority, _) = self.split();
            minority[0] = leader;
            match self.random.u8(..5) {
                0 => minority.iter().for_each(|id| self.crash(*id, true)),
                1 => minority.iter().for_each(|id| self.pause(*id, 2 * RECOVERY)),
                2 => self.isolate(&minority),
                // The followers still hear this leader, so it must let them elect another.
                3 => self.block(&self.ids(), &[leader], Block::All),
                _ => {
                    self.break_disk(leader);
                    assert!(self.run_until(RECOVERY, |own| own.has_failed(leader)));
                    self.crash(leader, false);
                }
            }
            self.run(50);
            assert_ne!(self.wait_for_commit(), leader);
            self.run(300);
            self.heal();
            self.run(1000);
        }
    }

    /// A handover and an election succeed although their syncs together take longer than the election timeout.
    pub(super) fn slow_elections(&mut self) {
        let ((_, minority, _), all) = (self.split(), self.ids());
        let successor = minority[0];
        self.slow_syncs(&all, 600);
        self.expect(Change::HandOver(successor), "");
        assert_eq!(self.wait_for_commit(), successor);
        self.slow_syncs(&all, 1000);
        self.crash(successor, true);
        assert!(self.commits_within(2 * RECOVERY), "the elections interrupt each other");
    }

    /// A change that would end the writes is refused, even if the voter that it needs has only just died. Its remedy succeeds.
    pub(super) fn guarded_changes(&mut self) {
        let (leader, minority, rest) = self.split();
        let (dead, healthy) = (minority[0], rest[0]);
        for change in [Change::Remove(dead), Change::HandOver(dead), Change::HandOver(healthy)] {
            let result = self.change_at(healthy, change);
            assert_eq!(result, Err(Error::NotLeader { leader: Some(leader) }), "{change:?}");
        }
        minority.iter().for_each(|id| self.crash(*id, true));
        let steps = [
            (Change::Remove(healthy), "nothing could be written afterwards"),
            (Change::HandOver(dead), "does not answer"),
            (Change::HandOver(leader), ""),
            (Change::Remove(dead), ""),
            (Change::Add(dead), ""),
            (Change::Promote(dead), "does not answer"),
            (Change::HandOver(dead), "is a learner"),
            (Change::Remove(dead), ""),
            (Change::Add(dead), ""),
        ];
        steps.into_iter().for_each(|(change, refusal)| self.expect(change, refusal));
        self.heal();
        self.run(3000);
        self.promote_twice(dead);
        self.move_twice(dead);
        let before = membership(self.group(leader).unwrap());
        [Change::Finish, Change::Promote(dead)]
            .into_iter()
            .for_each(|change| self.expect(change, ""));
        assert_eq!(membership(self.group(leader).unwrap()), before, "there was nothing to change");
        self.expect(Change::HandOver(dead), "");
        assert_eq!(self.wait_for_commit(), dead);
        let others: Vec<_> = self.ids().into_iter().filter(|id| *id != dead).collect();
        self.isolate(&[dead]);
        let refused = self.change_at(dead, Change::Remove(healthy)).unwrap_err();
        assert!(
            matches!(refused, Error::NotLeader { .. }) || refused.to_string().contains("no quorum"),
            "{refused}"
        );
        self.heal();
        self.run(2000);
        self.expect(Change::HandOver(dead), "");
        others.iter().for_each(|id| self.expect(Change::Remove(*id), ""));
        self.expect(Change::Remove(dead), "the only voter");
    }

    /// Makes a change, which must succeed or be refused with these words.
    fn expect(&mut self, change: Change, refusal: &str) {
        match self.change(change) {
            Ok(()) => assert_eq!(refusal, "", "{change:?} has succeeded"),
            Err(error) => assert!(
                !refusal.is_empty() && error.to_string().contains(refusal),
                "{change:?}: {error}"
            ),
        }
    }

    /// Retries a promotion while the first one is in the leader's log, and not committed yet.
    fn promote_twice(&mut self, id: NodeId) {
        let leader = self.wait_for_commit();
        self.network.0.lock().delay_min = 30;
        let first = self.begin_change(leader, Change::Promote(id));
        assert!(
            self.run_until(RECOVERY, |own| own.group(leader).unwrap().member(id).unwrap().voter)
        );
        assert_eq!(self.change_at(leader, Change::Promote(id)), Ok(()));
        self.run(100);
        assert_eq!(first.get(), Some(&Ok(())));
        self.heal();
    }

    /// The same for a new address.
    fn move_twice(&mut self, id: NodeId) {
        let (leader, peer) =
            (self.wait_for_commit(), Peer { url: "moved".to_owned(), ..self.peer(id) });
        self.network.0.lock().delay_min = 30;
        for _ in 0..2 {
            let (peer, state) = (peer.clone(), Arc::clone(self.state(leader)));
            self.spawn(leader, async move |group| {
                group.set_addresses(id, peer.clone()).await.unwrap();
                let (_, applied) = read_applied(&*state.view()).unwrap();
                assert!(
                    applied.nodes().any(|(_, own)| **own == peer),
                    "the address is not committed"
                );
            });
            self.run(20);
        }
        self.run(500);
        assert_eq!(self.group(leader).unwrap().recorded_member(id).unwrap().peer, peer);
        self.heal();
    }

    /// A voter returns with an empty or an old disk, and a new node then takes its place. The leader may die half-way.
    pub(super) fn replaced_voter(&mut self, is_empty: bool) {
        let (_, minority, _) = self.split();
        let (gone, new) = (minority[0], 6);
        let copy = (!is_empty).then(|| self.machine(gone).disk.copy());
        self.run(500);
        self.crash(gone, true);
        self.replace_disk(gone, copy);
        self.start(gone);
        self.run(1500);
        self.wait_for_commit();
        assert_eq!(
            self.group(gone).unwrap().log.is_empty(),
            Ok(is_empty),
            "an empty disk counts as the old member"
        );
        self.crash(gone, false);
        let machine = self.machines.remove(&gone).unwrap();
        self.retired.insert(gone, machine);
        self.network.0.lock().successors.insert(gone, new);
        self.start(new);
        self.expect(Change::Add(new), "");
        self.run(500);
        self.network.0.lock().delay_max = 20;
        if self.random.u8(..4) > 0 {
            let leader = self.wait_for_commit();
            self.begin_change(leader, Change::Succeed(new, gone));
            assert!(
                self.run_until(RECOVERY, |own| membership(own.group(leader).unwrap()).1.len() > 1)
            );
            let time = self.random.u64(..40);
            self.run(time);
            self.crash(leader, true);
            self.start(leader);
            self.expect(Change::Finish, "");
            let leader = self.wait_for_commit();
            assert_eq!(
                membership(self.group(leader).unwrap()).1.len(),
                1,
                "the change is not finished"
            );
        }
        self.expect(Change::Succeed(new, gone), "");
        let leader = self.wait_for_commit();
        assert_eq!(
            applied_roles(self.state(leader)),
            self.ids().into_iter().map(|id| (id, true)).collect()
        );
        assert_eq!([gone, new].map(|id| self.group(leader).unwrap().has_member(id)), [false, true]);
        Rare::VoterReplaced.note();
    }

    /// Voters forget the writes that only they and the leader had, and elect another leader.
    pub(super) fn forgetful_voters(&mut self) {
        let (leader, minority, rest) = self.split();
        self.isolate(&minority);
        let lost = self.roll_back(&rest, |own| {
            own.run(1000);
            own.wait_for_commit();
            own.heal();
            own.isolate(&[leader]);
        });
        self.wait_for_commit();
        self.expect_quarantine(&[leader], &lost);
    }

    /// The only voter returns with an old disk, and wins terms again that it has led already.
    pub(super) fn rolled_back_leader(&mut self) {
        let (leader, minority, rest) = self.split();
        let learners = [minority, rest].concat();
        for id in &learners {
            self.expect(Change::Remove(*id), "");
            self.expect(Change::Add(*id), "");
        }
        let lost = self.roll_back(&[leader], |own| {
            for _ in 0..own.random.u8(..4) {
                own.crash(leader, false);
                own.start(leader);
                own.wait_for_commit();
            }
            own.run(2000);
            own.wait_for_commit();
            own.run(500);
        });
        // Without writes, the leader's log stays shorter than the learners'.
        self.load = if self.random.bool() { 0.0 } else { 0.5 };
        self.expect_quarantine(&learners, &lost);
    }

    /// Copies the disks of some nodes, lets something happen, and then restarts those nodes from the copies. Returns the log that
    /// the leader had until then.
    fn roll_back(&mut self, ids: &[NodeId], meanwhile: impl FnOnce(&mut Self)) -> Vec<Entry> {
        let copies: Vec<_> = ids.iter().map(|id| (*id, self.machine(*id).disk.copy())).collect();
        meanwhile(self);
        let lost = entries(self.group(self.leader().unwrap().1).unwrap(), 1, u64::MAX);
        self.has_lost_history = true;
        self.clients.outcomes = Default::default();
        for (id, copy) in copies {
            self.crash(id, true);
            self.replace_disk(id, Some(copy));
        }
        ids.iter().for_each(|id| self.start(*id));
        lost
    }

    /// These nodes have applied entries that the leader lacks. Each must notice that, and no other node may raise the alarm.
    fn expect_quarantine(&mut self, ahead: &[NodeId], lost: &[Entry]) {
        self.heal();
        let has_noticed = |own: &Self, id: &NodeId| {
            own.group(*id).is_some_and(|group| group.divergence().borrow().is_some())
        };
        let all_have_noticed =
            self.run_until(RECOVERY, |own| ahead.iter().all(|id| has_noticed(own, id)));
        assert!(all_have_noticed, "a node follows a leader with another history");
        Rare::Quarantine.note();
        self.run(1000);
        let leader = self.group(self.leader().unwrap().1).unwrap();
        for id in ahead {
            let group = self.group(*id).unwrap();
            let applied = entries(group, 1, *group.applied_index().borrow());
            assert!(!entries(leader, 1, u64::MAX).starts_with(&applied), "nothing was lost");
            assert!(lost.starts_with(&applied), "node {id} has mixed two histories");
        }
        assert!(self.ids().iter().all(|id| ahead.contains(id) == has_noticed(self, id)));
    }
}
