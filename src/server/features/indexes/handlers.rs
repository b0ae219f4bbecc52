//! Creates, lists, verifies, rebuilds and drops indexes.

use http::Method;
use kvdb_engine::features::indexes;
use kvdb_engine::features::indexes::{Catalog, Change, IndexInfo, IndexName, Rules};
use kvdb_engine::operations::operation::Operation;
use kvdb_rows::error::Result;

use crate::http::frontend::state::ServerState;
use crate::http::handlers::cluster::parse_json;
use crate::http::handlers::owner::read_as_owner;
use crate::http::request::body::RequestBody;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::response;
use crate::http::response::format::{Format, format_rows};
use crate::http::response::{Outcome, from_result};

const EXAMPLE: &str = r#"{"prefix":"user:","fields":["fold(email)"],"unique":true}"#;

pub(super) fn name(head: &RequestHead) -> Result<IndexName> {
    IndexName::parse(placeholder(&head.args.name)?)
}

/// `GET /-/buckets/BUCKET/indexes/`.
pub(crate) async fn list(server: &ServerState, head: &RequestHead) -> Outcome {
    let format = Format::of(head)?;
    let line = |IndexInfo { name, state, definition, .. }: &IndexInfo| {
        format!("{name} {state} {definition}")
    };
    read_as_owner(server, head, |txn| format_rows(&Catalog::list(txn)?, format, line)).await
}

/// `PUT`, `POST` and `DELETE /-/buckets/BUCKET/indexes/NAME`.
pub(crate) async fn change(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let (name, body) = (name(head)?, body.read().await?);
    let change = match head.method {
        Method::PUT => {
            let (definition, is_staged) = (parse_json(&body, EXAMPLE)?, head.query.flag("staged"));
            match head.query.text("default_rules") {
                Some(rules) => {
                    Change::Import { name, definition, is_staged, rules: Rules::parse(&rules)? }
                }
                None if is_staged => Change::Stage(name, definition),
                None => Change::Create(name, definition),
            }
        }
        Method::DELETE => Change::Drop(name),
        _ => Change::Rebuild(name),
    };
    from_result(server.execute(head, &body, Operation::ChangeIndex(Box::new(change))).await)
}

/// `GET /-/buckets/BUCKET/indexes/NAME/verify`.
pub(crate) async fn verify(server: &ServerState, head: &RequestHead) -> Outcome {
    let (name, cursor) = (name(head)?, head.query.get("cursor").cloned().unwrap_or_default());
    read_as_owner(server, head, |txn| {
        response::json(&indexes::verify(txn, name.as_str(), &cursor)?)
    })
    .await
}
