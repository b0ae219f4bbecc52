//! Starts, stops, lists and tries migrations.

use http::Method;
use kvdb_engine::api::Applied;
use kvdb_engine::features::indexes::api::{TriedKey, TriedPage};
use kvdb_engine::features::indexes::migration::Migration;
use kvdb_engine::operations::operation::Operation;
use kvdb_rows::error::{Error, Failure, Missing};
use kvdb_rows::kv::ScriptName;

use super::trial;
use crate::http::frontend::state::ServerState;
use crate::http::handlers::cluster::parse_json;
use crate::http::handlers::dry_run::{beginning, report};
use crate::http::handlers::owner::{check_owner, read_as_owner};
use crate::http::request::body::RequestBody;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::response;
use crate::http::response::format::{Format, format_rows};
use crate::http::response::{Outcome, from_result, with_applied};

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
    let trial = trial::run(server.node.database(), txn, &script, request).await;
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
