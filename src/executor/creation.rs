//! The request that creates a bucket. It runs in the directory's queue, so two creations of one name are ordered.

use super::request::{QueuedRequest, RequestOutput};
use super::request_runner::{RequestRunner, recorded_answer};
use crate::encoding;
use crate::error::{Error, Failure, Result};
use crate::kv::{
    Answer, BucketName, Effect, Finished, Overlay, PolicyPatch, Row, Transaction, Write,
    idempotency,
};

/// The result of a creation.
enum Created {
    /// The answer of the same call, which was completed before.
    Earlier(Answer),
    /// The bucket's first rows, and the answer.
    Now(Vec<Write>, Answer),
}

impl RequestRunner<'_> {
    pub(super) fn create_bucket(
        &self,
        queued: &QueuedRequest,
        name: &BucketName,
        patch: &PolicyPatch,
        mut txn: Transaction,
    ) -> (Overlay, RequestOutput) {
        let rows = self.creation(queued, name, patch, &mut txn);
        let (now, revision, lapsed) = (txn.now(), txn.read_revision(), txn.saw_pending_expiry());
        let Finished { overlay, writes: directory, delta, .. } = txn.finish();
        let refused = |error| Err(Failure { error, revision: None });
        match rows {
            Ok(Created::Earlier(answer)) => (overlay, RequestOutput::Read(Ok(answer))),
            Ok(Created::Now(rows, answer)) => {
                let effect = Effect::CreateBucket { name: name.clone(), rows, directory };
                let command = self.command(queued, &overlay, now, None, effect);
                (overlay, RequestOutput::Wrote(Box::new(command), delta, Ok(answer)))
            }
            Err(error) if lapsed => {
                let command = self.command(queued, &overlay, now, None, Effect::Write(Vec::new()));
                (overlay, RequestOutput::Wrote(Box::new(command), delta, refused(error)))
            }
            Err(error) => {
                debug_assert!(revision > 0 || overlay.is_empty(), "the directory has a revision");
                (overlay, RequestOutput::Read(refused(error)))
            }
        }
    }

    fn creation(
        &self,
        queued: &QueuedRequest,
        name: &BucketName,
        patch: &PolicyPatch,
        txn: &mut Transaction,
    ) -> Result<Created> {
        if let Some(idempotency_key) = &queued.idempotency_key
            && let Some(answer) =
                recorded_answer(txn, idempotency_key, &self.executor.settings.idempotency)?
                    .replay()?
        {
            return Ok(Created::Earlier(answer));
        }
        if txn.row(&Row::bucket(name))?.is_some() {
            return Err(Error::Conflict(format!("the bucket `{name}` exists already")));
        }
        let policy = encoding::encode(&patch.create()?)?;
        let rows = vec![Write { row: Row::policy(), value: Some(policy.into()) }];
        let answer = Answer { status: 201, ..Answer::text(name.to_string()) };
        if let Some(idempotency_key) = &queued.idempotency_key {
            idempotency::record_answer(
                txn,
                idempotency_key,
                &answer,
                None,
                &self.executor.settings.idempotency,
            )?;
        }
        Ok(Created::Now(rows, answer))
    }
}
