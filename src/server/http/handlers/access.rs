//! Creates named tokens and rotates keys. Lists the tokens of a bucket or of the cluster, with their last use.

use std::collections::BTreeMap;

use axum::response::Response;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use http::HeaderValue;
use kvdb_engine::access::named_token::NamedToken;
use kvdb_engine::access::rotation::Rotation;
use kvdb_engine::access::token::MAC_BYTES;
use kvdb_engine::access::{last_use, token};
use kvdb_engine::api::TokenInfo;
use kvdb_engine::api::access::{KeyRotation, NewNamedToken};
use kvdb_engine::clock::random_bytes;
use kvdb_engine::eval::{BucketRequest, CallResult};
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::policy::{AccessKey, KeyHash};
use kvdb_engine::transaction::Transaction;
use kvdb_engine::values::limits::TOKEN_TTL_DEFAULT;
use kvdb_engine::values::response;
use kvdb_node::member::PREVIOUS_ADMIN_KEY;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::DIRECTORY;

use super::owner::{peer_request, read_with_revision};
use super::tokens::format_token;
use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::fields::Fields;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::request::names::Ignored;
use crate::http::response::format::{Format, format_rows};
use crate::http::response::{Outcome, TRUNCATED, from_result, set_revision, with_ignored};

/// `POST /-/buckets/BUCKET/tokens`, and `POST /-/tokens` for the cluster.
///
/// No response is recorded for an `Idempotency-Key`, because the record would have to contain the secret. A lost response
/// leaves a token that nobody can use.
pub(crate) async fn create_token(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let secret = BASE64_URL_SAFE_NO_PAD.encode(random_bytes::<MAC_BYTES>());
    let (token, ignored) = parse_token(head, &body.read().await?, &secret)?;
    let (name, permissions) = (token.name.clone(), token.permissions.clone());
    let created: CallResult = match &head.args.bucket {
        None => server.node.database().create_cluster_token(token).await,
        Some(bucket) => {
            let operation = Operation::NameToken(Box::new(token));
            let request = BucketRequest::Operation(operation, head.credential()?, Some(head.cause));
            server.node.database().execute(bucket, request, None).await
        }
    };
    let created = created?;
    let (id, request) = (String::from_utf8_lossy(&created.body), head.cause.request.to_string());
    tracing::info!(id = &*id, name, permissions, request, "created a named token");
    let body = [&created.body[..], b".", secret.as_bytes()].concat().into();
    // The token exists by now, so an error here may not say that nothing was applied.
    let formatted = format_token(head, response::Response { body, ..created });
    let response = from_result(formatted.map_err(|e| Error::Unknown(e.to_string()).into()))?;
    Ok(with_ignored(response, &ignored))
}

fn parse_token(head: &RequestHead, body: &Bytes, secret: &str) -> Result<(NamedToken, Ignored)> {
    let fields = Fields::parse(head, body)?;
    let ignored = fields.check::<NewNamedToken>(&[])?;
    let text = |name| fields.text(name).unwrap_or_default().to_owned();
    let token = NamedToken {
        name: text("name"),
        permissions: text("permissions"),
        prefix: text("prefix"),
        ttl: fields.number("ttl")?.unwrap_or(TOKEN_TTL_DEFAULT),
        secret: KeyHash::of(secret)?,
    };
    Ok((token, ignored))
}

/// `DELETE /-/tokens/ID`.
pub(crate) async fn revoke_cluster_token(server: &ServerState, head: &RequestHead) -> Outcome {
    let id = placeholder(&head.args.token)?;
    if id == PREVIOUS_ADMIN_KEY {
        let remedy =
            "the previous admin key is an option: restart each node without --previous-admin-key";
        return Err(Error::Conflict(remedy.to_owned()).into());
    }
    from_result(server.node.database().revoke_cluster_token(id.clone()).await)
}

/// `POST /-/buckets/BUCKET/rotate`.
pub(crate) async fn rotate(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let body = body.read().await?;
    let fields = Fields::parse(head, &body)?;
    let ignored = fields.check::<KeyRotation>(&[])?;

    let key = AccessKey::ALL.into_iter().find(|key| fields.text("replace") == Some(key.as_str()));
    let rotation = Rotation {
        key: key.ok_or_else(|| Error::invalid("`replace` is secret, write or read"))?,
        to: fields.key("with")?.ok_or_else(|| Error::invalid("send the new key as `with`"))?,
        overlap: fields.number("overlap")?.unwrap_or_default(),
    };
    let (key, overlap) = (rotation.key.as_str(), rotation.overlap);
    let response = server.execute(head, &body, Operation::Rotate(Box::new(rotation))).await?;
    tracing::info!(key, overlap, request = head.cause.request.to_string(), "accepted a rotation");
    Ok(with_ignored(from_result(Ok(response))?, &ignored))
}

/// `GET /BUCKET/tokens/`: lists tokens by ID, with what they permit. The tokens themselves are not stored.
pub(crate) async fn list_tokens(server: &ServerState, head: &RequestHead) -> Outcome {
    let (tokens, revision) = read_with_revision(server, head, describe_all).await?;
    let has_names = tokens.iter().any(|token| token.name.is_some());
    let mut response = respond(server, head, tokens, has_names).await?;
    set_revision(response.headers_mut(), revision);
    Ok(response)
}

/// `GET /-/tokens`. The previous admin key is listed while any node accepts it.
pub(crate) async fn list_cluster_tokens(server: &ServerState, head: &RequestHead) -> Outcome {
    let mut tokens = describe_all(&mut server.node.database().read_directory().await?)?;
    tokens.extend(server.node.previous_admin_key_until().map(|expires_at| TokenInfo {
        id: PREVIOUS_ADMIN_KEY.to_owned(),
        name: Some("previous admin key".to_owned()),
        prefix: String::new(),
        permissions: Vec::new(),
        expires_at,
        last_used: last_use::of(DIRECTORY, PREVIOUS_ADMIN_KEY),
    }));
    Ok(respond(server, head, tokens, true).await?)
}

fn describe_all(txn: &mut Transaction) -> Result<Vec<TokenInfo>> {
    let (bucket, policy) = (txn.bucket(), txn.policy()?);
    let describe = |(id, token): (String, token::Token)| {
        let (name, expires_at) = (token.name(), token.expires_at);
        let last_used = name.as_ref().and_then(|_| last_use::of(bucket, &id));
        let grant = token.grant(&policy);
        let permissions =
            if grant.owner { vec!["all".to_owned()] } else { grant.words().collect() };
        let prefix = String::from_utf8_lossy(&grant.prefix).into_owned();
        TokenInfo { id, name, prefix, permissions, expires_at, last_used }
    };
    Ok(token::list(txn)?.into_iter().map(describe).collect())
}

/// Responds with a list. Each node knows only its own uses, so the first one asks the others.
async fn respond(
    server: &ServerState,
    head: &RequestHead,
    mut tokens: Vec<TokenInfo>,
    needs_uses: bool,
) -> Result<Response> {
    let format = Format::of(head)?;
    let mut is_complete = true;
    if head.origin.hops > 0 {
        tokens.retain(|token| token.name.is_some());
    } else if needs_uses {
        (tokens, is_complete) = with_uses_of_others(server, head, tokens).await;
    }
    let mut response = format_rows(&tokens, format, line)?;
    if !is_complete {
        response.headers_mut().insert(TRUNCATED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Also returns false if a node did not respond.
async fn with_uses_of_others(
    server: &ServerState,
    head: &RequestHead,
    tokens: Vec<TokenInfo>,
) -> (Vec<TokenInfo>, bool) {
    let mut all: BTreeMap<_, _> =
        tokens.into_iter().map(|token| (token.id.clone(), token)).collect();
    let (request, mut is_complete) =
        (peer_request(head, format!("{}?format=json", head.path)), true);
    for response in server.node.database().request_others(&request).await {
        let listed =
            response.map(|response| serde_json::from_slice::<Vec<TokenInfo>>(response.body()));
        let Ok(Ok(listed)) = listed else {
            is_complete = false;
            continue;
        };
        for other in listed {
            // Each node has its own option for it. Any other token that only a peer lists has just been revoked or created.
            if other.id == PREVIOUS_ADMIN_KEY {
                let token = all.entry(other.id.clone()).or_insert_with(|| other.clone());
                token.expires_at = token.expires_at.max(other.expires_at);
            }
            if let Some(token) = all.get_mut(&other.id) {
                token.last_used = token.last_used.max(other.last_used);
            }
        }
    }
    (all.into_values().collect(), is_complete)
}

fn line(TokenInfo { id, name, prefix, permissions, expires_at, last_used }: &TokenInfo) -> String {
    let permissions = permissions.join(",");
    let mut line =
        format!("{id} prefix={prefix} permissions={permissions} expires_at={expires_at}");
    line.extend(last_used.map(|time| format!(" last_used={time}")));
    // Last, because the name of a previous key has spaces.
    line.extend(name.iter().map(|name| format!(" name={name}")));
    line
}
