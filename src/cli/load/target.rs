//! Compares rows with a bucket, and writes them: one transaction for each batch.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kvdb_engine::api::{ErrorReason, KeyValue};
use kvdb_engine::operations::batch::Results;
use serde::de::IgnoredAny;

use super::rows::{Expiry, Row, excerpt};
use crate::cli::client::{Client, ClientError, Entry, ListOptions, retry};
use crate::cli::terminal::error::CliError;

type Result<T> = std::result::Result<T, CliError>;

/// Attempts to insert a batch while other clients create its keys.
const ATTEMPTS_MAX: usize = 10;

/// The state of a row's key in the bucket.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Present {
    No,
    Equal,
    Different,
}

/// The treatment of keys that exist.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Existing {
    Overwritten,
    Compared,
    /// The first pass has found none, so they are compared only if a write meets one.
    Unexpected,
}

enum Operation<'r> {
    Get(&'r Row),
    CheckAbsent(&'r Row),
    CheckVersion(&'r Row, u64),
    Set(&'r Row),
    Increment(&'r Row),
}

pub(super) struct Target<'t> {
    pub(super) client: &'t Client,
    pub(super) bucket: &'t str,
}

impl Target<'_> {
    /// Returns true if a list shows that no key has this prefix.
    pub(super) async fn is_vacant(&self, prefix: &[u8]) -> bool {
        let options =
            ListOptions { prefix: prefix.into(), limit: Some(1), ..ListOptions::default() };
        let listed = self.client.list(self.bucket, &options).await;
        listed.is_ok_and(|(keys, cursor)| keys.is_empty() && cursor.is_none())
    }

    pub(super) async fn compare(&self, rows: &[Row]) -> Result<Vec<Present>> {
        let response = match self.transact(rows.iter().map(Operation::Get)).await {
            // The stored values are too large for one response.
            Err(failure) if status(&failure) == Some(413) && rows.len() > 1 => {
                let (left, right) = rows.split_at(rows.len() / 2);
                return Ok([
                    Box::pin(self.compare(left)).await?,
                    Box::pin(self.compare(right)).await?,
                ]
                .concat());
            }
            response => response?,
        };
        let compare = |(row, stored): (&Row, KeyValue)| {
            Ok(match Entry::decode(KeyValue { key: Some(String::new()), ..stored })?.value {
                None => Present::No,
                Some(value) if value == row.value => Present::Equal,
                Some(_) => Present::Different,
            })
        };
        let stored = serde_json::from_slice::<Results<Vec<KeyValue>>>(&response);
        let present =
            stored.and_then(|stored| rows.iter().zip(stored.results).map(compare).collect());
        present.map_err(|error| CliError::Other(format!("the response of the node: {error}")))
    }

    /// Writes a batch, in parts if its index entries exceed a transaction. Names the row that an index rejects.
    /// `count` gets each part once it is written.
    pub(super) async fn write(
        &self,
        rows: &[Row],
        existing: Existing,
        count: &mut impl FnMut(&[Row], &[Present]),
    ) -> Result<()> {
        let written = match existing {
            Existing::Overwritten => {
                self.transact(rows.iter().map(Operation::Set)).await.map(|_| Vec::new())
            }
            _ => self.insert(rows, existing).await,
        };
        match (written, rows) {
            (Err(failure), [row]) if depends_on_rows(&failure) => Err(CliError::Other(format!(
                "line {}: {failure} (key {}). Correct that first",
                row.line,
                excerpt(&row.key)
            ))),
            (Err(failure), _) if depends_on_rows(&failure) => {
                let (left, right) = rows.split_at(rows.len() / 2);
                Box::pin(self.write(left, existing, count)).await?;
                Box::pin(self.write(right, existing, count)).await
            }
            (written, _) => written.map(|present| count(rows, &present)),
        }
    }

    /// Inserts a batch if all its keys are missing, and if the row `after` has that version. Returns the new revision, or
    /// `None` if the batch needs [`Target::write`].
    pub(super) async fn try_insert(
        &self,
        rows: &[Row],
        after: Option<(Row, u64)>,
    ) -> Result<Option<u64>> {
        let order = after.iter().map(|(row, version)| Operation::CheckVersion(row, *version));
        match self.transact(order.chain(rows.iter().flat_map(guarded))).await {
            Ok(response) => Ok(serde_json::from_slice::<Results<IgnoredAny>>(&response)
                .ok()
                .map(|all| all.revision)),
            Err(failure) if status(&failure) == Some(409) || depends_on_rows(&failure) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Writes the rows whose keys are missing. A check guards each, so neither a retry nor a race overwrites anything.
    async fn insert(&self, rows: &[Row], existing: Existing) -> Result<Vec<Present>> {
        let mut first: Option<Vec<Present>> = None;
        for _ in 0..ATTEMPTS_MAX {
            let present = match (&first, existing) {
                (None, Existing::Unexpected) => vec![Present::No; rows.len()],
                _ => self.compare(rows).await?,
            };
            let missing = rows.iter().zip(&present).filter(|(_, present)| **present == Present::No);
            let written = if present.contains(&Present::No) {
                self.transact(missing.flat_map(|(row, _)| guarded(row))).await.map(drop)
            } else {
                Ok(())
            };
            // An earlier attempt may have been applied without a response: those keys still count as new.
            let first = first.get_or_insert_with(|| present.clone());
            let overall = |(first, now): (&Present, &Present)| {
                if *now == Present::Equal && *first == Present::No { *first } else { *now }
            };
            match written {
                Err(failure) if status(&failure) == Some(409) && !depends_on_rows(&failure) => {}
                written => {
                    return written.map(|()| first.iter().zip(&present).map(overall).collect());
                }
            }
        }
        Err(CliError::Other("other clients keep writing the same keys".to_owned()))
    }

    /// Tests the permission and the node's size limit, by a transaction that always fails at its last operation.
    pub(super) async fn probe(&self, row: &Row) -> Result<()> {
        let text = Row::new(row.line, row.key.clone(), "x");
        let operations = [Operation::Set(row), Operation::Set(&text), Operation::Increment(row)];
        match self.transact(operations.into_iter()).await {
            Err(failure) if status(&failure) == Some(413) => Err(CliError::Other(format!(
                "line {}: {failure} (key {})",
                row.line,
                excerpt(&row.key)
            ))),
            // An earlier row may release the value before this one is written.
            Err(CliError::Client(ClientError::Refused { code, .. })) if code == "duplicate" => {
                Ok(())
            }
            Err(failure) if status(&failure) != Some(400) => Err(failure),
            _ => Ok(()),
        }
    }

    async fn transact(&self, operations: impl Iterator<Item = Operation<'_>>) -> Result<Bytes> {
        let (mut body, mut stores) = (r#"{"txn":["#.to_owned(), false);
        for (number, operation) in operations.enumerate() {
            body.push_str(if number > 0 { "," } else { "" });
            operation.write(&mut body);
            // A comparison and the probe store nothing, so they need no room.
            stores = matches!(operation, Operation::Set(_));
        }
        let body = Bytes::from(body + "]}");
        let send = async || match stores {
            true => self.client.bulk_transaction(self.bucket, body.clone()).await,
            false => self.client.transaction(self.bucket, body.clone()).await,
        };
        Ok(retry(send).await?)
    }
}

fn guarded(row: &Row) -> [Operation<'_>; 2] {
    [Operation::CheckAbsent(row), Operation::Set(row)]
}

impl Operation<'_> {
    /// Appends its JSON. Base64 needs no escapes, and building a tree of values would take longer than the node's work.
    fn write(&self, body: &mut String) {
        let (start, row) = match self {
            Operation::Get(row) => (r#"{"get_base64":""#, row),
            Operation::CheckAbsent(row) => (r#"{"version":null,"check_base64":""#, row),
            Operation::CheckVersion(row, version) => {
                body.push_str(&format!(r#"{{"version":{version}"#));
                (r#","check_base64":""#, row)
            }
            Operation::Set(row) => (r#"{"set_base64":""#, row),
            Operation::Increment(row) => (r#"{"incr_base64":""#, row),
        };
        body.push_str(start);
        BASE64_STANDARD.encode_string(&row.key, body);
        let Operation::Set(_) = self else { return body.push_str(r#""}"#) };
        body.push_str(r#"","value_base64":""#);
        BASE64_STANDARD.encode_string(&row.value, body);
        match row.expiry {
            None => body.push_str(r#""}"#),
            Some(Expiry::Ttl(ttl)) => body.push_str(&format!(r#"","ttl":{ttl}}}"#)),
            Some(Expiry::At(at)) => body.push_str(&format!(r#"","expires_at":{at}}}"#)),
        }
    }
}

fn status(failure: &CliError) -> Option<u16> {
    if let CliError::Client(ClientError::Refused { status, .. }) = failure {
        Some(*status)
    } else {
        None
    }
}

/// Returns true if an index or a trigger has rejected a row, or the rows have too many entries for one transaction.
fn depends_on_rows(failure: &CliError) -> bool {
    let CliError::Client(ClientError::Refused { code, reason, .. }) = failure else {
        return false;
    };
    ["duplicate", "script_error", "script_limit"].contains(&code.as_str())
        || matches!(
            reason,
            Some(
                ErrorReason::IndexRejected
                    | ErrorReason::TriggerRejected
                    | ErrorReason::TransactionTooLarge
            )
        )
}
