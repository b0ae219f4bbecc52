//! The steps of jobs on a bucket in memory.

use std::sync::Arc;

use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::{BucketId, Row, ScriptName, Store};
use proptest::prelude::*;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::*;
use crate::features::apps::push::{Content, Push};
use crate::outbound::exchange::Response;
use crate::policy::PolicyPatch;
use crate::transaction::Transaction;
use crate::transaction::overlay::Overlay;

const BUCKET: BucketId = BucketId(7);
const START: u64 = 1_800_000_000_000;
const HOUR: u64 = 3_600_000;

struct Bucket {
    store: MemoryStore,
    revision: u64,
    now: u64,
    cluster: &'static str,
}

fn id(text: &str) -> JobId {
    JobId::parse(text).unwrap()
}

impl Bucket {
    fn new() -> Self {
        let mut bucket =
            Bucket { store: MemoryStore::default(), revision: 1, now: START, cluster: "first" };
        let policy = PolicyPatch { secret_key: Some("s".to_owned()), ..PolicyPatch::default() };
        bucket.store.put(
            Row::policy().encode(BUCKET),
            encoding::encode(&policy.create().unwrap()).unwrap().into(),
        );
        bucket.push(json!({})).unwrap();
        bucket
    }

    /// Commits a transaction unless it fails, and checks the indexes.
    fn run<T>(&mut self, work: impl FnOnce(&mut Transaction) -> Result<T>) -> Result<T> {
        let mut overlay = Overlay::default();
        overlay.trim(&kvdb_rows::kv::BucketMeta { revision: self.revision, ..Default::default() });
        let mut txn = Transaction::new(Arc::new(self.store.clone()), BUCKET, overlay, self.now);
        let result = work(&mut txn)?;
        let writes = txn.finish().writes;
        self.revision += u64::from(!writes.is_empty());
        for write in writes {
            self.store.replace(write.row.encode(BUCKET), write.value)?;
        }
        assert_eq!(find_inconsistency(&self.store, BUCKET)?, None);
        Ok(result)
    }

    fn push(&mut self, jobs: Json) -> Result<()> {
        let config = json!({"main": "api", "callable": {"open": {}}, "endpoints": {"pay": {"url": "https://pay.test/v1", "headers": {"X-Own": "1"}}}, "jobs": jobs});
        let script = |name| {
            (
                ScriptName::parse(name).unwrap(),
                Content { sha256: Sha256::digest("").into(), data: Some(String::new()) },
            )
        };
        let (config, scripts) =
            (serde_json::from_value(config).unwrap(), ["api", "open", "s"].map(script).into());
        let push = Push {
            config,
            scripts,
            files: Default::default(),
            message: String::new(),
            replaces: None,
            cluster: self.cluster.to_owned(),
        };
        self.run(|txn| push.run(txn)).map(drop)
    }

    fn change(&mut self, change: &Change) -> Result<()> {
        self.run(|txn| change.run(txn, 1)).map(drop)
    }

    fn put(&mut self, name: &str, spec: Json) -> Result<()> {
        self.run(|txn| schedule(txn, &id(name), &serde_json::from_value(spec).unwrap(), "key"))
    }

    fn job(&mut self, name: &str) -> Option<Job> {
        self.run(|txn| read(txn, &id(name))).unwrap()
    }

    /// Waits for a job's next step, and takes it: a script fails unless the status is 200. Returns the wait.
    fn step(&mut self, name: &str, status: u16) -> u64 {
        let (job, id, cluster) = (self.job(name).unwrap(), id(name), self.cluster);
        let waited = job.wake.saturating_sub(self.now);
        self.now += waited;
        let claimed =
            self.run(|txn| match (step::begin(txn, &id, job.version, cluster)?, &job.work) {
                (None, _) => Ok(false),
                (Some(job), Work::Send(_)) => step::claim(txn, &id, &job),
                (Some(job), _) if status == 200 => step::fire(txn, &id, &job).map(|()| false),
                (Some(job), _) => step::fail(txn, &id, &job, "failed").map(|()| false),
            });
        // Without a status, the leader is lost before it settles.
        if claimed.unwrap() && status > 0 {
            let (version, response) =
                (self.revision, Response { status, ..Response::failed("failed") });
            assert!(self.run(|txn| step::settle(txn, &id, version, &response, 0)).unwrap());
        }
        waited
    }

    fn state(&mut self, name: &str) -> &'static str {
        self.job(name).map_or("gone", |job| {
            if job.has_started() && job.lane().is_empty() { "reply" } else { job.state.as_str() }
        })
    }
}

#[test]
fn a_step_does_nothing_early_twice_or_for_another_version() {
    let mut bucket = Bucket::new();
    bucket.put("a", json!({"script": "s", "delay": 1.5})).unwrap();
    let version = bucket.job("a").unwrap().version;
    let begins = |bucket: &mut Bucket, at: u64| {
        bucket.now = START + at;
        bucket.run(|txn| step::begin(txn, &id("a"), version, "first")).unwrap().is_some()
    };
    assert_eq!([begins(&mut bucket, 1499), begins(&mut bucket, 1500)], [false, true]);
    bucket.put("a", json!({"script": "s"})).unwrap();
    assert!(!begins(&mut bucket, 1500));
    bucket.step("a", 200);
    assert!(!begins(&mut bucket, 1500) && bucket.state("a") == "gone");
}

#[test]
fn failures_back_off_and_then_stay() {
    let mut bucket = Bucket::new();
    bucket.put("a", json!({"script": "s", "attempts": 4})).unwrap();
    assert_eq!([(); 4].map(|()| bucket.step("a", 500)), [0, 2000, 4000, 8000]);
    assert_eq!(
        (bucket.state("a"), bucket.job("a").unwrap().error.unwrap().as_str()),
        ("failed", "failed")
    );
    bucket.change(&Change::Run(id("a"))).unwrap();
    assert_eq!([(); 2].map(|()| bucket.step("a", 500)), [0, 2000]);

    bucket.put("r", json!({"script": "s", "every": 10})).unwrap();
    assert_eq!(
        [(); 5].map(|()| bucket.step("r", 500)),
        [0, 2000, 4000, 4000, 2000],
        "the next occurrence replaces the retries"
    );

    let begun = bucket.now;
    bucket.put("b", json!({"endpoint": "pay", "attempts": 1000})).unwrap();
    assert_eq!([(); 4].map(|()| bucket.step("b", 503)), [0, 5000, 15_000, 45_000]);
    while bucket.state("b") == "scheduled" {
        assert!(bucket.step("b", 503) <= 4 * HOUR);
    }
    assert!(
        (19 * HOUR..=23 * HOUR).contains(&(bucket.now - begun)) && bucket.state("b") == "failed"
    );
}

#[test]
fn a_response_ends_retries_or_becomes_a_reply() {
    for (reply, attempts, statuses, expected) in [
        (None, 2, &[204][..], "gone"),
        (None, 2, &[400], "scheduled"),
        (None, 2, &[410], "failed"),
        (None, 2, &[302, 400], "failed"),
        (None, 1, &[0, 200], "failed"),
        (Some("s"), 2, &[200], "reply"),
        (Some("s"), 2, &[402], "reply"),
        (Some("s"), 4, &[408, 409, 429], "scheduled"),
        (Some("s"), 2, &[500, 500], "reply"),
        (Some("s"), 1, &[0, 200, 500, 500], "reply"),
        (Some("s"), 2, &[0, 200, 200], "gone"),
    ] {
        let mut bucket = Bucket::new();
        bucket.put("a", json!({"endpoint": "pay", "reply": reply, "attempts": attempts})).unwrap();
        statuses.iter().for_each(|status| _ = bucket.step("a", *status));
        assert_eq!(bucket.state("a"), expected, "{reply:?} {statuses:?}");
        if expected != "gone" {
            assert_eq!(bucket.run(|txn| cancel(txn, &id("a"))).unwrap(), Cancelled::Started);
            assert!(bucket.put("a", json!({"script": "s"})).is_err());
            bucket.change(&Change::Cancel(id("a"))).unwrap();
        }
    }
}

#[test]
fn retry_after_is_seconds_or_a_date() {
    let in_two_hours = jiff::Timestamp::from_millisecond((START + 2 * HOUR) as i64).unwrap();
    let date = in_two_hours.strftime("%a, %d %b %Y %T GMT").to_string();
    for text in ["7200", &date] {
        let (mut bucket, id) = (Bucket::new(), id("a"));
        bucket.put("a", json!({"endpoint": "pay"})).unwrap();
        bucket.step("a", 0);
        let headers = vec![("retry-after".to_owned(), text.to_owned())];
        let (version, response) =
            (bucket.revision, Response { status: 503, headers, ..Response::failed("") });
        bucket.run(|txn| step::settle(txn, &id, version, &response, 0)).unwrap();
        assert_eq!((bucket.job("a").unwrap().wake - START).div_ceil(1000), 7200, "{text}");
    }
}

#[test]
fn wrong_jobs_are_rejected_with_the_cause() {
    let send = |request: Json| json!({"endpoint": "pay", "request": request});
    for (spec, why) in [
        (json!({"script": "api"}), "`main`"),
        (json!({"script": "open"}), "not private"),
        (json!({"endpoint": "pay", "reply": "none"}), "does not exist"),
        (json!({"endpoint": "other"}), "no endpoint"),
        (json!({"script": "s", "at": START / 1000}), "milliseconds"),
        (json!({"script": "s", "delay": START}), "ten years"),
        (json!({"script": "s", "every": 1, "queue": "q"}), "can repeat"),
        (json!({"script": "s", "timezone": "UTC"}), "`cron`"),
        (json!({"script": "s", "args": "x".repeat(64 << 10)}), "64 KiB"),
        (json!({"endpoint": "pay", "idempotency_key": "a.b"}), "without a dot"),
        (send(json!({"path": "/a/../../admin"})), "between slashes"),
        (send(json!({"path": "/%2e%2E%2fadmin"})), "between slashes"),
        (send(json!({"path": "/..;/admin"})), "between slashes"),
        (send(json!({"path": "@other.test/"})), "begin with a slash"),
        (send(json!({"path": "/a b"})), "percent-encoded"),
        (send(json!({"headers": {"Host": "other"}})), "the node sets"),
        (send(json!({"headers": {"x-own": "2"}})), "the endpoint sets"),
        (send(json!({"headers": {"a": "1\r\nb: 2"}})), "one line"),
        (send(json!({"json": 1, "body": ""})), "only one"),
    ] {
        let error = Bucket::new().put("a", spec).unwrap_err().to_string();
        assert!(error.contains(why), "{why}: {error}");
    }
}

#[test]
fn a_run_by_hand_moves_no_occurrence() {
    // The bucket's clock starts at 08:00 UTC.
    for (schedule, hours) in [
        (json!({"script": "s", "every": 3600, "at": START + 100 * HOUR}), 100),
        (json!({"script": "s", "cron": "0 12 * * *"}), 4),
        (json!({"script": "s", "cron": "0 12 * * *", "at": START + 99 * HOUR}), 100),
    ] {
        let mut bucket = Bucket::new();
        bucket.put("a", schedule.clone()).unwrap();
        bucket.change(&Change::Run(id("a"))).unwrap();
        assert_eq!([(); 2].map(|()| bucket.step("a", 200)), [0, hours * HOUR], "{schedule}");
    }
}

#[test]
fn a_push_keeps_the_time_of_an_equal_schedule() {
    let (mut bucket, hourly) = (Bucket::new(), json!({"n": {"script": "s", "every": 3600}}));
    bucket.push(hourly.clone()).unwrap();
    bucket.step("app:n", 200);
    bucket.now += 1000;
    let revision = bucket.revision;
    bucket.push(hourly).unwrap();
    assert_eq!(bucket.revision, revision);
    bucket.push(json!({"n": {"script": "s", "every": 3600, "args": 1}})).unwrap();
    bucket.change(&Change::Run(id("app:n"))).unwrap();
    assert_eq!(
        [(); 2].map(|()| bucket.step("app:n", 200)),
        [0, HOUR - 1000],
        "running it by hand moves no occurrence"
    );
    assert!(
        bucket.change(&Change::Cancel(id("app:n"))).is_err()
            && bucket.put("app:x", json!({"script": "s"})).is_err()
    );
    bucket.push(json!({})).unwrap();
    assert_eq!(bucket.state("app:n"), "gone");
}

#[test]
fn a_copy_is_paused_and_its_overdue_jobs_fail() {
    let mut bucket = Bucket::new();
    let paid = json!({"endpoint": "pay", "reply": "s", "queue": "q"});
    for (name, spec) in [
        ("a", paid.clone()),
        ("b", paid),
        ("later", json!({"script": "s", "delay": 60})),
        ("r", json!({"script": "s", "every": 9})),
    ] {
        bucket.put(name, spec).unwrap();
    }
    bucket.cluster = "second";
    bucket.push(json!({})).unwrap();
    let revision = bucket.revision;
    bucket.step("a", 200);
    assert_eq!(bucket.revision, revision);
    bucket.change(&Change::Pause(Paused::Request, "second".to_owned())).unwrap();
    bucket.change(&Change::Resume(None, "second".to_owned())).unwrap();
    bucket.put("new", json!({"script": "s", "at": START - 5})).unwrap();
    ["a", "r", "new", "later"].iter().for_each(|name| _ = bucket.step(name, 200));
    assert_eq!(
        ["a", "b", "new", "later"].map(|name| bucket.state(name)),
        ["failed", "queued", "gone", "gone"]
    );
    assert!(bucket.job("r").unwrap().error.unwrap().contains("overdue"));
    bucket.change(&Change::Run(id("a"))).unwrap();
    ["a", "a", "b"].iter().for_each(|name| _ = bucket.step(name, 200));
    assert_eq!(["a", "b"].map(|name| bucket.state(name)), ["gone", "failed"]);
    bucket.change(&Change::Resume(Some(Overdue::Run), "second".to_owned())).unwrap();
    assert_eq!(bucket.run(Scheduler::read).unwrap().cutoff, (0, 0));
}

#[test]
fn a_partial_import_cannot_be_resumed() {
    let (mut bucket, resume) = (Bucket::new(), Change::Resume(None, "first".to_owned()));
    bucket.put("a", json!({"script": "s"})).unwrap();
    let restore = Change::Restore(id("b"), JobInfo::new(&id("a"), bucket.job("a").unwrap()));
    assert!(bucket.change(&restore).is_err(), "only a copy takes it");
    bucket.change(&Change::Pause(Paused::Copy, "first".to_owned())).unwrap();
    bucket.change(&restore).unwrap();
    assert!(bucket.change(&resume).unwrap_err().to_string().contains("not complete"));
    bucket.push(json!({})).unwrap();
    bucket.change(&resume).unwrap();
}

#[test]
fn jobs_of_the_shared_lane_move_to_the_lanes_of_their_scripts() {
    let mut bucket = Bucket::new();
    let lanes = |bucket: &Bucket| -> Vec<String> {
        Due::firsts(&bucket.store, BUCKET).unwrap().into_iter().map(|(lane, _)| lane).collect()
    };
    for name in ["runs", "fails"] {
        bucket.put(name, json!({"script": "s"})).unwrap();
    }
    let rows = kvdb_rows::kv::store::rows(
        &bucket.store,
        BUCKET,
        kvdb_rows::kv::Table::Due,
        b"",
        None,
        false,
    );
    for name in rows.map(|row| row.unwrap().0).collect::<Vec<_>>() {
        let row = |name| Row { table: kvdb_rows::kv::Table::Due, name }.encode(BUCKET);
        bucket.store.put(row(name.slice("/s".len()..)), bytes::Bytes::new());
        bucket.store.delete(row(name));
    }
    assert_eq!(lanes(&bucket), [""]);
    bucket.step("fails", 500);
    assert_eq!(lanes(&bucket), ["", "/s"]);
    bucket.step("runs", 200);
    assert_eq!(lanes(&bucket), ["/s"]);
    bucket.step("fails", 200);
    assert_eq!(lanes(&bucket), [""; 0]);
}

#[test]
fn settings_are_stored_whole() {
    let s3 = json!({"region": "r", "access_key": "a", "secret_key": "${KEY}"});
    for config in [
        json!({"endpoints": {"e": {"url": "*"}}}),
        json!({"endpoints": {"e": {"url": "https://s3.test/b", "timeout": 3, "per_minute": 5, "s3": s3}}}),
        json!({"cross_site_posts": ["/a"], "keep_immutable": 0, "headers": {"/": {"a": "b"}}}),
    ] {
        let mut bucket = Bucket::new();
        bucket
            .store
            .put(Row::named(kvdb_rows::kv::Table::Secret, "KEY").encode(BUCKET), "secret".into());
        let push = Push {
            config: serde_json::from_value(config.clone()).unwrap(),
            scripts: Default::default(),
            files: Default::default(),
            message: String::new(),
            replaces: None,
            cluster: bucket.cluster.to_owned(),
        };
        bucket.run(|txn| push.run(txn)).unwrap();
        assert_eq!(
            bucket.run(crate::features::apps::push::describe).unwrap().unwrap().config,
            push.config
        );
    }
}

#[test]
fn retry_after_delays_a_send_and_keeps_its_jitter() {
    let wakes = [0, 7777].map(|seed| {
        let (mut bucket, id) = (Bucket::new(), id("a"));
        bucket.put("a", json!({"endpoint": "pay"})).unwrap();
        let job = bucket.job("a").unwrap();
        bucket.run(|txn| step::claim(txn, &id, &job)).unwrap();
        let headers = vec![("retry-after".to_owned(), "600".to_owned())];
        let (version, response) =
            (bucket.revision, Response { status: 429, headers, ..Response::default() });
        assert_eq!(step::endpoint_pause_ms(&response, START), Some(300_000));
        bucket.run(|txn| step::settle(txn, &id, version, &response, seed)).unwrap();
        bucket.job("a").unwrap().wake - START
    });
    assert_eq!(wakes, [600_000, 607_777]);
}

mod ci {
    use super::*;

    proptest! {
        /// The model is the order of each queue.
        #[test]
        fn only_the_first_job_of_a_queue_is_active(actions in prop::collection::vec((0..4u8, 0..6u8, 0..2usize, any::<bool>()), 1..60)) {
            let (mut bucket, mut queues) = (Bucket::new(), [Vec::new(), Vec::new()]);
            for (action, job, queue, flag) in actions {
                let (name, queue_name) = (job.to_string(), ["q", "q1"][queue]);
                let is_new = action < 2 && bucket.put(&name, if flag { json!({"script": "s", "queue": queue_name, "attempts": 1}) } else { json!({"endpoint": "pay", "reply": "s", "queue": queue_name}) }).is_ok();
                match action {
                    2 if bucket.state(&name) != "gone" => bucket.change(&Change::Cancel(id(&name))).unwrap(),
                    3 if matches!(bucket.job(&name).map(|job| job.state), Some(State::Scheduled)) => _ = bucket.step(&name, if flag { 200 } else { 500 }),
                    _ => {}
                }
                if is_new || bucket.state(&name) == "gone" {
                    queues.iter_mut().for_each(|queue| queue.retain(|other| *other != name));
                }
                queues[queue].extend(is_new.then_some(name));
                for (position, name) in queues.iter().flat_map(|queue| queue.iter().enumerate()) {
                    prop_assert_eq!(bucket.state(name) == "queued", position > 0);
                }
            }
        }
    }
}
