//! Single faults, and their random mixtures. Times are in milliseconds.

use super::cluster::Cluster;
use super::network::Block;
use super::operator::Change;
use crate::peer::NodeId;

const FAULTS: usize = 12;

impl Cluster {
    pub(super) fn block(&mut self, from: &[NodeId], to: &[NodeId], block: Block) {
        self.trace(format_args!("fault: messages from {from:?} to {to:?} are blocked: {block:?}"));
        self.network
            .0
            .lock()
            .blocks
            .extend(from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to, block))));
    }

    /// Each seed has its own subset of the kinds of faults, since some hide the effects of others.
    pub(super) fn random_faults(&mut self) {
        let kinds = Vec::from_iter((0..self.random.usize(2..8)).map(|_| self.random.u8(..13)));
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
            3 => self.isolate(&some),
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
            7 => self.pause(victim, random.u64(..3000)),
            8 => self.slow_syncs(&some, [50, 300, 2000][random.usize(..3)]),
            9 if any != leader && random.bool() => {
                self.trace(format_args!("fault: node {leader} resigns in favour of node {any}"));
                self.spawn(leader, async move |group| group.resign(any).await);
            }
            9 => _ = self.begin_change(leader, Change::HandOver(any)),
            10 => self.break_disk(victim),
            _ => _ = self.change_members(leader, victim),
        }
    }

    pub(super) fn slow_syncs(&mut self, ids: &[NodeId], time: u64) {
        self.trace(format_args!("fault: the syncs of {ids:?} take up to {time} ms"));
        ids.iter().for_each(|id| self.machine(*id).sync_max = time);
    }

    /// Makes one of the next operations of a node's log fail.
    pub(super) fn break_disk(&mut self, id: NodeId) {
        self.trace(format_args!("fault: the disk of node {id} returns an error"));
        let steps = self.random.usize(..8);
        self.machine(id).disk.stop_after(Some(steps));
    }

    pub(super) fn pause(&mut self, id: NodeId, time: u64) {
        self.trace(format_args!("fault: node {id} pauses for {time} ms"));
        self.machine(id).paused_until = self.now + time;
    }

    /// Cuts these nodes off from all others.
    pub(super) fn isolate(&mut self, some: &[NodeId]) {
        let rest: Vec<_> = self.ids().into_iter().filter(|id| !some.contains(id)).collect();
        self.block(some, &rest, Block::All);
        self.block(&rest, some, Block::All);
    }

    /// Takes the next step towards all machines voting, or else removes the victim. An impatient operator sometimes asks twice.
    fn change_members(&mut self, leader: NodeId, victim: NodeId) -> Option<()> {
        let group = self.group(leader)?;
        let missing =
            self.ids().into_iter().find(|id| !group.member(*id).is_ok_and(|own| own.voter));
        let change = match missing {
            _ if super::observer::membership(group).1.len() > 1 => Change::Finish,
            Some(id) if group.has_member(id) => Change::Promote(id),
            Some(id) => Change::Add(id),
            None => Change::Remove(victim),
        };
        self.begin_change(leader, change);
        if self.random.bool() {
            let pause = self.random.u64(..200);
            self.run(pause);
            self.begin_change(leader, change);
        }
        Some(())
    }
}
