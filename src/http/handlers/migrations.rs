//! Starts, stops, lists and tries migrations.

use http::Method;
use kvdb_core::api::Applied;
use kvdb_core::api::indexes::{TriedKey, TriedPage};
use kvdb_core::error::{Error, Failure, Missing};
use kvdb_core::kv::migration::Migration;
use kvdb_core::kv::{Operation, ScriptName};

use super::cluster::parse_json;
use super::dry_run::{beginning, report};
use super::owner::{check_owner, read_as_owner};
use crate::request::body::RequestBody;
use crate::request::head::{RequestHead, placeholder};
use crate::response::format::{Format, format_rows};
use crate::response::{self, Outcome, from_result, with_applied};
use crate::server::state::ServerState;

/// `GET /-/buckets/BUCKET/migrations/`.
pub(crate) async fn list(server: &ServerState, head: &RequestHead) -> Outcome {
    let format = Format::of(head)?;
    let line = |Migration { script, state, migrated, .. }: &Migration| {
        format!("{script} {state} migrated={migrated}")
    };
    read_as_owner(server, head, |txn| format_rows(&Migration::list(txn)?, format, line)).await
}

/// `GET /-/buckets/BUCKET/migrations/SCRIPT`.
pub(crate) async fn read(server: &ServerState, head: &RequestHead) -> Outcome {
    let script = ScriptName::parse(placeholder(&head.args.name)?)?;
    read_as_owner(server, head, |txn| {
        let migration = Migration::read(txn, script.as_str())?;
        response::json(
            &migration.ok_or_else(|| Error::not_found(Missing::Migration, script.as_str()))?,
        )
    })
    .await
}

/// `PUT` and `DELETE /-/buckets/BUCKET/migrations/SCRIPT`.
pub(crate) async fn change(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let (script, body) = (ScriptName::parse(placeholder(&head.args.name)?)?, body.read().await?);
    let start = (head.method == Method::PUT)
        .then(|| parse_json(&body, r#"{"prefix":"user:"}"#))
        .transpose()?;
    from_result(server.execute(head, &body, Operation::Migrate(script, start)).await)
}

/// `POST /-/buckets/BUCKET/migrations/SCRIPT/dry-run`.
pub(crate) async fn dry_run(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let (script, body) = (ScriptName::parse(placeholder(&head.args.name)?)?, body.read().await?);
    let txn = check_owner(server, head).await?;
    let (request, revision) = (parse_json(&body, r#"{"prefix":"user:"}"#)?, txn.read_revision());
    let trial = server.node.group().try_migration(txn, &script, request).await;
    let trial = trial.map_err(|error| Failure::at(revision, error))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(beginning(bytes)).into_owned();
    let examples = trial.examples.into_iter().map(|(key, run, error)| TriedKey {
        key: text(&key),
        error: error.map(|error| text(error.as_bytes())),
        writes: report(&run).writes,
    });
    let page =
        TriedPage { counts: trial.counts, examples: examples.collect(), cursor: trial.cursor };
    let mut response = response::json(&page)?;
    response::set_revision(response.headers_mut(), revision);
    Ok(with_applied(response, Applied::No))
}
