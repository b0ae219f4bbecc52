//! Starts, stops and lists migrations.

use http::Method;

use super::cluster::parse_json;
use super::owner::read_as_owner;
use crate::error::{Error, Missing};
use crate::http::request::body::RequestBody;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::response::format::{Format, format_rows};
use crate::http::response::{self, Outcome, from_result};
use crate::http::server::state::ServerState;
use crate::kv::migration::Migration;
use crate::kv::{Operation, ScriptName};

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
