//! Work queues and locks as a leader runs them. `script::tests::builtin` has the basic rules.

mod lua;
mod queue_failures;
mod queue_guarantees;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::kv;
use kvdb_rows::kv::{Table, store};
use serde_json::{Value, json};

use crate::api::ErrorCode;
use crate::eval::tests::{Leader, call, name};
use crate::eval::{BucketRequest, Output};
use crate::features::coordination::Action::*;
use crate::features::coordination::call::{LOCK, QUEUE};
use crate::features::coordination::lock::{Turn, turn};
use crate::features::coordination::queue_counts::dead_letters;
use crate::features::coordination::{Action, Argument, Call, inspect, queue_keys};
use crate::features::indexes::migration;
use crate::operations::operation::{Condition, Operation};
use crate::policy::permission::Grant;
use crate::policy::{Credential, PolicyPatch};
use crate::script::HttpRequest;
use crate::transaction::ListRange;

pub(super) fn leader() -> Leader {
    Leader::new()
}

pub(super) fn strict_leader() -> Leader {
    let mut leader = leader();
    leader.operate(Operation::ChangePolicy(
        PolicyPatch { strict: Some(true), ..Default::default() }.into(),
    ));
    leader
}

fn page(name: &'static str) -> inspect::Page {
    inspect::Page { grant: Grant::owner(), name: name.into(), cursor: None, limit: 1000 }
}

impl Leader {
    /// Leaves the queues as they are in data that was stored without counts.
    fn forget_counts(&mut self) {
        let rows = store::rows(&self.store, self.bucket, Table::Index, b"\0", None, false);
        let delete =
            |(name, _)| kv::Write { row: kv::Row { table: Table::Index, name }, value: None };
        let effect = kv::Effect::Write(rows.map(|row| delete(row.unwrap())).collect());
        let prev = store::meta(&self.store, self.bucket).unwrap().unwrap().head;
        let id = kv::CommandId { seq: u64::MAX, ..prev };
        self.proposed.push(kv::Command {
            bucket: self.bucket,
            prev,
            id,
            effect,
            ..kv::Command::nothing()
        });
        self.apply();
        self.overlays.clear();
    }

    /// Returns the JSON of a response, or else its status.
    pub(super) fn respond(&mut self, kind: BucketRequest) -> Value {
        let (Output::Wrote(_, result) | Output::Read(result)) =
            self.evaluate(&self.request(kind, None)).output
        else {
            panic!("the request did not finish");
        };
        self.apply();
        assert!(!result.as_ref().is_ok_and(|response| response.committed));
        match result {
            Ok(response) => {
                serde_json::from_slice(&response.body).unwrap_or(response.status.into())
            }
            Err(failure) => ErrorCode::of(&failure.error).status().as_u16().into(),
        }
    }

    pub(super) fn coordinate(&mut self, action: Action, query: &str) -> Value {
        let pairs = ["name=q", "payload="]
            .into_iter()
            .chain(query.split('&'))
            .filter_map(|pair| pair.split_once('='));
        let arguments = pairs
            .map(|(name, value)| (name.into(), Argument::Text(value.to_owned().into())))
            .collect();
        self.respond(BucketRequest::Coordinate(Call { action, arguments }, Credential::new("s")))
    }

    pub(super) fn settle(&mut self, action: Action, job: &Value, query: &str) -> Value {
        self.coordinate(action, &format!("receipt={}&{query}", job["receipt"].as_str().unwrap()))
    }

    fn fail_next(&mut self, query: &str) -> Value {
        let job = self.coordinate(Take, "");
        assert_eq!(self.settle(Nack, &job, query), json!({}));
        job
    }

    pub(crate) fn lua(&mut self, code: &str) -> Value {
        let source =
            format!("local queue, lock = require('@kvdb/queue'), require('@kvdb/lock') {code}");
        self.operate(Operation::PutScript {
            name: name("s"),
            source,
            mode: Default::default(),
            condition: Condition::Any,
        });
        self.respond(BucketRequest::Run(call("s", HttpRequest::default()), Credential::new("s")))
    }

    pub(super) fn counts(&self) -> [u64; 4] {
        let status = inspect::status(&mut self.read(), &page("q")).unwrap();
        assert_eq!(status.oldest_due_age.is_some(), status.due > 0);
        [status.due, status.delayed, status.leased, status.dead]
    }

    pub(super) fn dead(&self) -> Value {
        json!(inspect::dead_letters(&mut self.read(), &page("q")).unwrap().jobs)
    }

    /// The keys as an export has them.
    fn exported(&self) -> BTreeMap<String, Bytes> {
        let keys = self.read().list(&ListRange::default(), usize::MAX).unwrap().into_iter();
        let plain = |key: &[u8], value| vec![(String::from_utf8_lossy(key).into_owned(), value)];
        keys.flat_map(|(key, record)| {
            queue_keys::expand(&key, &record.value).map_or(plain(&key, record.value), Vec::from)
        })
        .collect()
    }

    fn recount(&self) -> [u64; 4] {
        let mut counts = [0; 4];
        for (key, value) in self.exported() {
            counts[3] += u64::from(key.starts_with("q@queue:dead:"));
            if key.starts_with("q@queue:state:") {
                let job: Value = serde_json::from_slice(&value).unwrap();
                let is_due = job["due"].as_str().unwrap()[..19].parse::<u64>().unwrap() <= self.now;
                counts[if is_due { 0 } else { 1 + usize::from(job["receipt"].is_string()) }] += 1;
            }
        }
        counts
    }
}

#[test]
fn a_small_job_has_one_key_and_keeps_its_receipt_and_its_ttl() {
    let mut leader = leader();
    let [first, second] = ["a\nb", "c"]
        .map(|payload| leader.coordinate(Push, &format!("payload={payload}"))["id"].clone());
    let job = leader.coordinate(Take, "ttl=600");
    assert_eq!((&job["payload"], leader.read().counts().keys), (&json!("a\nb"), 2));
    assert_eq!(
        leader.coordinate(Push, &format!("id={}", first.as_str().unwrap()))["duplicate"],
        true
    );
    let cancelled = [first, second].map(|id| {
        leader.coordinate(Cancel, &format!("id={}", id.as_str().unwrap()))["cancelled"].clone()
    });
    assert_eq!(cancelled, [false, true]);
    leader.settle(Extend, &job, "");
    leader.now += 599_999;
    assert_eq!(leader.coordinate(Take, ""), 204);
    assert_eq!([Ack, Ack].map(|ack| leader.settle(ack, &job, "")), [json!({}), json!(409)]);
    assert_eq!(leader.read().counts().keys, 0);
}

// timgit/pg-boss#874, taskforcesh/bullmq#4030 and #1146
#[test]
fn only_failures_use_attempts_and_a_redrive_keeps_the_options() {
    let mut leader = leader();
    leader.coordinate(Push, "id=o.7&attempts=3&backoff=2&payload=first");
    for error in ["old".to_owned(), "é".repeat(600)] {
        for (attempt, pause) in [(1, 2000), (2, 4000), (3, 1)] {
            let job = leader.coordinate(Take, "");
            leader.settle(Defer, &job, "");
            assert_eq!(leader.coordinate(Push, "id=o.7"), json!({"id": "o.7", "duplicate": true}));
            assert_eq!(leader.fail_next(&format!("error={error}"))["attempt"], attempt);
            leader.now += pause - 1;
            assert_eq!(leader.coordinate(Take, ""), 204);
            leader.now += 1;
        }
        let error = if error == "old" { error } else { "é".repeat(498) + "…" };
        let letter = json!({"id": "o.7", "payload": "first", "error": error, "attempts": 3, "failed_at": leader.now - 1});
        assert_eq!(leader.dead(), json!([letter]));
        assert_eq!(
            ["id=o", "id=o.7"].map(|id| leader.coordinate(Redrive, id)["redriven"].clone()),
            [0, 1]
        );
    }
}

// zoolutions/sidekiq-unique-jobs#304, taskforcesh/bullmq#458
#[test]
fn a_reused_id_replaces_no_payload() {
    let mut leader = leader();
    for payload in ["a", "b"] {
        leader.coordinate(Push, &format!("id=7&attempts=1&payload={payload}"));
        leader.fail_next("");
    }
    assert_eq!(
        leader.lua(
            "queue.push('q', 'c', {id = 7}) kvdb.respond(200, {queue.push('q', 'd', {id = '7'})})"
        ),
        json!(["7", true])
    );
    assert_eq!(leader.coordinate(Redrive, ""), json!({"redriven": 2}));
    assert_eq!([(); 3].map(|()| leader.coordinate(Take, "")["payload"].clone()), ["c", "a", "b"]);
}

// sidekiq/sidekiq#6481
#[test]
fn many_dead_jobs_hide_no_live_one_and_are_redriven_once() {
    let mut leader = leader();
    assert_eq!(
        leader.lua("for _ = 1, 600 do queue.push('q', '', {attempts = 1}) queue.take('q') end"),
        200
    );
    leader.now += 30_000;
    leader.coordinate(Push, "payload=new");
    assert_eq!(
        [leader.coordinate(Take, "")["payload"].clone(), leader.coordinate(Take, "")],
        [json!("new"), json!(204)]
    );
    let first = leader.coordinate(Redrive, "");
    leader.fail_next("");
    assert_eq!(
        leader.coordinate(Redrive, &format!("cursor={}", first["cursor"].as_str().unwrap())),
        json!({"redriven": 100})
    );
    assert_eq!(leader.counts(), [599, 0, 1, 1]);
}

#[test]
fn a_consuming_script_loses_only_the_job_that_makes_it_fail() {
    let consumers = [
        "local job = take() if job then work(job) ack(job) end",
        "for job in take do work(job) ack(job) end",
        "for job in take do ack(job) work(job) end",
        "local all = {} for job in take do table.insert(all, job) end for _, job in all do work(job) ack(job) end",
    ];
    for (failure, error) in [
        ("error('oops')", "oops"),
        ("while true do end", "limit"),
        ("kvdb.abort(500, 'no')", "500 no"),
    ] {
        for consumer in consumers {
            let mut leader = strict_leader();
            leader.lua("for _, n in {'1', 'bad', '2'} do queue.push('q', n, {attempts = #n}) end");
            let source = [
                "local function take() return queue.take('q') end local function ack(job) queue.ack('q', job.receipt) end",
                "local function work(job) kvdb.incr('sum', tonumber(job.payload) or 9) if job.payload == 'bad' then",
                failure,
                "end end",
                consumer,
            ];
            let last = [(); 8].map(|()| leader.lua(&source.join(" ")))[7].clone();
            assert_eq!(
                (last, leader.counts(), &leader.exported()["sum"][..]),
                (json!(200), [0, 0, 0, 1], &b"3"[..]),
                "{source:?}"
            );
            assert!(
                leader.dead()[0]["error"].as_str().unwrap().contains(error),
                "{}",
                leader.dead()
            );
        }
    }
}

#[test]
fn an_ended_lease_is_a_failure_for_ids_backoff_and_cancelling() {
    let lapsed = |options: &str| {
        let mut leader = leader();
        leader.coordinate(Push, &format!("id=a&{options}"));
        assert!(leader.coordinate(Take, "ttl=1")["lease_ended"].is_null());
        leader.now += 1000;
        leader
    };
    for (attempts, is_duplicate, dead) in [(1, false, 1), (2, true, 0)] {
        let mut leader = lapsed(&format!("attempts={attempts}"));
        assert_eq!(
            (&leader.coordinate(Push, "id=a")["duplicate"], leader.counts()[3]),
            (&json!(is_duplicate), dead)
        );
    }
    assert_eq!(lapsed("").coordinate(Cancel, "id=a")["cancelled"], true);
    let mut leader = lapsed("backoff=10");
    assert!(leader.coordinate(Take, "")["id"].is_null());
    leader.now += 10_000;
    let job = leader.coordinate(Take, "");
    assert_eq!((&job["attempt"], &job["lease_ended"]), (&json!(2), &json!(true)));
}

#[test]
fn a_rejected_call_uses_an_attempt_only_in_a_strict_bucket() {
    let mut leader = leader();
    leader.coordinate(Push, "attempts=1");
    for (strict, counts) in [(false, [1, 0, 0, 0]), (true, [0, 0, 0, 1])] {
        leader.operate(Operation::ChangePolicy(
            PolicyPatch { strict: Some(strict), ..Default::default() }.into(),
        ));
        assert_eq!(leader.lua("queue.take('q') lock.check('l', 1)"), 409);
        assert_eq!(leader.counts()[0], 1);
        assert_eq!(
            (leader.lua("queue.take('q') kvdb.abort(429)"), leader.counts()),
            (json!(429), counts)
        );
    }
}

#[test]
fn a_full_bucket_has_a_bounded_allowance_for_locks_and_limits() {
    let mut leader = leader();
    leader.operate(Operation::ChangePolicy(
        PolicyPatch { max_keys: Some(3), ..Default::default() }.into(),
    ));
    assert_eq!([Push, Push].map(|push| leader.coordinate(push, "").is_object()), [true, false]);
    assert_eq!(leader.lua("lock.acquire('l') kvdb.set('k', 1)"), 413);
    assert_eq!(leader.lua("lock.acquire('l') queue.take('q')"), 200);
    assert_eq!(leader.lua("kvdb.set('l@once:9:0', '', { ttl = 9 })"), 200);
    assert_eq!(leader.lua("kvdb.set('l@once:x', '')"), 413);
    let fits = |number: &usize| {
        leader
            .coordinate([Acquire, Consume][number % 2], &format!("name={number}&limit=1&per=9"))
            .is_object()
    };
    assert_eq!((0..200).take_while(fits).count(), 98);
    assert_eq!(leader.lua("kvdb.set('l@once:9:9', '', { ttl = 9 })"), 413);
}

#[test]
fn a_release_grants_the_lock_to_an_attended_place_for_a_short_ttl() {
    for (action, ttl, granted) in
        [(Attend, 15, Turn::Fresh), (Attend, 45, Turn::Held), (Join, 15, Turn::Held)]
    {
        let mut leader = leader();
        let first = leader.coordinate(Acquire, "client=host:1")["token"].clone();
        let next = leader.coordinate(action, &format!("ttl={ttl}"))["token"].as_u64().unwrap();
        let line = inspect::line(&mut leader.read(), &page("q")).unwrap().places;
        assert_eq!(
            (line[0].client.as_deref(), line[1].token, line[1].expires_in),
            (Some("host:1"), next, 15.0)
        );
        leader.now += 4000;
        leader.coordinate(Release, &format!("token={first}"));
        // A follower that sees the release late must not take the place for fresh.
        for (lag, expected) in [(0, granted), (501, Turn::Held), (14_499, Turn::Lost)] {
            leader.now += lag;
            assert_eq!(turn(&mut leader.read(), "q", next).unwrap(), expected);
        }
    }
}

#[test]
fn names_are_found_among_other_keys_in_bounded_pages() {
    let mut leader = leader();
    leader.lua("for n = 1, 40 do kvdb.set(`m@{n}`, 1) queue.push('a', '') end queue.push('z/é', '') lock.acquire('y')");
    for (separator, expected) in [(QUEUE, &["a", "z/é"][..]), (LOCK, &["y"])] {
        let (mut page, mut names, mut pages) = (page(""), Vec::new(), 0);
        while pages == 0 || page.cursor.is_some() {
            let found = inspect::names(&mut leader.read(), &page, separator).unwrap();
            names.extend(found.names);
            (page.cursor, pages) = (found.cursor.map(Bytes::from), pages + 1);
        }
        assert!(names == expected && pages > 2, "{names:?} in {pages}");
    }
}

#[test]
fn a_failed_batch_is_halved_and_spares_the_jobs_of_other_queues() {
    let mut leader = strict_leader();
    leader.lua("for _ = 1, 50 do queue.push('q', '', {attempts = 1}) end");
    let drain = "local n = 0 for job in function() return queue.take('q') end do n += 1 queue.ack('q', job.receipt) end";
    let ends = ["kvdb.abort(502)", "kvdb.print(n)", "kvdb.print(n)"];
    assert_eq!(ends.map(|end| leader.lua(&format!("{drain} {end}"))), [502, 25, 25]);
    leader.lua("queue.push('other', '') for _ = 1, 9 do queue.push('q', '', {attempts = 1}) end");
    let both =
        "local good = queue.take('q') assert(not queue.take('other')) queue.ack('q', good.receipt)";
    assert_eq!([both; 8].map(|both| leader.lua(both)), [500, 200, 500, 500, 500, 500, 500, 200]);
    assert_eq!(leader.counts(), [7, 0, 0, 0]);
}

#[test]
fn an_exhausted_job_of_a_failed_batch_does_not_hide_the_next() {
    let mut leader = strict_leader();
    leader.lua("queue.push('q', 'a', {attempts = 1}) queue.push('q', 'b')");
    assert_eq!(leader.lua("queue.take('q') queue.take('q') error('failed')"), 500);
    let [_, second] = ["ttl=1", "ttl=2"].map(|ttl| leader.coordinate(Take, ttl));
    leader.now += 3000;
    let again = leader.coordinate(Take, "");
    assert_eq!((&again["id"], &again["attempt"]), (&second["id"], &json!(2)));
}

#[test]
fn an_import_has_the_same_counts_in_either_order_of_its_keys() {
    let mut source = leader();
    for query in ["id=leased", "", "id=due", "id=delayed&delay=9", "delay=9"] {
        source.coordinate(Push, query);
    }
    source.lua("queue.take('q') queue.take('q')");
    let mut keys = Vec::from_iter(source.exported());
    for _ in 0..2 {
        let mut copy = leader();
        for (key, value) in &keys {
            copy.lua(&format!("kvdb.set('{key}', '{}')", String::from_utf8_lossy(value)));
        }
        assert_eq!(copy.counts(), [1, 2, 2, 0]);
        keys.reverse();
    }
}

#[test]
fn a_migration_that_fails_after_a_take_uses_an_attempt() {
    let mut leader = strict_leader();
    leader.lua("kvdb.set('k', 1) if queue.take('q') then error('boom') end");
    leader.coordinate(Push, "attempts=1");
    let start = migration::Start { prefix: "k".to_owned(), ..Default::default() };
    leader.operate(Operation::Migrate(name("s"), Some(Box::new(start))));
    let call = call("s", HttpRequest::default()).of_kind(crate::script::CallKind::Migration);
    leader.commit(BucketRequest::MigrateKey(call, Arc::default()));
    assert_eq!(leader.counts(), [0, 0, 0, 1]);
}

#[test]
fn the_growth_of_jobs_pays_for_no_other_write() {
    let mut leader = leader();
    leader.quotas = [0, 2000];
    let bury = "queue.nack('q', job.receipt, { error = string.rep('e', 999) })";
    for undo in
        ["kvdb.delete('q@queue:dead:' .. job.id)", "kvdb.set('q@queue:failure:' .. job.id, '')"]
    {
        let cycle = format!(
            "queue.push('q', '', {{ attempts = 1 }}) local job = queue.take('q') {bury} {undo}"
        );
        assert_eq!(
            leader
                .lua(&format!("for _ = 1, 9 do {cycle} end kvdb.set('k', string.rep('x', 3000))")),
            413
        );
    }
}

#[test]
fn far_above_the_quota_of_a_node_a_queue_works_but_cannot_grow_for_ever() {
    let mut leader = leader();
    leader.coordinate(Push, "");
    for key in 0..17 {
        assert_eq!(leader.lua(&format!("kvdb.set('{key}', string.rep('x', 2^20))")), 200);
    }
    leader.quotas = [0, 1];
    for code in [
        "queue.nack('q', queue.take('q').receipt)",
        "queue.defer('q', queue.take('q').receipt)",
        "queue.ack('q', queue.take('q').receipt) kvdb.set('1', string.rep('x', 2^20 - 9)) queue.push('q', '')",
        "queue.extend('q', queue.take('q').receipt)",
    ] {
        assert_eq!(leader.lua(code), 200, "{code}");
    }
    for (add, status) in [
        ("kvdb.set('q@queue:due:0', '')", 413),
        ("kvdb.set('q@queue:state:0', '')", 413),
        ("queue.push('q', '', { id = 'i' })", 413),
        ("queue.push('q', '', { backoff = 1 })", 413),
        ("for _ = 1, 3 do queue.push('q', '', { attempts = 1 }) end", 200),
    ] {
        assert_eq!(
            leader.lua(&format!("kvdb.set('0', string.rep('x', 2^19)) {add}")),
            status,
            "{add}"
        );
    }
    for letter in ["e", "\"", "\u{1}"] {
        let before = leader.read().counts().bytes;
        leader.fail_next(&format!("error={}", letter.repeat(999)));
        assert!(leader.read().counts().bytes < before, "{letter:?}");
    }
    assert_eq!(leader.coordinate(Redrive, ""), 413);
    assert_eq!(leader.counts(), [0, 0, 1, 3]);
}

mod ci {
    use super::*;

    // apache/artemis#2700, sidekiq/sidekiq#5917, zoolutions/pgbus#389
    #[test]
    fn the_counts_follow_every_change_across_an_upgrade() {
        for seed in 0..8 {
            let (mut leader, mut random, mut taken) =
                (Leader::new(), fastrand::Rng::with_seed(seed), Vec::new());
            // Under a quota each job has three keys, as in such data.
            leader.quotas = [1 << 30; 2];
            for step in 0..250 {
                if step == seed * 15 {
                    leader.forget_counts();
                    leader.quotas = [0; 2];
                }
                let time =
                    random.choice([0, 0, 0, 1, 200, 256, 30_000, 65_536, 20_000_000]).unwrap();
                let (delay, id) = (format!("delay={}", time as f64 / 1000.0), random.u8(..4));
                match random.u8(..14) {
                    0..3 => {
                        _ = leader.coordinate(Push, &format!("attempts={}&{delay}", 1 + id % 2))
                    }
                    3 => _ = leader.coordinate(Push, &format!("id=a.{id}&attempts=1&{delay}")),
                    4..7 => {
                        taken.extend(Some(leader.coordinate(Take, "")).filter(Value::is_object))
                    }
                    7..10 if !taken.is_empty() => {
                        let job = &taken[random.usize(taken.len().saturating_sub(2)..taken.len())];
                        leader.settle(
                            random.choice([Ack, Nack, Defer, Extend]).unwrap(),
                            job,
                            &delay,
                        );
                    }
                    10 => {
                        _ = leader.coordinate(
                            if id == 0 { Redrive } else { Cancel },
                            &format!("id=a.{id}"),
                        )
                    }
                    11 => _ = leader.lua("kvdb.delete(kvdb.list('q@queue:dead:')[2] or 'none')"),
                    _ => leader.now += time,
                }
                assert_eq!(leader.counts(), leader.recount(), "seed {seed}, step {step}");
            }
            assert_eq!(dead_letters(&leader.store, leader.bucket).unwrap(), leader.counts()[3]);
            leader.lua("for _, key in kvdb.list('q@queue:') do kvdb.delete(key) end");
            assert_eq!(
                store::rows(&leader.store, leader.bucket, Table::Index, b"\0", None, false).count(),
                0
            );
            store::verify(&leader.store).unwrap();
        }
    }

    #[test]
    fn a_backlog_far_above_any_quota_can_be_drained() {
        for [max_keys, max_bytes, node_keys, node_bytes] in
            [[1, 0, 0, 0], [0, 1, 0, 0], [0, 0, 1, 0], [0, 0, 0, 1]]
        {
            let mut leader = leader();
            leader.lua(
                "for _ = 1, 150 do queue.push('q', string.rep('x', 900), { attempts = 2 }) end",
            );
            let policy = PolicyPatch {
                max_keys: Some(max_keys),
                max_bytes: Some(max_bytes),
                ..Default::default()
            };
            leader.operate(Operation::ChangePolicy(policy.into()));
            leader.quotas = [node_keys, node_bytes];
            assert_eq!(leader.coordinate(Push, ""), 413);
            for action in [Extend, Defer, Nack] {
                let job = leader.coordinate(Take, "");
                assert!(job.is_object() && leader.settle(action, &job, "").is_object(), "{job}");
            }
            assert_eq!(leader.lua("queue.take('q') kvdb.set('k', 1)"), 413);
            assert_eq!(
                leader.lua(
                    "queue.nack('q', queue.take('q').receipt) kvdb.set('t', 1) kvdb.delete('t')"
                ),
                200
            );
            while leader.counts()[0] > 0 {
                leader.fail_next(&format!("error={}", "e".repeat(999)));
            }
            assert_eq!(leader.counts(), [0, 0, 1, 149]);
        }
    }
}
