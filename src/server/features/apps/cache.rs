//! Caches the responses of the paths that an app declares.
//!
//! Nothing invalidates an entry. Instead, each request validates it against its own linearizable view: either the bucket has the
//! same revision, or the entry's reads give the same results. Scripts, secrets and sessions are rows too, so a push or a logout
//! needs no rule. A call has three other inputs:
//! - The request. The handler receives only the parts that are in the key.
//! - The clock. An entry ends when a time or a TTL that it has read would differ.
//! - Random values. Such a response is not stored.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use kvdb_engine::eval::diagnostics::logs::{LogKind, Logged};
use kvdb_engine::features::apps::App;
use kvdb_engine::reads::read_log::{LoggingView, ReadLog};
use kvdb_engine::script::{AppRequest, HttpRequest, ScriptCall};
use kvdb_engine::transaction::Transaction;
use kvdb_engine::values::response::{REFUSED_WRITES, Response};
use kvdb_node::database::{Database, ViewRun};
use kvdb_rows::error::Result;
use kvdb_rows::kv::ScriptName;
use kvdb_rows::mutant::Mutant;
use kvdb_rows::{encoding, mutant};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use serde::Serialize;
use sha2::{Digest, Sha256};

use crate::features::apps::metrics;

/// Maximum size of all entries, and of one.
const BYTES_MAX: u64 = 32 << 20;
const ENTRY_BYTES_MAX: usize = 256 << 10;
/// Memory of an entry besides its response and its reads.
const ENTRY_OVERHEAD: usize = 256;
/// The expected number of entries. The cache divides its memory into more shards if this is larger.
const ENTRIES: usize = 1024;

type Key = [u8; 32];

/// The cached responses of all apps on this node.
pub(crate) struct ResponseCache {
    database: Database,
    /// `None` marks a key that was seen once. Requests that never repeat are then not worth a log of their reads.
    entries: Cache<Key, Option<Arc<Entry>>, BySize>,
    hits: AtomicU64,
    misses: AtomicU64,
}

struct Entry {
    response: Response,
    route: Option<String>,
    reads: ReadLog,
    /// The times at which the response is the same.
    valid: std::ops::Range<u64>,
    /// A revision of the bucket at which the reads are known to hold.
    revision: AtomicU64,
}

#[derive(Clone)]
struct BySize;

impl Weighter<Key, Option<Arc<Entry>>> for BySize {
    fn weight(&self, _: &Key, entry: &Option<Arc<Entry>>) -> u64 {
        (ENTRY_OVERHEAD + entry.as_ref().map_or(0, |entry| entry.bytes())) as u64
    }
}

impl Entry {
    fn bytes(&self) -> usize {
        let headers = self
            .response
            .headers
            .iter()
            .map(|header| size_of_val(header) + header.0.len() + header.1.len());
        self.response.body.len() + headers.sum::<usize>() + self.reads.bytes()
    }

    fn holds_in(&self, txn: &Transaction) -> Result<bool> {
        let revision = txn.read_revision();
        let holds = (self.valid.contains(&txn.now()) || mutant::is(Mutant::CacheIgnoresDeadline))
            && (self.revision.load(Ordering::Relaxed) == revision || self.reads.holds_in(txn)?);
        if holds {
            self.revision.fetch_max(revision, Ordering::Relaxed);
        }
        Ok(holds)
    }
}

impl ResponseCache {
    pub(crate) fn new(database: Database) -> Self {
        let entries = Cache::with_weighter(ENTRIES, BYTES_MAX, BySize);
        ResponseCache { database, entries, hits: 0.into(), misses: 0.into() }
    }

    /// Runs an app's `main` on a view, unless a stored response is still right. Returns true for such a hit. The call must be
    /// [restricted](ScriptCall::restrict) to the path's rule.
    pub(crate) async fn run_cached(
        &self,
        app: &App,
        call: &ScriptCall,
        mut txn: Transaction,
    ) -> Result<(ViewRun, bool)> {
        let key = self.cache_key(&txn, &call.request)?;
        let (found, now) = (self.entries.get(&key), txn.now());
        if let Some(Some(entry)) = &found
            && entry.holds_in(&txn)?
        {
            self.hits.fetch_add(1, Ordering::Relaxed);
            return Ok((self.replay(entry, app.main.as_ref(), call, &txn), true));
        }
        self.misses.fetch_add(1, Ordering::Relaxed);
        let logging = found
            .is_some()
            .then(|| LoggingView::attach(&mut txn, self.database.host().clock.seed()));
        let run = self.database.run_app(call, txn).await;
        let entry = match (&run.result, logging) {
            // A failure is logged by itself, and a pending expiry passes.
            (Err(_), _) => Ok(None),
            (Ok(response), _) if response.status >= 500 || run.saw_pending_expiry => Ok(None),
            (Ok(response), logging) => check_storable(&run, response).and_then(|()| {
                logging.map(|logging| entry_of(&run, response, call, now, &logging)).transpose()
            }),
        };
        if let Err(why) = &entry {
            self.warn_once(
                app,
                call,
                &run,
                &format!("the response was not cached, because {why}"),
            )?;
        }
        self.entries.insert(key, entry.unwrap_or_default());
        Ok((run, false))
    }

    fn cache_key(&self, txn: &Transaction, request: &HttpRequest) -> Result<Key> {
        // No `..` here: whoever adds a field must decide whether it separates callers. `kvdb.var` follows from these.
        let HttpRequest { flags: _, method, path, headers, body, fields, app, cause: _ } = request;
        let app = app.as_ref().map(
            |AppRequest { base, raw_path, query, bound_to, form_error, route: _ }| {
                (base, raw_path, query, bound_to, form_error)
            },
        );
        let headers = if mutant::is(Mutant::CacheIgnoresHeaders) { &[] } else { &headers[..] };
        // A resync replaces corrupt rows without changing their bucket's revision.
        digest(&(
            "response",
            txn.bucket(),
            self.database.resyncs(),
            method,
            path,
            headers,
            body,
            fields,
            app,
        ))
    }

    fn replay(
        &self,
        entry: &Entry,
        script: Option<&ScriptName>,
        call: &ScriptCall,
        txn: &Transaction,
    ) -> ViewRun {
        if let Some((app, route)) = call.request.app.as_ref().zip(entry.route.as_ref()) {
            app.route.get_or_init(|| route.clone());
        }
        script.into_iter().for_each(|script| self.database.stats().count_hit(txn.bucket(), script));
        ViewRun::without_script(
            txn.bucket(),
            Ok(Response { revision: txn.read_revision(), ..entry.response.clone() }),
        )
    }

    /// Adds a line to the bucket's log, about once for each route and push.
    fn warn_once(&self, app: &App, call: &ScriptCall, run: &ViewRun, warning: &str) -> Result<()> {
        let (key, entries) = (
            digest(&("warning", run.bucket, app.version, call.request.route(), warning))?,
            &self.entries,
        );
        if entries.get(&key).is_none() {
            entries.insert(key, None);
            let call = ScriptCall {
                name: run.script.as_ref().unwrap_or(&call.name).clone(),
                ..call.clone()
            };
            self.database.stats().logs.push(
                run.bucket,
                Logged::new(
                    &call,
                    self.database.now_ms(),
                    LogKind::Line,
                    format!("warning: {warning}"),
                ),
            );
        }
        Ok(())
    }

    /// Updates the metrics of the response cache.
    pub(crate) fn observe_cache(&self) {
        let ResponseCache { entries, hits, misses, .. } = self;
        metrics::observe_cache(
            hits.load(Ordering::Relaxed),
            misses.load(Ordering::Relaxed),
            entries.weight(),
        );
    }
}

fn digest(parts: &impl Serialize) -> Result<Key> {
    Ok(Sha256::digest(encoding::encode(parts)?).into())
}

/// Fails with the reason if a replay of the response would differ from another run.
fn check_storable(run: &ViewRun, response: &Response) -> std::result::Result<(), &'static str> {
    let has_header = |wanted| response.headers.iter().any(|(name, _)| name == wanted);
    let reasons = [
        (run.inputs.is_live || run.watched.is_some(), "it is a live query or a watch"),
        (
            run.inputs.reads_exact_time,
            "it reads the time in milliseconds: `os.time()` would allow a second",
        ),
        (run.inputs.is_random, "it uses a random value"),
        (run.has_logged, "it logs a line or a warning"),
        (has_header("set-cookie"), "it sets a cookie"),
        (has_header(REFUSED_WRITES), "it tries to write"),
        (response.body.len() > ENTRY_BYTES_MAX, "it is larger than 256 KiB"),
    ];
    reasons.into_iter().find(|(applies, _)| *applies).map_or(Ok(()), |(_, why)| Err(why))
}

fn entry_of(
    run: &ViewRun,
    response: &Response,
    call: &ScriptCall,
    now: u64,
    logging: &LoggingView,
) -> std::result::Result<Arc<Entry>, &'static str> {
    let reads = logging
        .finish()
        .filter(|reads| reads.bytes() <= ENTRY_BYTES_MAX)
        .ok_or("it reads too much data")?;
    let end = reads.expires_at.into_iter().chain(run.inputs.changes_at).min().unwrap_or(u64::MAX);
    Ok(Arc::new(Entry {
        // The script's buffer may be much larger than its content.
        response: Response { body: Bytes::copy_from_slice(&response.body), ..response.clone() },
        route: call.request.route().map(str::to_owned),
        reads,
        valid: now..end,
        revision: response.revision.into(),
    }))
}
