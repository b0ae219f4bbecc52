//! Sets, deletes and lists secrets. No endpoint returns a value.

use http::Method;
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::secrets;
use kvdb_engine::secrets::SecretName;

use super::owner::read_as_owner;
use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::response::format::{Format, format_rows};
use crate::http::response::{Outcome, from_result};

/// `PUT` and `DELETE /-/buckets/BUCKET/secrets/NAME`.
pub(crate) async fn change(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let name = SecretName::parse(placeholder(&head.args.name)?)?;
    let body = body.read().await?;
    let value = (head.method == Method::PUT).then(|| body.clone());
    from_result(server.execute(head, &body, Operation::SetSecret(name, value)).await)
}

/// `GET /-/buckets/BUCKET/secrets/`.
pub(crate) async fn list(server: &ServerState, head: &RequestHead) -> Outcome {
    let format = Format::of(head)?;
    read_as_owner(server, head, |txn| format_rows(&secrets::names(txn)?, format, String::clone))
        .await
}
