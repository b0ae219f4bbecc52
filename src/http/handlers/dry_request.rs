//! `POST /-/buckets/BUCKET/dry-run`: a dry run with a method, a path, headers and a body.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::header::HOST;
use kvdb_core::api::app::DryRunRequest;
use kvdb_core::api::jobs::DryRunJob;
use kvdb_core::api::paths;
use kvdb_core::error::{Error, Result};
use kvdb_core::kv::ScriptName;
use kvdb_core::text::without_bom;
use kvdb_engine::script::{self, CallKind, HttpRequest, JobContext, ScriptCall};

use super::dry_run::{self, NAME};
use super::owner::check_owner;
use super::script_call::script_call;
use super::scripts::with_compiler;
use crate::app::call;
use crate::request::body::RequestBody;
use crate::request::head::RequestHead;
use crate::request::site::{Site, origin_of};
use crate::response::Outcome;
use crate::server::state::ServerState;

/// Runs the source on this node, on a linearizable view.
pub(crate) async fn run(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let bound_to = check_owner(server, head).await?.bucket();
    let request: DryRunRequest = serde_json::from_slice(without_bom(&body.read().await?))
        .map_err(|error| Error::invalid(format!("the dry run: {error}")))?;
    let name = ScriptName::parse(request.name.as_deref().unwrap_or(NAME))?;
    let (mut tried, body) = (parse_head(head, &request, &name)?, parse_body(server, &request)?);
    let call = match &request.path {
        _ if request.job.is_some() => job_call(server, &request, &name)?,
        None => script_call(&tried, &name, body)?,
        Some(_) if request.caller.is_some() => {
            return Err(Error::invalid(
                "`as` cannot be used with `path`: an app runs as the owner",
            )
            .into());
        }
        Some(path) => {
            let base = origin_of("https", &tried.headers).unwrap_or_else(|| server.url.clone());
            call::enter(&mut tried, Site::new(base, head.bucket()?.clone(), path, Some(bound_to)));
            ScriptCall { name: name.clone(), ..call::script_call(&tried, body)? }
        }
    };
    let source = request.source;
    let source =
        with_compiler(head, move || script::check(&name, &source).map(|()| source)).await?;
    dry_run::execute(server, head, call, source, request.caller.as_deref()).await
}

/// The call that a job would make.
fn job_call(
    server: &ServerState,
    request: &DryRunRequest,
    name: &ScriptName,
) -> Result<ScriptCall> {
    if request.path.is_some() || request.caller.is_some() {
        return Err(Error::invalid("`job` cannot be used with `path` or `as`"));
    }
    let DryRunJob { args, response } = request.job.clone().unwrap_or_default();
    let (args, response) =
        (args.map(|args| args.to_string()), response.map(|response| response.build()).transpose()?);
    let job = JobContext {
        route: None,
        id: NAME.to_owned(),
        args,
        due: server.node.group().now_ms(),
        attempt: 1,
        response,
        secrets: Vec::new(),
    };
    let call = ScriptCall::new(name.clone(), Default::default(), HttpRequest::default());
    Ok(call.of_kind(CallKind::DryRun(Some(job.into()))))
}

/// The head of the request that the script sees.
fn parse_head(
    outer: &RequestHead,
    request: &DryRunRequest,
    name: &ScriptName,
) -> Result<RequestHead> {
    let direct = paths::script(outer.bucket()?.as_str(), name.as_str());
    let path = request.path.as_ref().unwrap_or(&direct);
    if !path.starts_with('/') || path.contains(['?', '#']) {
        return Err(Error::invalid("`path` must begin with a slash; a query belongs in `query`"));
    }
    let builder = http::Request::builder()
        .method(request.method.as_deref().unwrap_or("POST"))
        .uri(format!("{path}?{}", request.query));
    let builder = request
        .headers
        .iter()
        .fold(builder, |builder, (name, value)| builder.header(name, value.as_bytes()));
    let built = builder
        .body(())
        .map_err(|error| Error::invalid(format!("the request of the dry run: {error}")))?;
    let mut head = RequestHead::new(built.into_parts().0, outer.origin.clone());
    if let Some(host) = outer.headers.get(HOST) {
        head.headers.entry(HOST).or_insert(host.clone());
    }
    Ok(head)
}

fn parse_body(server: &ServerState, request: &DryRunRequest) -> Result<Bytes> {
    let body = BASE64_STANDARD.decode(&request.body_base64);
    match body.map_err(|error| Error::invalid(format!("`body_base64`: {error}")))? {
        body if body.len() <= server.value_bytes_max => Ok(body.into()),
        _ => Err(Error::TooLarge { limit: "a request body", max: server.value_bytes_max as u64 }),
    }
}
