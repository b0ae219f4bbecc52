//! `POST /-/buckets/BUCKET/dry-run`: a dry run with a method, a path, headers and a body.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::header::HOST;
use kvdb_engine::api::dry_run::{DryRunJob, DryRunRequest};
use kvdb_engine::api::paths;
use kvdb_engine::script::{self, CallKind, HttpRequest, JobContext, ScriptCall};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::ScriptName;
use kvdb_rows::text::without_bom;

use crate::features::apps::call;
use crate::http::frontend::state::ServerState;
use crate::http::handlers::dry_run;
use crate::http::handlers::dry_run::NAME;
use crate::http::handlers::owner::check_owner;
use crate::http::handlers::script_call::script_call;
use crate::http::handlers::scripts::with_compiler;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::request::site::{Site, origin_of};
use crate::http::response::Outcome;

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
        with_compiler(head, move || script::luau::compile::check(&name, &source).map(|()| source))
            .await?;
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
        due: server.node.database().now_ms(),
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
