//! The stream that `kvdb.watch` responds with: the current keys, then their changes, for as long as the handler grants it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvdb_engine::api::ErrorCode;
use kvdb_engine::script::ScriptCall;
use kvdb_engine::transaction::{ListRange, Transaction};
use kvdb_node::watch::Reason;
use kvdb_rows::error::{Error, Failure, Result};
use kvdb_rows::kv::{BucketId, Record};
use sha2::{Digest, Sha256};

use super::call::read_app;
use crate::http::frontend::state::ServerState;
use crate::http::handlers::watch::{LAST_EVENT_ID, format_reset, stream_events};
use crate::http::request::head::RequestHead;
use crate::http::request::site::Site;
use crate::http::response::Outcome;

/// Maximum keys that a stream starts with, and maximum bytes of them.
const KEYS_MAX: usize = 10_000;
const BYTES_MAX: usize = 8 << 20;
/// Keys that are read at once. Each may be a mebibyte.
const PAGE_KEYS: usize = 32;
/// Attempts to run the handler again, and the pause between them: enough for an election.
const ATTEMPTS_MAX: u32 = 10;
const PAUSE: Duration = Duration::from_millis(500);

/// A request whose handler has granted a prefix.
pub(super) struct Grant {
    pub(super) site: Site,
    pub(super) call: ScriptCall,
    pub(super) bucket: BucketId,
    pub(super) prefix: Bytes,
}

/// Starts the stream. `revision` is the one that the handler saw.
pub(super) async fn watch(
    server: &Arc<ServerState>,
    head: &RequestHead,
    grant: Grant,
    revision: u64,
) -> Outcome {
    let permit =
        server.admission.admit_bucket_watch(grant.bucket, server.admission.admit_watch()?)?;
    // An ID is valid for one prefix only: a client that has the keys of another, as of an earlier user, starts over.
    let digest = Sha256::new_with_prefix(grant.bucket.0.to_le_bytes()).chain_update(&grant.prefix);
    let id_suffix = format!("-{}", hex::encode(digest.finalize().split_at(8).0));
    // A later revision is of another history, such as the one before a restore.
    let since = head
        .header(&LAST_EVENT_ID)
        .and_then(|id| id.strip_suffix(&id_suffix)?.parse().ok())
        .filter(|since| (1..=revision).contains(since));
    let name = &grant.site.bucket;
    let (watch, state) =
        server.node.watches().watch_granted((grant.bucket, name), &grant.prefix, since).await?;
    let opening = match state {
        Some(mut txn) => {
            let _permit = server.admission.admit_list(grant.bucket).await?;
            server.admission.check_body_bytes(Some(name))?;
            let Some(keys) = tokio::task::block_in_place(|| current_keys(&mut txn, &grant.prefix))?
            else {
                return Err(grant.too_large(server).into());
            };
            server.admission.count_bytes(
                Some(name),
                format_reset(keys, txn.read_revision(), txn.now(), &id_suffix),
            )
        }
        None => Bytes::new(),
    };
    Ok(stream_events(watch, permit, (opening, id_suffix), grant.until_revoked(Arc::clone(server))))
}

/// Returns `None` if there are too many.
fn current_keys(txn: &mut Transaction, prefix: &Bytes) -> Result<Option<Vec<(Bytes, Record)>>> {
    let (mut range, mut keys, mut bytes) =
        (ListRange { prefix: prefix.clone(), ..ListRange::default() }, Vec::new(), 0);
    loop {
        let page = txn.list(&range, PAGE_KEYS)?;
        range.start = page
            .last()
            .filter(|_| page.len() == PAGE_KEYS)
            .map(|(key, _)| [key, &b"\0"[..]].concat().into());
        bytes += page.iter().map(|(key, record)| key.len() + record.value.len()).sum::<usize>();
        keys.extend(page);
        if keys.len() > KEYS_MAX || bytes > BYTES_MAX {
            return Ok(None);
        }
        if range.start.is_none() {
            return Ok(Some(keys));
        }
    }
}

impl Grant {
    /// Tells the app's author the remedy, and returns the error for its user.
    fn too_large(&self, server: &ServerState) -> Error {
        let remedy = format!(
            "`kvdb.watch` starts with at most {KEYS_MAX} keys and {} MiB: watch a longer prefix, or let keys expire",
            BYTES_MAX >> 20
        );
        let request = server.node.database().log_app_failure(self.bucket, &self.call, remedy);
        Error::Oversized(format!(
            "the app has too much data for this stream; request id: {request}"
        ))
    }

    /// Runs the handler again and again, until it grants another prefix or none.
    async fn until_revoked(self, server: Arc<ServerState>) -> Reason {
        let mut failures = 0;
        while failures < ATTEMPTS_MAX {
            tokio::time::sleep(if failures == 0 { server.grant_interval } else { PAUSE }).await;
            // Boxed: an idle stream should hold little memory.
            match Box::pin(self.renew(&server)).await {
                Ok(true) => failures = 0,
                Err(failure) if ErrorCode::of(&failure.error).is_retryable() => failures += 1,
                Ok(false) | Err(_) => return Reason::Revoked,
            }
        }
        Reason::Shutdown
    }

    async fn renew(&self, server: &ServerState) -> std::result::Result<bool, Failure> {
        let (_, txn) = read_app(server, &self.site).await?;
        let run = server.node.database().run_app(&self.call, txn).await;
        run.result.map(|_| run.watched.as_ref() == Some(&self.prefix))
    }
}
