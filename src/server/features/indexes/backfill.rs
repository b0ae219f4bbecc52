//! Drives the work that visits every record under a prefix: builds and deletions of indexes, and migrations.

use std::sync::Arc;

use futures::future::join_all;
use futures::stream::{self, StreamExt};
use kvdb_engine::eval::{BatchTime, BucketRequest};
use kvdb_engine::features::indexes::migration::{Migration, MigrationState};
use kvdb_engine::script::{CallKind, HttpRequest, ScriptCall};
use kvdb_engine::transaction;
use kvdb_node::database::driver::{Progress, Work};
use kvdb_node::database::{Database, Next};
use kvdb_replica::raft::applied_index;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::{BucketId, ScriptName, SharedView, store};
use tokio::sync::Semaphore;

use crate::features::indexes::metrics;

/// Buckets that take a step at the same time.
const BUCKETS_AT_A_TIME: usize = 8;
/// Maximum keys of a migration that are committed together.
const BATCH_KEYS_MAX: usize = 256;
/// While clients write, each batch is followed by a pause of this many times its running time.
const PAUSE_FACTOR: u32 = 3;

/// The maximum scale of a build's step. RocksDB inserts long sorted runs faster: this scale saves about a quarter of a
/// build's CPU time, and a much larger one mostly costs memory.
const SCALE_MAX: usize = 4;
/// A step is at most this fraction of the work before it.
const SCALE_SHARE: usize = 16;

/// Lets a build's steps grow until the first write by anything else, in any bucket: large steps would delay the next ones too.
#[derive(Default)]
struct StepScale {
    /// The sum of the scales so far.
    total: usize,
    /// The applied index after the last step.
    index: Option<u64>,
    has_met_writes: bool,
}

impl StepScale {
    fn next(&self) -> usize {
        if self.has_met_writes { 1 } else { (self.total / SCALE_SHARE).clamp(1, SCALE_MAX) }
    }

    /// Notes that the log has reached `index`, and that up to `own` of its new entries are steps.
    fn note(&mut self, own_steps: u64, index: u64) {
        self.total += self.next();
        self.has_met_writes |=
            self.index.replace(index).is_some_and(|last| index > last + own_steps);
    }
}

struct Backfill {
    database: Database,
    bucket: BucketId,
    turns: Arc<Semaphore>,
    batch_keys: usize,
    scale: StepScale,
}

/// The work that a bucket has left.
struct Pending {
    has_builds: bool,
    /// The script of the running migration. There is at most one.
    migration: Option<String>,
}

impl Pending {
    fn of(view: &SharedView, bucket: BucketId) -> Result<Self> {
        let txn = transaction::read_only(Arc::clone(view), bucket, 0)?;
        let mut txn = txn.ok_or_else(|| Error::not_found(Missing::Bucket, bucket.0.to_string()))?;
        let running = Migration::list(&mut txn)?
            .into_iter()
            .find(|migration| migration.state == MigrationState::Running);
        Ok(Pending {
            has_builds: txn.catalog()?.is_some_and(|catalog| catalog.has_work()),
            migration: running.map(|migration| migration.script),
        })
    }

    fn is_empty(&self) -> bool {
        !self.has_builds && self.migration.is_none()
    }
}

impl Work for Backfill {
    type News = ();

    async fn step(&mut self, (): ()) -> Result<Progress> {
        let Backfill { database, bucket, .. } = &*self;
        let turn = self.turns.acquire().await;
        let pending = Pending::of(&database.state().view(), *bucket)?;
        if pending.is_empty() {
            return Ok(Progress::Done);
        }
        // Clients wait only while the steps run. The time until they commit must not shrink the batch.
        let time = Arc::new(BatchTime::default());
        let mut steps = Vec::from_iter(
            pending
                .has_builds
                .then(|| BucketRequest::BuildIndex(self.scale.next(), Arc::clone(&time))),
        );
        if let Some(script) = pending.migration {
            let call = ScriptCall::new(
                ScriptName::parse(&script)?,
                Default::default(),
                HttpRequest::default(),
            );
            steps.extend(std::iter::repeat_n(
                BucketRequest::MigrateKey(call.of_kind(CallKind::Migration), Arc::clone(&time)),
                self.batch_keys,
            ));
        }
        let revision = || {
            Ok::<_, Error>(
                store::meta(&database.state().latest(), *bucket)?.map_or(0, |meta| meta.revision),
            )
        };
        let own_steps = steps.len() as u64;
        let expected = revision()? + own_steps;
        let results =
            join_all(steps.into_iter().map(|step| database.executor().step(*bucket, step))).await;
        let has_clients = revision()? > expected;
        self.scale.note(own_steps, applied_index(&database.state().latest())?);
        drop(turn);
        results.into_iter().try_for_each(|result| result.map(drop))?;
        metrics::count_index_build_steps(pending.has_builds.into());
        let batch_keys =
            if time.is_used_up() { self.batch_keys * 3 / 4 } else { self.batch_keys * 2 };
        self.batch_keys = batch_keys.clamp(1, BATCH_KEYS_MAX);
        // Not `Progress::Wait`: the wakeups of these very steps would end it.
        if has_clients {
            tokio::time::sleep(time.total() * PAUSE_FACTOR).await;
        }
        Ok(Progress::More)
    }
}

/// Runs until this node stops leading.
pub(crate) async fn run(database: &Database) -> Next {
    let wakeups = stream::repeat(()).then(|()| database.executor().agenda().backfills.take());
    let turns = Arc::new(Semaphore::new(BUCKETS_AT_A_TIME));
    database
        .drive(
            |_, view, bucket, _| Ok(!Pending::of(view, bucket)?.is_empty()),
            wakeups.flat_map(stream::iter).boxed(),
            |bucket| Backfill {
                database: database.clone(),
                bucket,
                turns: Arc::clone(&turns),
                batch_keys: 8,
                scale: StepScale::default(),
            },
        )
        .await;
    Next::Interval
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_grow_until_something_else_writes() {
        let (mut scale, mut index, mut scales) = (StepScale::default(), 100, Vec::new());
        for others in [[0; 120], [1; 120], [0; 120]].concat() {
            scales.push(scale.next());
            index += 1 + others;
            scale.note(1, index);
        }
        assert_eq!(scales[..32], [1; 32]);
        assert!(scales[..=120].is_sorted() && scales[120] == SCALE_MAX, "{scales:?}");
        assert_eq!(scales[121..], [1; 239]);
    }
}
