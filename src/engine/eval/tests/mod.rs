//! The specification of `eval`: golden scripts in `testscripts`, and a property test of reruns.
//!
//! Each script begins with the bucket `b`, whose secret key is `s` and whose write key is `w`. It has the endpoint `p`, the
//! secret `S`, and the script `job`, which fails if it has arguments. Each line evaluates one request, prints its command and its response, and applies the command.
//!
//! ```text
//! run SCRIPT [body=] [HEADER=VALUE…] [signed=KEY]   calls a script; `signed` adds an HMAC of x-timestamp and the body
//! resume [BODY]             does the work that the last suspended call waits for, and runs it again
//! set | incr | delete | put-script …                the operations of `engine/golden/`
//! create NAME | drop | policy max_keys=N | secret-key KEY | bind HOST | cluster-token NAME | revoke ID
//! job ID | settle ID STATUS | cancel ID | index NAME JSON | build | migration SCRIPT PREFIX | migrate SCRIPT
//! tick | sweep ROWS | version N | restore | wait MS
//! ```
//!
//! A request takes `as=KEY` (default `s`), `key=IDEMPOTENCY-KEY`, and `apply=no` to leave its command in the overlay.
//! `UPDATE_GOLDENFILES=1 make test` rewrites the expected output: read the difference.

mod call_cache;
mod golden;
mod reruns;
mod retries;
mod script_tokens;
mod time_reset;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kvdb_rows::error::Result;
use kvdb_rows::kv;
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::{
    BucketId, BucketName, Command, CommandId, DIRECTORY, ScriptName, SharedView, store,
};
use sha2::{Digest, Sha256};

pub(crate) use super::*;
use crate::eval::diagnostics::stats::Stats;
use crate::features::apps::push;
use crate::operations::idempotency;
use crate::operations::idempotency::IdempotencyKey;
use crate::outbound::exchange;
use crate::policy::{Credential, PolicyPatch};
use crate::script::suspension::Suspension;
use crate::script::suspension::password::HashCost;
use crate::script::{Entropy, HttpRequest, ScriptCall, Vm, Watchdog};
use crate::secrets::SecretName;
use crate::transaction;
use crate::transaction::Transaction;

pub(crate) const CLUSTER: &str = "cluster";
const JOB: &str = "kvdb.set('done', kvdb.job.id) assert(not kvdb.job.args)";

/// A leader without a log or threads.
pub(crate) struct Leader {
    pub(crate) store: MemoryStore,
    pub(crate) bucket: BucketId,
    pub(crate) overlays: BTreeMap<BucketId, Overlay>,
    pub(crate) proposed: Vec<Command>,
    sequence: Cell<u64>,
    draws: Cell<u64>,
    pub(crate) now: u64,
    pub(crate) stats: Stats,
    pub(crate) vm: Option<Vm>,
    /// The node's limits on the keys and the bytes of a bucket.
    pub(crate) quotas: [u64; 2],
}

struct NoTimeLimit;

impl Watchdog for NoTimeLimit {
    fn check(&self) -> Result<()> {
        Ok(())
    }
}

pub(crate) fn name(text: &str) -> ScriptName {
    ScriptName::parse(text).unwrap()
}

pub(crate) fn call(script: &str, request: HttpRequest) -> ScriptCall {
    ScriptCall::new(name(script), BTreeMap::new(), request)
}

impl Leader {
    pub(crate) fn new() -> Self {
        let mut leader = Leader {
            store: MemoryStore::default(),
            bucket: BucketId(2),
            overlays: BTreeMap::new(),
            proposed: Vec::new(),
            sequence: Cell::new(1),
            draws: Cell::new(0),
            now: 1_000_000,
            stats: Stats::new(Duration::MAX),
            vm: None,
            quotas: [0; 2],
        };
        let [secret_key, write_key, signing_key] = ["s", "w", "g"].map(|key| Some(key.to_owned()));
        let policy = PolicyPatch { secret_key, write_key, signing_key, ..PolicyPatch::default() };
        leader.commit(BucketRequest::Maintenance(Maintenance::RaiseVersion(
            kvdb_rows::version::FLOOR,
        )));
        leader.commit(BucketRequest::CreateBucket(BucketName::parse("b").unwrap(), policy.into()));
        leader.operate(Operation::SetSecret(
            SecretName::parse("S").unwrap(),
            Some("hunter22".into()),
        ));
        leader.operate(Operation::Push(Box::new(push::Push {
            config: serde_json::from_str(r#"{"endpoints": {"p": {"url": "http://127.0.0.1:1"}}}"#)
                .unwrap(),
            scripts: [(
                name("job"),
                push::Content { sha256: Sha256::digest(JOB).into(), data: Some(JOB.to_owned()) },
            )]
            .into(),
            files: BTreeMap::new(),
            message: String::new(),
            replaces: None,
            cluster: CLUSTER.to_owned(),
        })));
        leader
    }

    pub(crate) fn request(&self, kind: BucketRequest, key: Option<IdempotencyKey>) -> Request {
        let seed = self.sequence.get();
        Request::new(kind, key, seed, || Entropy([seed as u8; 32]))
    }

    /// Evaluates a request, and proposes its command.
    pub(crate) fn evaluate(&mut self, request: &Request) -> Evaluation {
        let bucket = match request.kind {
            BucketRequest::CreateBucket(..)
            | BucketRequest::BindHost(..)
            | BucketRequest::CreateClusterToken(_)
            | BucketRequest::RevokeClusterToken(_)
            | BucketRequest::Maintenance(Maintenance::RaiseVersion(_)) => DIRECTORY,
            _ => self.bucket,
        };
        let view: SharedView = Arc::new(self.store.clone());
        let meta = store::meta(&*view, bucket).unwrap().unwrap();
        let overlay = self.overlays.entry(bucket).or_default();
        // As in a turn, the view stays the same until commands are applied.
        if self.proposed.iter().all(|command| command.bucket != bucket) {
            overlay.trim(&meta);
        }
        overlay.caches.share_between_calls();
        let limits = Limits {
            script: crate::script::Limits {
                fuel: 100_000,
                // A profile also starts after a part of this time, so a short stall would change its counts.
                time_ms: 60_000,
                memory_bytes: 8 << 20,
                output_bytes: 1 << 20,
                value_bytes: 1 << 20,
            },
            bucket_keys_max: self.quotas[0],
            bucket_bytes_max: self.quotas[1],
            idempotency: idempotency::Limits { seconds: 60, records_max: 20, bytes_max: 1 << 20 },
        };
        let mut context = Context {
            request,
            bucket,
            view: &view,
            meta: &meta,
            now: self.now,
            next_id: &|| CommandId { term: 1, seq: self.sequence.replace(self.sequence.get() + 1) },
            entropy: &|| {
                Entropy(
                    Sha256::digest(self.draws.replace(self.draws.get() + 1).to_be_bytes()).into(),
                )
            },
            limits: &limits,
            stats: &self.stats,
            vm: &mut self.vm,
            watchdog: Rc::new(NoTimeLimit),
        };
        let mut evaluation = evaluate(&mut context, std::mem::take(overlay));
        *overlay = std::mem::take(&mut evaluation.overlay);
        if let Output::Wrote(Written { command, delta }, _) = &evaluation.output {
            self.proposed.push(command.clone());
            Written { command: command.clone(), delta: *delta }.add_to(overlay);
        }
        evaluation
    }

    pub(crate) fn apply(&mut self) {
        for command in self.proposed.drain(..) {
            let outcome = kv::apply(&mut self.store, 1, command.id.seq, &command).unwrap();
            assert_ne!(outcome, kv::Outcome::Conflict);
        }
        let named = store::bucket_id(&self.store, &BucketName::parse("b").unwrap()).unwrap();
        self.bucket = named.unwrap_or(self.bucket);
    }

    /// Runs a request that must succeed.
    pub(crate) fn commit(&mut self, kind: BucketRequest) {
        match self.evaluate(&self.request(kind, None)).output {
            Output::Wrote(_, result) | Output::Read(result) => drop(result.unwrap()),
            _ => panic!("the request did not finish"),
        }
        self.apply();
    }

    pub(crate) fn operate(&mut self, operation: Operation) {
        self.commit(BucketRequest::Operation(operation, Credential::new("s"), None));
    }

    pub(crate) fn read(&self) -> Transaction {
        transaction::read_only(Arc::new(self.store.clone()), self.bucket, self.now)
            .unwrap()
            .unwrap()
    }
}

/// Does the executor's work between two runs. A fetch gets this body.
fn resume(request: &mut Request, work: Suspension, body: &str) {
    let response =
        exchange::Response { status: 200, body: body.to_owned().into(), ..Default::default() };
    match work {
        Suspension::Fetch(fetch) => request.add_response(*fetch, response),
        Suspension::Password(input) => {
            request.compute_hashes(Some(input), HashCost::Lowest).unwrap()
        }
        Suspension::Digest => request.compute_hashes(None, HashCost::Lowest).unwrap(),
    }
}
