//! Triggers as a leader runs them: for every writer, on net changes, and while they fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kvdb_rows::kv;
use kvdb_rows::kv::{Key, store};
use kvdb_rows::mutant::{Mutant, PLANTED};
use sha2::{Digest, Sha256};

use crate::api::ErrorCode;
use crate::eval::tests::{CLUSTER, Leader, call, name};
use crate::eval::{BucketRequest, Maintenance, Output, StepResult};
use crate::features::indexes::migration;
use crate::features::jobs;
use crate::features::jobs::JobId;
use crate::features::jobs::request::{Action, Step};
use crate::operations::batch::BatchOperation;
use crate::operations::operation::{Condition, Operation};
use crate::operations::prefix::DeletePrefix;
use crate::policy::Credential;
use crate::script::{CallKind, HttpRequest};
use crate::transaction::{Lifetime, ListRange};
use crate::values::number::Number;

const COVER: &str = "triggers.t = {prefix = 'c:', script = 't'}";
/// Keeps a feed, and then does what the key `verdict` says.
const FEED: &str = "for c in kvdb.changes() do
        kvdb.set(`feed:{select(2, kvdb.incr('n', 1)) + 1e6}`, `{c.event} {c.key} {c.old} {c.new} {c.caller}`)
    end
    local verdict = kvdb.get('verdict')
    if verdict == 'reject' then kvdb.abort(404, 'no') end
    assert(verdict ~= 'fail', 'boom')";

pub(crate) fn with_app(config: &str, scripts: &[(&str, &str)]) -> Leader {
    let mut leader = Leader::new();
    leader.operate(push(config, scripts));
    leader
}

pub(crate) fn push(config: &str, scripts: &[(&str, &str)]) -> Operation {
    let content = |source: &str| crate::features::apps::push::Content {
        sha256: Sha256::digest(source).into(),
        data: Some(source.to_owned()),
    };
    Operation::Push(Box::new(crate::features::apps::push::Push {
        config: toml::from_str(config).unwrap(),
        scripts: scripts
            .iter()
            .map(|(script_name, source)| (name(script_name), content(source)))
            .collect(),
        files: BTreeMap::new(),
        message: String::new(),
        replaces: None,
        cluster: CLUSTER.to_owned(),
    }))
}

fn key(text: &str) -> Key {
    Key::parse(bytes::Bytes::from(text.to_owned())).unwrap()
}

fn set(key_text: &str, value: &str) -> Operation {
    let (lifetime, condition) = (Lifetime::default(), Condition::Any);
    Operation::Set {
        key: key(key_text),
        value: value.to_owned().into(),
        content_type: None,
        lifetime,
        condition,
    }
}

fn value_of(row: &[u8]) -> String {
    String::from_utf8_lossy(
        &kvdb_rows::encoding::decode::<kv::Record>("record", row).unwrap().value,
    )
    .into_owned()
}

fn owner(operation: Operation) -> BucketRequest {
    BucketRequest::Operation(operation, Credential::new("s"), None)
}

impl Leader {
    /// Returns the status and the text of a response.
    fn outcome(&mut self, kind: BucketRequest) -> (u16, String) {
        let (Output::Wrote(_, result) | Output::Read(result)) =
            self.evaluate(&self.request(kind, None)).output
        else {
            panic!("the request did not finish");
        };
        self.apply();
        match result {
            Ok(response) => (response.status, String::from_utf8_lossy(&response.body).into_owned()),
            Err(failure) => {
                (ErrorCode::of(&failure.error).status().as_u16(), failure.error.to_string())
            }
        }
    }

    fn upload(&mut self, script_name: &str, source: &str) -> BucketRequest {
        let (mode, condition) = (Default::default(), Condition::Any);
        self.operate(Operation::PutScript {
            name: name(script_name),
            source: source.to_owned(),
            mode,
            condition,
        });
        BucketRequest::Run(call(script_name, HttpRequest::default()), Credential::new("s"))
    }

    fn script(&mut self, source: &str) -> (u16, String) {
        let run = self.upload("s", source);
        self.outcome(run)
    }

    fn values(&self, prefix: &'static str) -> Vec<String> {
        let (txn, range) =
            (self.read(), ListRange { prefix: prefix.into(), ..ListRange::default() });
        let rows = txn.steps(&range).filter_map(|step| step.unwrap().1);
        rows.map(|row| value_of(&row)).collect()
    }

    /// Sweeps until nothing is due, and returns the number of postponements.
    fn sweep(&mut self) -> usize {
        let mut postponements = 0;
        loop {
            let sweep = BucketRequest::Maintenance(Maintenance::SweepInTurn { rows: 200 });
            let step = self.evaluate(&self.request(sweep, None)).step;
            self.apply();
            match step {
                StepResult::Done => return postponements,
                step => postponements += usize::from(step == StepResult::Failed),
            }
        }
    }
}

/// The row of a request in the table of writers. A new kind does not compile until it has one here, or is known to write no key.
fn writer_of(kind: &BucketRequest) -> Option<&'static str> {
    use crate::eval::request::{BucketRequest as B, Maintenance as M};
    use crate::operations::operation::Operation as O;
    Some(match kind {
        B::Operation(O::Set { .. }, ..) => "set",
        B::Operation(O::Increment { .. }, ..) => "increment",
        B::Operation(O::Delete { .. }, ..) => "delete",
        B::Operation(O::Batch(_), ..) => "txn",
        B::Operation(O::DeletePrefix(_), ..) => "prefix",
        B::Run(..) => "script",
        B::Step(_) => "job",
        B::MigrateKey(..) => "migration",
        B::Maintenance(M::Sweep { .. } | M::SweepInTurn { .. } | M::ResetTime) => "sweep",
        // Covered names get 400, and a copy fires nothing.
        B::Coordinate(..) | B::Place(_) => return None,
        B::Operation(
            O::PutScript { .. }
            | O::RollBack { .. }
            | O::DeleteScript { .. }
            | O::Push(_)
            | O::SetSecret(..)
            | O::ChangeJobs(_)
            | O::ChangeIndex(_)
            | O::Migrate(..)
            | O::MintToken(_)
            | O::NameToken(_)
            | O::Rotate(_)
            | O::RevokeToken { .. }
            | O::ChangePolicy(_)
            | O::DeleteBucket,
            ..,
        )
        | B::WithoutRoom(..)
        | B::ReplaceSecretKey(_)
        | B::CreateBucket(..)
        | B::BindHost(..)
        | B::CreateClusterToken(_)
        | B::RevokeClusterToken(_)
        | B::ChangeJobs(_)
        | B::BuildIndex(..)
        | B::RenewBounds(_)
        | B::RaiseRevision(..)
        | B::Maintenance(M::Tick { .. } | M::RaiseVersion(_) | M::SetClockDoubt(_)) => return None,
    })
}

/// Each writer with the change that it makes to `c:1`, which holds 1.
const WRITERS: [(&str, &str); 9] = [
    ("set", "set c:1 1 2 key"),
    ("increment", "set c:1 1 2 owner"),
    ("delete", "delete c:1 1 nil owner"),
    ("txn", "delete c:1 1 nil owner"),
    ("prefix", "delete c:1 1 nil owner"),
    ("script", "set c:1 1 2 owner"),
    ("job", "set c:1 1 2 nil"),
    ("migration", "set c:1 1 2 nil"),
    ("sweep", "expire c:1 1 nil nil"),
];

fn request_of(writer: &str, leader: &mut Leader) -> BucketRequest {
    let (run, condition) = (leader.upload("two", "kvdb.set('c:1', 2, {ttl = 0})"), Condition::Any);
    match writer {
        "set" => BucketRequest::Operation(set("c:1", "2"), Credential::new("w"), None),
        "increment" => owner(Operation::Increment {
            key: key("c:1"),
            by: Number::parse(b"1").unwrap(),
            lifetime: Lifetime::default(),
            condition,
        }),
        "delete" => owner(Operation::Delete { key: key("c:1"), condition }),
        "txn" => owner(Operation::Batch(vec![BatchOperation::Delete { key: key("c:1") }])),
        "prefix" => owner(Operation::DeletePrefix(DeletePrefix {
            prefix: "c".into(),
            cursor: None,
            limit: 10,
            dry_run: false,
        })),
        "script" => run,
        "job" => {
            assert_eq!(leader.script("kvdb.schedule('job', nil, {id = 'j'})").0, 200);
            let id = JobId::parse("j").unwrap();
            let job = jobs::read(&mut leader.read(), &id).unwrap().unwrap();
            let (version, action) = (job.version, Action::of(&id, job, &Arc::default()));
            BucketRequest::Step(Box::new(Step { id, version, cluster: CLUSTER.into(), action }))
        }
        "migration" => {
            let start = migration::Start { prefix: "c:".to_owned(), ..Default::default() };
            leader.operate(Operation::Migrate(name("two"), Some(Box::new(start))));
            BucketRequest::MigrateKey(
                call("two", HttpRequest::default()).of_kind(CallKind::Migration),
                Arc::default(),
            )
        }
        _ => {
            leader.now += 5000;
            BucketRequest::Maintenance(Maintenance::SweepInTurn { rows: 10 })
        }
    }
}

#[test]
fn no_writer_commits_a_change_that_its_trigger_has_not_accepted() {
    for (writer, change) in WRITERS {
        for (verdict, status, text) in [
            ("accept", 200, ""),
            ("reject", 400, "rejected by trigger `t`: no"),
            ("fail", 500, "trigger `t` failed"),
        ] {
            let mut leader = with_app(COVER, &[("t", ""), ("job", "kvdb.set('c:1', 2)")]);
            leader.script(&format!(
                "kvdb.set('c:1', 1, {{ttl = 5}}) kvdb.set('verdict', '{verdict}')"
            ));
            leader.upload("t", FEED);
            let (request, context) =
                (request_of(writer, &mut leader), format!("{writer}, {verdict}"));
            assert_eq!(writer_of(&request), Some(writer));
            let (got, message) = leader.outcome(request);
            if !matches!(writer, "job" | "migration" | "sweep") {
                assert!(
                    got / 100 == status / 100
                        && message.contains(text)
                        && (got < 400 || got == status),
                    "{context}: {got} {message}"
                );
                assert_eq!(
                    message.contains("boom"),
                    verdict == "fail" && writer != "set",
                    "{context}: {message}"
                );
            }
            let is_accepted = verdict == "accept";
            assert_eq!(
                leader.values("feed:"),
                Vec::from_iter(is_accepted.then_some(change)),
                "{context}"
            );
            let row = store::row(&leader.store, leader.bucket, &kv::Row::key(&key("c:1"))).unwrap();
            assert_eq!(row.is_some_and(|row| value_of(&row) == "1"), !is_accepted, "{context}");
            assert_eq!(
                leader.stats.has_failing_trigger(),
                verdict == "fail" || (!is_accepted && writer == "sweep"),
                "{context}"
            );
        }
    }
}

fn feed_after(wait: u64, source: &str) -> Vec<String> {
    let mut leader = with_app(COVER, &[("t", "")]);
    leader.script("kvdb.set('c:1', 1, {ttl = 5})");
    leader.upload("t", FEED);
    leader.now += wait;
    assert_eq!(leader.script(source).0, 200);
    leader.sweep();
    leader.values("feed:").iter().map(|change| change.replace(" owner", "")).collect()
}

#[test]
fn a_trigger_sees_net_changes() {
    for (wait, source, changes) in [
        (
            0,
            "kvdb.set('c:2', 1) kvdb.set('c:2', 2) kvdb.set('c:0', 3) kvdb.set('d', 1)",
            &["set c:0 nil 3", "set c:2 nil 2"][..],
        ),
        (0, "kvdb.set('c:2', 1) kvdb.delete('c:2') kvdb.delete('c:3')", &[]),
        (0, "kvdb.delete('c:1') kvdb.set('c:1', 1)", &["set c:1 1 1"]),
        (0, "kvdb.expire('c:1', 9)", &["set c:1 1 1"]),
        (5000, "kvdb.set('c:1', 2)", &["expire c:1 1 nil nil", "set c:1 nil 2"]),
        (5000, "kvdb.delete('c:1')", &["expire c:1 1 nil nil"]),
    ] {
        assert_eq!(feed_after(wait, source), changes, "{source}");
    }
    PLANTED.set(Some(Mutant::TriggerMissesExpiry));
    assert_eq!(feed_after(5000, "kvdb.set('c:1', 2)"), ["set c:1 nil 2"]);
}

#[test]
fn a_trigger_writes_only_under_the_prefixes_of_later_ones() {
    let config = "triggers = {a = {prefix = 'a:', script = 'copy'}, b = {prefix = 'b:', script = 'copy'}, t = {prefix = 'c:', script = 't'}}";
    let copy = "for c in kvdb.changes() do if c.new == 'x' then kvdb.delete('a:1') else kvdb.set(c.new, 'c:1') end end";
    let mut leader = with_app(config, &[("copy", copy), ("t", FEED)]);
    assert_eq!(leader.outcome(owner(set("a:1", "b:1"))).0 / 100, 2);
    assert_eq!(leader.values("feed:"), ["set c:1 nil c:1 owner"]);
    for (key, value) in [("a:1", "a:2"), ("b:1", "a:2"), ("b:1", "x")] {
        let (status, message) = leader.outcome(owner(set(key, value)));
        assert!(status == 500 && message.contains("order of their names"), "{message}");
    }
}

#[test]
fn a_trigger_has_its_own_random_values_and_keeps_the_jobs_of_its_caller() {
    let source = "for c in kvdb.changes() do kvdb.set('id:' .. kvdb.uuid(), 1) require('@kvdb/queue').push('q', c.key) kvdb.schedule('t') end";
    let mut leader = with_app(
        &format!("{COVER}\ntriggers.u = {{prefix = 'c', script = 't'}}"),
        &[("t", source)],
    );
    leader.operate(set("c:1", ""));
    assert_eq!(leader.script("kvdb.set('c:2', 1) kvdb.set('id:' .. kvdb.uuid(), 1) require('@kvdb/queue').push('q', 'own')").0, 200);
    assert_eq!(leader.values("id:").len(), 5);
    let drain = "while true do local job = require('@kvdb/queue').take('q') if not job then break end kvdb.print(job.payload) end";
    assert_eq!(leader.script(drain).1, "c:1c:1ownc:2c:2");
}

#[test]
fn a_broken_trigger_is_contained_and_can_be_repaired() {
    for (source, status, part) in [
        ("while true do end", 500, "limit"),
        ("kvdb.commit()", 500, "trigger `t` failed"),
        ("kvdb.set('other', 1, {if_version = 9})", 500, "trigger `t` failed"),
        ("kvdb.print(misspelled)", 500, "misspelled"),
        ("kvdb.exit(503)", 400, "status 503"),
    ] {
        let mut leader = with_app(COVER, &[("t", source)]);
        let (got, message) = leader.outcome(owner(set("c:1", "")));
        assert!(got == status && message.contains(part), "{source}: {got} {message}");
        assert_eq!(leader.outcome(owner(Operation::DeleteScript { name: name("t") })).0, 409);
        leader.operate(set("d", ""));
        leader.operate(push(COVER, &[("t", "")]));
        leader.operate(set("c:1", ""));
    }
}

#[test]
fn only_the_owner_is_told_the_key() {
    let source =
        "for c in kvdb.changes() do if c.key == 'c:2' then kvdb.abort(400, 'a\\nb') end end";
    let mut leader = with_app(COVER, &[("t", source)]);
    leader.upload("s", "for n = 1, 3 do kvdb.set('c:' .. n, 1) end");
    let [owner, writer] = ["s", "w"].map(|secret| {
        leader
            .outcome(BucketRequest::Run(call("s", HttpRequest::default()), Credential::new(secret)))
            .1
    });
    assert_eq!(
        [owner, writer],
        ["rejected by trigger `t`: a; b (at the key `c:2`)", "rejected by trigger `t`: a; b"]
    );
}

#[test]
fn locks_queues_and_limits_cannot_be_covered() {
    let mut leader = with_app(COVER, &[("t", "")]);
    for call in [
        "lock').acquire(NAME)",
        "queue').push(NAME, '')",
        "limit').take(NAME, {limit = 1, per = 1})",
    ] {
        let [covered, free] = ["'c:1'", "'c'"]
            .map(|queue| leader.script(&format!("require('@kvdb/{}", call.replace("NAME", queue))));
        assert!(covered.1.contains("trigger `t` covers") && free.0 == 200, "{covered:?} {free:?}");
    }
}

#[test]
fn a_wrong_definition_is_rejected() {
    let mut leader = with_app("", &[]);
    for (config, part) in [
        ("triggers.t = {prefix = '', script = 't'}", "not empty"),
        ("triggers.t = {prefix = 'c', script = 'other'}", "other"),
        ("triggers.t = {prefix = 'c', script = 't', on = []}", "at least one"),
        ("main = 't'\ntriggers.t = {prefix = 'c', script = 't'}", "cannot be `main`"),
    ] {
        let (status, message) = leader.outcome(owner(push(config, &[("t", "")])));
        assert!(status == 400 && message.contains(part), "{message}");
    }
    assert!(leader.script("kvdb.changes()").1.contains("only in a trigger"));
}

fn expire_all_but_one(keys: usize) {
    let count = "for c in kvdb.changes() do assert(c.key ~= kvdb.get('bad')) kvdb.incr('fired:' .. c.old, 1) end";
    let mut leader =
        with_app("triggers.t = {prefix = 'c:', script = 't', on = ['expire']}", &[("t", count)]);
    for from in (0..keys).step_by(500) {
        assert_eq!(
            leader
                .script(&format!(
                    "for n = {from}, {from} + 499 do kvdb.set(`c:{{n}}`, n, {{ttl = 1}}) end"
                ))
                .0,
            200
        );
    }
    leader.operate(set("bad", "c:77"));
    let postponements = [1000, 1000, 500, 1000, 2000].map(|wait| {
        leader.now += wait;
        leader.sweep()
    });
    assert_eq!(
        (postponements, leader.values("fired:").len(), leader.values("c:").len()),
        ([1, 1, 0, 1, 0], keys - 1, 0)
    );
    leader.operate(set("bad", ""));
    leader.now += 600_000;
    assert_eq!(leader.sweep(), 0);
    let fired = leader.values("fired:");
    assert_eq!((fired.len(), BTreeSet::from_iter(fired)), (keys, ["1".to_owned()].into()));
    assert_eq!(store::meta(&leader.store, leader.bucket).unwrap().unwrap().counts.expiring, 0);
}

#[test]
fn one_failing_expiry_holds_up_no_other_and_fires_after_a_repair() {
    expire_all_but_one(2000);
}

mod nightly {
    use super::*;

    #[test]
    fn one_failing_expiry_among_100000() {
        expire_all_but_one(100_000);
    }
}
