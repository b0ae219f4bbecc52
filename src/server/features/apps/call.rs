//! Turns a request into a call of the app's `main`.

use bytes::Bytes;
use kvdb_engine::eval::BucketRequest;
use kvdb_engine::features::apps::App;
use kvdb_engine::policy::Credential;
use kvdb_engine::script::{AppRequest, HttpRequest, REMOTE_ADDR, ScriptCall};
use kvdb_engine::transaction::Transaction;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::ScriptName;

use crate::http::frontend::state::ServerState;
use crate::http::handlers::script_call::{parse_form, script_headers};
use crate::http::request::body::RequestBody;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::request::idempotency::{bind_to_script, read_idempotency_key};
use crate::http::request::site::Site;
use crate::http::response::{Outcome, from_result};

/// Stands for `main` until a transaction finds its name.
const MAIN: &str = "main";

/// Gives the head the form in which it is forwarded, on hosts too.
pub(crate) fn enter(head: &mut RequestHead, mut site: Site) {
    site.query = std::mem::take(&mut head.query);
    site.request.query = head.raw_query.clone().unwrap_or_default();
    head.path =
        format!("/~{}{}", site.bucket, site.request.raw_path.as_ref().unwrap_or(&site.path));
    head.args.bucket = Some(site.bucket.clone());
    head.site = Some(Box::new(site));
}

pub(super) fn site(head: &RequestHead) -> Result<&Site> {
    placeholder(&head.site).map(Box::as_ref)
}

/// Takes a linearizable view of the app.
pub(super) async fn read_app(server: &ServerState, site: &Site) -> Result<(App, Transaction)> {
    read_app_rows(server, site, |_| false).await
}

/// The same for a caller that knows its rows: see `Group::read_rows`.
pub(super) async fn read_app_rows(
    server: &ServerState,
    site: &Site,
    prefetch: impl FnOnce(&mut Transaction) -> bool,
) -> Result<(App, Transaction)> {
    let mut txn = server.node.database().read_rows(&site.bucket, prefetch).await?;
    let is_same = site.request.bound_to.is_none_or(|bucket| bucket == txn.bucket());
    txn.policy()?.check_enabled()?;
    let app = App::read(&mut txn)?.filter(|_| is_same);
    Ok((app.ok_or_else(|| Error::not_found(Missing::App, &site.request.base))?, txn))
}

/// The parts of a request that the app sees.
pub(crate) fn script_call(head: &RequestHead, body: Bytes) -> Result<ScriptCall> {
    let (site, form) = (site(head)?, parse_form(head, &body));
    let (form_error, form) = (form.as_ref().err().map(Error::to_string), form.unwrap_or_default());
    let sent =
        site.query.pairs().chain(form.pairs()).map(|(name, value)| (name.into(), value.clone()));
    let vars =
        sent.chain([(REMOTE_ADDR.into(), head.origin.remote_addr.to_string().into())]).collect();
    let request = HttpRequest {
        flags: crate::http::handlers::script_call::flags(head),
        method: head.method.as_str().into(),
        path: site.path.clone(),
        headers: script_headers(head, Some(&body)),
        body,
        fields: site.query.beyond_vars(&form, &[]),
        app: Some(AppRequest { form_error, ..site.request.clone() }),
        cause: Some(head.cause),
    };
    Ok(ScriptCall::new(ScriptName::parse(MAIN)?, vars, request))
}

/// Runs `main` on the leader, as one transaction.
pub(super) async fn write(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let (bucket, body) = (head.bucket()?, body.read().await?);
    let (idempotency_key, call) = (read_idempotency_key(head, &body)?, script_call(head, body)?);
    let idempotency_key = idempotency_key.map(|key| bind_to_script(key, &call.request));
    let request = BucketRequest::Run(call, Credential::NONE);
    from_result(server.node.database().execute(bucket, request, idempotency_key).await)
}
