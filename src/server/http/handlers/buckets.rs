//! Creates and deletes buckets; reads and changes their policies.

use axum::response::Response;
use bytes::Bytes;
use http::header::LOCATION;
use http::{HeaderValue, StatusCode};
use kvdb_engine::api::{BucketCreated, BucketInfo, NewBucket, PolicyChange, paths};
use kvdb_engine::eval::BucketRequest;
use kvdb_engine::operations::idempotency::IdempotencyKey;
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::policy::PolicyPatch;
use kvdb_engine::transaction::Transaction;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::BucketName;

use super::owner::read_as_owner;
use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::fields::Fields;
use crate::http::request::head::RequestHead;
use crate::http::request::idempotency::read_idempotency_key;
use crate::http::response;
use crate::http::response::format::Format;
use crate::http::response::{
    JSON, Outcome, from_call_response, from_result, to_json, with_ignored,
};

/// Minimum length of the `Idempotency-Key` of a creation, in bytes.
const CREATION_KEY_BYTES_MIN: usize = 16;

/// The fields of `GET /BUCKET?policy` that cannot be set. Clients send them back with their changes.
const READ_ONLY: &[&str] = &[
    "id",
    "revision",
    "keys",
    "bytes",
    "scripts",
    "tokens",
    "has_secret_key",
    "has_write_key",
    "has_read_key",
    "signing_keys",
];
/// Added to the error for a field of a policy in the query.
pub(crate) const POLICY_ADVICE: &str =
    "The policy goes in the body, as in `curl -d secret_key=KEY`";
/// Added to the errors of a deletion that seems to be meant for fewer keys.
pub(crate) const DELETION_ADVICE: &str = "This request deletes the whole bucket. To delete some keys, send \
    DELETE /-/buckets/BUCKET/keys?prefix=PREFIX, or run `kvdb delete BUCKET --prefix PREFIX`";

/// `POST /`: creates a bucket with the name that the caller chose, or with a random one that nobody can
/// guess.
pub(crate) async fn create(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let is_restricted = server.restricts_creation(head);
    if is_restricted {
        server.check_admin(head).await.map_err(explain_creation)?;
    }
    let body = body.read().await?;
    let fields = Fields::parse(head, &body)?;
    if let Some(name) = ["password", "secret", "private"].into_iter().find(|name| fields.flag(name))
    {
        let text = format!("`{name}` would not protect the bucket: set `secret_key`");
        return Err(Error::invalid(text).into());
    }
    let ignored = fields.check::<NewBucket>(READ_ONLY)?;
    let name = match fields.text("id") {
        Some(id) => BucketName::parse(id)?,
        None => server.node.random_bucket_name(),
    };
    let mut policy = parse_policy(&fields)?;
    let is_keyless = policy.secret_key.is_none() && !policy.restricts();
    if is_restricted
        && is_keyless
        && fields.text("id").is_some()
        && policy.open_writes != Some(true)
    {
        return Err(Error::invalid(
            "anyone who guesses the name would own this bucket: set `secret_key` (`--private`), or confirm with \
             `open_writes=true` (`--open-writes`)",
        )
        .into());
    }
    if fields.number("default_ttl")?.is_none() {
        policy.default_ttl = Some(server.default_ttl);
    }
    let idempotency_key = read_creation_key(head, &body)?;
    let call_response = server.node.database().create_bucket(name, policy, idempotency_key).await?;
    let response = creation_response(head, call_response)
        .map_err(|error| Error::Unknown(error.to_string()))?;
    Ok(with_ignored(response, &ignored))
}

fn explain_creation(error: Error) -> Error {
    match error {
        Error::Forbidden(cause) => Error::Forbidden(format!(
            "{cause}. Creating a bucket needs that key, unless the node listens only on loopback and the request is local, \
             or the node runs with `--create-buckets open`"
        )),
        error => error,
    }
}

/// Reads the `Idempotency-Key` of a creation. Keys of all creations are stored in one place, since there is
/// no bucket yet, and most creators are strangers. Two that chose the same key would get the same bucket, so
/// a key must be long enough to be unique.
fn read_creation_key(head: &RequestHead, body: &Bytes) -> Result<Option<IdempotencyKey>> {
    let Some(idempotency_key) = read_idempotency_key(head, body)? else { return Ok(None) };
    let key = head.headers.get(paths::IDEMPOTENCY_KEY).map_or(0, HeaderValue::len);
    if key < CREATION_KEY_BYTES_MIN {
        return Err(Error::invalid(format!(
            "the Idempotency-Key of a creation has at least {CREATION_KEY_BYTES_MIN} bytes: a UUID will do"
        )));
    }
    Ok(Some(idempotency_key.in_directory("")))
}

/// Answers with the bucket's name, as the executor returned it: for a repeated call, that is the name from
/// the first.
fn creation_response(
    head: &RequestHead,
    mut call_response: kvdb_engine::values::response::Response,
) -> Result<Response> {
    call_response.status = StatusCode::CREATED.as_u16();
    let json = Format::accepted(head.accept()) == Format::Json;
    let id = String::from_utf8_lossy(&call_response.body).into_owned();
    call_response.headers.push((LOCATION.to_string(), paths::keys(&id)));
    if json {
        call_response.body = to_json(&BucketCreated { id })?;
    }
    let mut response = from_call_response(call_response)?;
    if json {
        response.headers_mut().insert(http::header::CONTENT_TYPE, JSON);
    }
    Ok(response)
}

/// `PATCH /BUCKET`: changes the policy.
pub(crate) async fn change_policy(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let bucket = head.bucket()?;
    let body = body.read().await?;
    let fields = Fields::parse(head, &body)?;
    let ignored = fields.check::<PolicyChange>(READ_ONLY)?;
    if fields.text("id").is_some_and(|id| !id.is_empty() && id != bucket.as_str()) {
        return Err(Error::invalid(
            "a bucket cannot be renamed: export it, and import it under the new `id`",
        )
        .into());
    }
    let patch = parse_policy(&fields)?;

    let response = if is_new_secret_key(&patch) && server.node.is_admin(&head.credential()?) {
        let patch = PolicyPatch { is_by_admin: true, ..patch };
        let (request, idempotency_key) =
            (BucketRequest::ReplaceSecretKey(patch.into()), read_idempotency_key(head, &body)?);
        let response = server.node.database().execute(bucket, request, idempotency_key).await?;
        tracing::info!(bucket = bucket.as_str(), "the admin key has replaced a secret key");
        response
    } else {
        server.execute(head, &body, Operation::ChangePolicy(patch.into())).await?
    };
    Ok(with_ignored(from_result(Ok(response))?, &ignored))
}

/// Returns true if nothing else is to change. That much the admin key may do, for an owner who has lost the old key.
fn is_new_secret_key(patch: &PolicyPatch) -> bool {
    let secret_key = patch.secret_key.clone();
    secret_key.is_some() && *patch == PolicyPatch { secret_key, ..PolicyPatch::default() }
}

/// `DELETE /BUCKET/`: deletes the bucket and everything in it.
pub(crate) async fn delete(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let body = body.read().await?;
    let credential = head.credential()?;
    if head.query.text("key").is_some_and(|key| !credential.is(&key)) {
        return Err(Error::invalid(format!(
            "`key` is a credential, and names no key to delete. {DELETION_ADVICE}"
        ))
        .into());
    }
    let bucket = head.bucket()?;
    if head.query.text("confirm").as_deref() != Some(bucket.as_str()) {
        // An empty key gives this request too.
        return Err(Error::invalid(format!(
            "nothing was deleted: to delete the bucket, add `?confirm={bucket}`. {DELETION_ADVICE}"
        ))
        .into());
    }
    from_result(server.execute(head, &body, Operation::DeleteBucket).await)
}

/// `GET /BUCKET?policy`: the policy without its keys, and how much the bucket holds.
pub(crate) async fn read_policy(server: &ServerState, head: &RequestHead) -> Outcome {
    let bucket = head.bucket()?;
    if !head.query.flag("policy") {
        let path = &head.path;
        let hint = format!("{path} (keys are listed at {path}/, the policy is at {path}?policy)");
        return Err(Error::not_found(Missing::Path, hint).into());
    }
    read_as_owner(server, head, |txn| response::json(&describe(bucket, txn)?)).await
}

fn describe(bucket: &BucketName, txn: &mut Transaction) -> Result<BucketInfo> {
    let (policy, counts) = (txn.policy()?, txn.counts());
    let signing_keys = [&policy.signing_key, &policy.previous_signing_key];
    Ok(BucketInfo {
        id: bucket.to_string(),
        revision: txn.read_revision(),
        keys: counts.keys,
        bytes: counts.bytes,
        scripts: counts.scripts,
        tokens: counts.tokens,
        default_ttl: policy.default_ttl,
        max_keys: policy.max_keys,
        max_bytes: policy.max_bytes,
        email: policy.email.clone(),
        strict: policy.strict,
        disabled: policy.is_disabled(),
        has_secret_key: policy.secret_key.is_some(),
        has_write_key: policy.write_key.is_some(),
        has_read_key: policy.read_key.is_some(),
        signing_keys: signing_keys.into_iter().flatten().count(),
    })
}

fn parse_policy(fields: &Fields) -> Result<PolicyPatch> {
    let text = |name| fields.text(name).map(str::to_owned);
    let previous = fields.text("previous_signing_key");
    if previous.is_some_and(|key| !key.is_empty()) {
        let text = "`previous_signing_key` can only be taken away: send it empty";
        return Err(Error::invalid(text));
    }
    Ok(PolicyPatch {
        secret_key: fields.key("secret_key")?,
        write_key: fields.key("write_key")?,
        read_key: fields.key("read_key")?,
        signing_key: text("signing_key"),
        keep_signing_key: fields.flag("keep_signing_key"),
        drop_previous_signing_key: previous.is_some(),
        default_ttl: fields.limit("default_ttl")?,
        max_keys: fields.limit("max_keys")?,
        max_bytes: fields.limit("max_bytes")?,
        email: text("email"),
        strict: fields.switch("strict")?,
        open_writes: fields.switch("open_writes")?,
        open_reads: fields.switch("open_reads")?,
        disabled: fields.switch("disabled")?,
        is_by_admin: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::head::Origin;

    fn patched(content_type: &str, body: &'static str) -> Result<PolicyPatch> {
        let request =
            http::Request::post("/").header("content-type", content_type).body(()).unwrap();
        let head = RequestHead::new(request.into_parts().0, Origin::default());
        let fields = Fields::parse(&head, &Bytes::from_static(body.as_bytes()))?;
        fields.check::<PolicyChange>(READ_ONLY).and_then(|_| parse_policy(&fields))
    }

    #[test]
    fn a_policy_may_be_a_form_or_json() {
        let expected = PolicyPatch {
            secret_key: Some("s 1".into()),
            read_key: Some(String::new()),
            default_ttl: Some(60),
            keep_signing_key: true,
            drop_previous_signing_key: true,
            ..PolicyPatch::default()
        };
        let form = "secret_key=s+1&read_key=&default_ttl=60&keep_signing_key=true&_x=1&previous_signing_key=";
        assert_eq!(patched("application/x-www-form-urlencoded", form).unwrap(), expected);
        let json = r#"{"secret_key":"s 1","read_key":null,"default_ttl":60,"keep_signing_key":true,
            "_x":[1],"previous_signing_key":""}"#;
        assert_eq!(patched("application/json; charset=utf-8", json).unwrap(), expected);
    }

    #[test]
    fn errors_do_not_repeat_values_which_may_be_keys() {
        let form = "application/x-www-form-urlencoded";
        for (content_type, body) in [
            (form, "default_ttl=soon"),
            (form, "max_keys=-1"),
            (form, "previous_signing_key=hunter2"),
            ("application/json", r#"{"default_ttl":"hunter2"}"#),
            ("application/json", r#"{"secret_key":["hunter2"]}"#),
            ("application/json", r#"{"secret_key":"hunter2\n"}"#),
            (form, "read_key=+hunter2"),
            (form, "id=b&\nsecret_key=hunter2"),
        ] {
            let error = patched(content_type, body).unwrap_err();
            assert!(matches!(error, Error::Invalid(_)), "{body}");
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }
}
