//! The guarantees in the reference of work queues, over random histories.
//!
//! This test sees only what a program sees: responses, counts and dead letters. It knows no rule about attempts, pauses or
//! batches, so a change of those rules must pass without a change here.

use std::collections::BTreeMap;

use kvdb_rows::mutant::{Mutant, PLANTED};
use serde_json::Value;

use super::{leader, strict_leader};
use crate::eval::tests::Leader;
use crate::features::coordination::Action::{
    Ack, Cancel, Defer, Extend, Nack, Push, Redrive, Take,
};

const SEEDS: u64 = 24;
const STEPS: usize = 120;
const DAY_MS: u64 = 86_400_000;

/// A guarantee holds, or this is the reason why it does not.
type Checked = std::result::Result<(), String>;

fn require(holds: bool, guarantee: &str) -> Checked {
    if holds { Ok(()) } else { Err(guarantee.to_owned()) }
}

/// A job that waits or runs.
#[derive(Default)]
struct Live {
    /// Its ID. After a redrive, only its next delivery tells it.
    id: Option<String>,
    not_before: u64,
    /// The end of its lease, which only `receipt` can change.
    leased_until: u64,
    receipt: Option<String>,
}

struct Dead {
    id: String,
    /// True if a push has made it a dead letter while it could still have been delivered.
    is_replaced: bool,
}

/// A queue, and all that its users know of it. Each job has its own payload, by which it is listed here.
struct History {
    leader: Leader,
    random: fastrand::Rng,
    live: BTreeMap<String, Live>,
    dead: BTreeMap<String, Dead>,
    /// All deliveries, including those that are outdated.
    deliveries: Vec<Value>,
    pushes: u64,
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

impl History {
    fn holder_of(&self, id: &str) -> Option<String> {
        let holder = self.live.iter().find(|(_, job)| job.id.as_deref() == Some(id));
        holder.map(|(payload, _)| payload.clone())
    }

    /// Returns true if a redriven job may have any ID.
    fn has_unknown_id(&self) -> bool {
        self.live.values().any(|job| job.id.is_none())
    }

    fn push(&mut self) -> Checked {
        self.pushes += 1;
        let id = self.random.choice([None, Some("a"), Some("a"), Some("b")]).unwrap();
        let id = id.filter(|_| !self.has_unknown_id());
        let holder = id.and_then(|id| self.holder_of(id));
        let repeated = holder.clone().filter(|_| self.random.u8(..3) == 0);
        let payload = repeated.clone().unwrap_or_else(|| format!("job{}", self.pushes));
        let delay = self.random.choice([0, 0, 0, 5]).unwrap();
        let query = format!(
            "payload={payload}&delay={delay}&attempts={}&backoff={}{}",
            self.random.u8(1..4),
            self.random.choice([0, 0, 0, 2]).unwrap(),
            id.map_or(String::new(), |id| format!("&id={id}")),
        );
        let response = self.leader.coordinate(Push, &query);
        if response["duplicate"] == true {
            return require(holder.is_some(), "only a job with its ID makes a push a duplicate");
        }
        if let Some(holder) = holder {
            let job = &self.live[&holder];
            require(job.leased_until <= self.leader.now, "a push replaces no running job")?;
            // A job whose lease has ended may have failed for good, and is then an ordinary dead letter.
            let is_replaced = job.receipt.is_none();
            self.note_dead_letters(is_replaced)?;
            // Each payload must stay unique.
            if let Some(Dead { id, .. }) = repeated.as_ref().and_then(|key| self.dead.remove(key)) {
                require(!is_replaced, "equal pushes leave no dead letter")?;
                self.leader.lua(&format!("kvdb.delete('q@queue:dead:{id}')"));
            }
            let is_gone = repeated.is_some() || !self.live.contains_key(&holder);
            require(is_gone, "at most one job per ID waits")?;
        }
        let not_before = self.leader.now + delay * 1000;
        self.live.insert(
            payload,
            Live { id: Some(text(&response["id"])), not_before, ..Live::default() },
        );
        Ok(())
    }

    fn note_delivery(&mut self, delivery: &Value) -> Checked {
        let (id, payload) = (text(&delivery["id"]), text(&delivery["payload"]));
        let is_only_one = self.holder_of(&id).is_none_or(|holder| holder == payload);
        require(is_only_one, "at most one job per ID waits")?;
        let job = self.live.get_mut(&payload).ok_or("a finished or dead job is not delivered")?;
        require(*job.id.get_or_insert(id.clone()) == id, "a job keeps its ID")?;
        require(job.not_before <= self.leader.now, "a job waits for its delay")?;
        require(job.leased_until <= self.leader.now, "a leased job is not delivered")
    }

    /// A worker takes a job. It may crash, or settle the job at any later time.
    fn take(&mut self) -> Checked {
        let delivery = self.leader.coordinate(Take, "ttl=10");
        if delivery.is_object() {
            self.note_delivery(&delivery)?;
            let job = self.live.get_mut(&text(&delivery["payload"])).unwrap();
            job.leased_until = self.leader.now + 10_000;
            job.receipt = Some(text(&delivery["receipt"]));
            self.deliveries.push(delivery);
        }
        Ok(())
    }

    fn settle(&mut self) -> Checked {
        let recent = self.deliveries.iter().rev().take(3);
        let Some(delivery) = self.random.choice(recent).cloned() else { return Ok(()) };
        let action = self.random.choice([Ack, Nack, Nack, Defer, Extend]).unwrap();
        let (payload, now) = (text(&delivery["payload"]), self.leader.now);
        let delay = self.random.choice([0, 3]).unwrap();
        let response = self.leader.settle(action, &delivery, &format!("delay={delay}&ttl=10"));
        let job = self.live.get_mut(&payload);
        let job = job.filter(|job| job.receipt.as_deref() == delivery["receipt"].as_str());
        if response == 409 {
            return require(
                job.is_none_or(|job| job.leased_until <= now),
                "a receipt is valid during its lease",
            );
        }
        let job = job.ok_or("a job is settled only once, by its last receipt")?;
        match action {
            Ack => _ = self.live.remove(&payload),
            Extend => job.leased_until = now + 10_000,
            _ => {
                *job = Live { id: job.id.take(), not_before: now + delay * 1000, ..Live::default() }
            }
        }
        Ok(())
    }

    /// A script takes and acknowledges jobs. Returns their number.
    fn consume(&mut self, max: u8, fails: bool) -> std::result::Result<usize, String> {
        let done = self.leader.lua(&format!(
            "local done = kvdb.json.array()
            for _ = 1, {max} do
                local job = queue.take('q')
                if not job then break end
                assert(not {fails})
                queue.ack('q', job.receipt)
                table.insert(done, job)
            end
            kvdb.respond(200, done)"
        ));
        require(fails || done.is_array(), "a correct script succeeds")?;
        let done = done.as_array().cloned().unwrap_or_default();
        for delivery in &done {
            self.note_delivery(delivery)?;
            self.live.remove(&text(&delivery["payload"]));
        }
        Ok(done.len())
    }

    fn cancel(&mut self) -> Checked {
        let known = self.live.values().filter_map(|job| job.id.clone()).collect::<Vec<_>>();
        let Some(id) = self.random.choice(known) else { return Ok(()) };
        let payload = self.holder_of(&id).unwrap();
        let is_leased = self.live[&payload].leased_until > self.leader.now;
        let is_cancelled = self.leader.coordinate(Cancel, &format!("id={id}"))["cancelled"] == true;
        if is_cancelled {
            self.live.remove(&payload);
        }
        require(is_cancelled != is_leased, "cancel reaches a job unless it is leased")
    }

    fn redrive(&mut self) -> Checked {
        let ids = self.dead.values().map(|job| job.id.clone()).collect::<Vec<_>>();
        let only = self.random.choice(ids).filter(|_| self.random.bool());
        self.leader
            .coordinate(Redrive, &only.as_ref().map_or(String::new(), |id| format!("id={id}")));
        let left = self.dead_letters();
        for (payload, job) in std::mem::take(&mut self.dead) {
            let is_named = only.as_ref() == Some(&job.id);
            if left.contains_key(&payload) {
                require(!is_named, "a redrive by ID sends its job back")?;
                self.dead.insert(payload, job);
            } else {
                require(is_named || !job.is_replaced, "a replaced job needs a redrive by ID")?;
                self.live.insert(payload, Live::default());
            }
        }
        Ok(())
    }

    /// The IDs of the dead letters, by their payloads.
    fn dead_letters(&self) -> BTreeMap<String, String> {
        let all = self.leader.dead();
        all.as_array()
            .unwrap()
            .iter()
            .map(|job| (text(&job["payload"]), text(&job["id"])))
            .collect()
    }

    fn note_dead_letters(&mut self, is_replaced: bool) -> Checked {
        for (payload, id) in self.dead_letters() {
            if !self.dead.contains_key(&payload) {
                let job = self.live.remove(&payload).ok_or("a finished job stays finished")?;
                require(job.leased_until <= self.leader.now, "a running job is no dead letter")?;
                self.dead.insert(payload, Dead { id, is_replaced });
            }
        }
        Ok(())
    }

    fn check_counts(&mut self) -> Checked {
        self.note_dead_letters(false)?;
        let [due, delayed, leased, dead] = self.leader.counts();
        let expected = [self.live.len(), self.dead.len()].map(|count| count as u64);
        require([due + delayed + leased, dead] == expected, "no job disappears or appears")
    }

    fn step(&mut self) -> Checked {
        match self.random.u8(..20) {
            0..5 => self.push()?,
            5..7 => self.take()?,
            7..9 => self.settle()?,
            9..15 => {
                let max = self.random.choice([1, 1, 1, 3]).unwrap();
                let fails = self.random.u8(..6) > 0;
                self.consume(max, fails)?;
            }
            15 => self.cancel()?,
            16 => self.redrive()?,
            _ => self.leader.now += self.random.choice([1, 1000, 11_000, 700_000]).unwrap(),
        }
        self.check_counts()
    }

    fn drain(&mut self) -> Checked {
        for _ in 0..=self.live.len() + 1 {
            self.leader.now += DAY_MS;
            self.consume(10, false)?;
            self.check_counts()?;
        }
        require(self.live.is_empty(), "consumers that succeed get every job")
    }
}

/// Returns the guarantees that the histories break, each with its seed.
fn broken_guarantees() -> Vec<String> {
    let check = |seed| {
        let mut history = History {
            leader: if seed % 4 == 3 { strict_leader() } else { leader() },
            random: fastrand::Rng::with_seed(seed),
            live: BTreeMap::new(),
            dead: BTreeMap::new(),
            deliveries: Vec::new(),
            pushes: 0,
        };
        let checked = (0..STEPS).try_for_each(|_| history.step()).and_then(|()| history.drain());
        checked.err().map(|guarantee| format!("seed {seed}: {guarantee}"))
    };
    (0..SEEDS).filter_map(check).collect()
}

#[test]
fn random_histories_keep_the_guarantees() {
    assert_eq!(broken_guarantees(), [""; 0]);
}

mod ci {
    use super::*;

    #[test]
    fn the_checker_finds_planted_bugs() {
        for (mutant, broken) in [
            (Mutant::QueueKeepsReplaced, "at most one job per ID waits"),
            (Mutant::QueueAckKeepsJob, "no job disappears or appears"),
            (Mutant::QueueAcceptsOldReceipt, "a job is settled only once"),
        ] {
            PLANTED.set(Some(mutant));
            let found = broken_guarantees();
            let is_expected = found.iter().any(|violation| violation.contains(broken));
            assert!(is_expected, "{mutant:?}: {found:?}");
        }
    }
}
