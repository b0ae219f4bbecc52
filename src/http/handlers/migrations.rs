//! Starts, stops and lists migrations.

use http::Method;
use kvdb_core::error::{Error, Missing};
use kvdb_core::kv::migration::Migration;
use kvdb_core::kv::{Operation, ScriptName};

use super::cluster::parse_json;
use super::owner::read_as_owner;
use crate::request::body::RequestBody;
use crate::request::head::{RequestHead, placeholder};
use crate::response::format::{Format, format_rows};
use crate::response::{self, Outcome, from_result};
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
