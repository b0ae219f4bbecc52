//! Runs commands ahead of the log, as a leader does, and reads a key from the state.

use std::hint::black_box;
use std::sync::Arc;

use kvdb_engine::access::authority::grant;
use kvdb_engine::operations::operation::{Condition, Operation};
use kvdb_engine::policy::Credential;
use kvdb_engine::policy::permission::Permission;
use kvdb_engine::transaction;
use kvdb_engine::transaction::overlay::Overlay;
use kvdb_engine::transaction::{Finished, Lifetime, Transaction};
use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::{BucketMeta, BucketName, Key, SharedView, store};

use super::fixture::{self, BATCH, BUCKET, NOW};
use super::microbenchmark::Routine;

/// The jobs of one bucket, which run one on top of the other over the same view of the state.
struct Turn {
    view: SharedView,
    overlay: Overlay,
    applied: BucketMeta,
}

impl Turn {
    fn new() -> Result<Self> {
        let memory = fixture::memory()?;
        let mut overlay = Overlay::default();
        let applied = fixture::meta(&memory)?;
        overlay.trim(&applied);
        Ok(Turn { view: Arc::new(memory), overlay, applied })
    }

    /// Runs a batch of jobs; each sees the writes of those before it.
    fn run(&mut self, job: impl Fn(usize, &mut Transaction) -> Result<()>, encoded: bool) {
        for number in 0..BATCH {
            let overlay = std::mem::take(&mut self.overlay);
            let mut txn = Transaction::new(Arc::clone(&self.view), BUCKET, overlay, NOW);
            job(number, &mut txn).expect("the job is sound");
            let Finished { mut overlay, writes, delta, .. } = txn.finish();
            let id = fixture::command_id(number);
            if encoded {
                let command = fixture::command(number, overlay.head(), writes.clone());
                black_box(encoding::encode(&command).expect("it is small"));
            }
            overlay.push(id, NOW, writes, delta);
            self.overlay = overlay;
        }
        self.applied.head = self.overlay.head();
        self.overlay.trim(&self.applied);
    }
}

pub(super) fn put() -> Result<Routine> {
    let operation = |number| {
        Ok(Operation::Set {
            key: fixture::key(number * 13)?,
            value: fixture::value(),
            content_type: None,
            lifetime: Lifetime::Default,
            condition: Condition::Any,
        })
    };
    let operations: Vec<Operation> = (0..BATCH).map(operation).collect::<Result<_>>()?;
    let mut turn = Turn::new()?;
    Ok(Routine::new(move || {
        let job = |number: usize, txn: &mut Transaction| {
            let operation = operations.get(number).expect("one for each job");
            operation.run(txn, &Credential::NONE, 0).map(drop)
        };
        turn.run(job, true);
    }))
}

pub(super) fn overlay() -> Result<Routine> {
    let keys: Vec<Key> = (0..=BATCH).map(fixture::account).collect::<Result<_>>()?;
    let mut turn = Turn::new()?;
    Ok(Routine::new(move || {
        // Each job reads one key that the job before it wrote, and one that no job wrote.
        let job = |number: usize, txn: &mut Transaction| {
            for key in keys.iter().skip(number).take(2) {
                let value = txn.get(key)?.map(|record| record.value).unwrap_or_default();
                txn.set(key, value, None, Lifetime::Unlimited)?;
            }
            Ok(())
        };
        turn.run(job, false);
    }))
}

pub(super) fn read_key() -> Result<Routine> {
    let (disk, name, key) =
        (fixture::disk()?, BucketName::parse(fixture::NAME)?, fixture::key(500)?);
    let read = move || -> Result<()> {
        let view = disk.state.view();
        let bucket = store::bucket_id(&*view, &name)?.unwrap_or_default();
        let txn = transaction::read_only(view, bucket, NOW)?;
        let mut txn = txn.expect("the bucket is there");
        grant(&mut txn, &Credential::NONE)?.check(Permission::Read, key.bytes())?;
        black_box(txn.get(&key)?.expect("the key is there"));
        Ok(())
    };
    Ok(Routine::new(move || read().expect("the disk is sound")))
}
