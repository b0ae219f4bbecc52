//! Uploads, removes and describes scripts. `script_call` runs them.

use std::sync::LazyLock;

use axum::response::Response;
use bytes::Bytes;
use http::{HeaderValue, Method};
use kvdb_engine::api::{ScriptFailure, ScriptInfo, ScriptMetrics, time};
use kvdb_engine::features::apps::Callers;
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::operations::script_versions;
use kvdb_engine::script;
use kvdb_engine::transaction::Transaction;
use kvdb_engine::values::response::WARNING;
use kvdb_replica::peer::Forwarded;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::{Script, ScriptMode, ScriptName};
use serde::Deserialize;

use super::keys::parse_condition;
use super::owner::{check_owner, read_as_owner};
use super::source::parse_source;
use crate::http::frontend::state::ServerState;
use crate::http::frontend::threads::Threads;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::response;
use crate::http::response::format::{Format, format_rows};
use crate::http::response::{Outcome, TRUNCATED, from_result, text};

/// Maximum warnings about an upload, and maximum characters of each.
const WARNINGS_MAX: usize = 8;
const WARNING_CHARS_MAX: usize = 240;

/// Limits concurrent compilations: a hostile source can make the compiler
/// allocate several hundred megabytes.
static COMPILERS: LazyLock<Threads> = LazyLock::new(|| Threads::new(4, 3));

/// `PUT`: uploads a script, if it compiles.
pub(crate) async fn upload(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let name = head.script()?;
    let body = body.read().await?;
    let (mode, condition) = (parse_mode(head)?, parse_condition(head)?);
    // Compiling is expensive, so not everybody may cause it.
    check_owner(server, head).await?;
    let source = compile(head, name, &body).await?;
    let is_checked = !script::is_vendored(name.as_str());
    // An import must restore whatever was stored.
    let rejected_as =
        (!head.has_media_type(kvdb_engine::api::EXPORTED_SOURCE)).then(|| name.clone());
    let check = move || {
        rejected_as
            .iter()
            .try_for_each(|name| script::tools::hazards::check_source(name.as_str(), &source))?;
        Ok((if is_checked { warnings(&source) } else { Vec::new() }, source))
    };
    let (warnings, source) = with_compiler(head, check).await?;
    let operation = Operation::PutScript { name: name.clone(), source, mode, condition };
    let mut response = server.execute(head, &body, operation).await?;
    response.headers.extend(warnings.into_iter().map(|text| (WARNING.to_owned(), text)));
    from_result(Ok(response))
}

/// Describes the first likely mistakes in a source. They fit into the 4 KiB of headers that proxies commonly allow.
fn warnings(source: &str) -> Vec<String> {
    let mut all = script::tools::mistakes::describe_mistakes(source);
    let mut first: Vec<_> =
        all.by_ref().take(WARNINGS_MAX).map(|text| format!("{text:.WARNING_CHARS_MAX$}")).collect();
    first.extend(all.next().map(|_| "there are more warnings: `kvdb check` shows them".to_owned()));
    first
}

/// The mode of an uploaded script, by `?readonly` and `?run_as`.
fn parse_mode(head: &RequestHead) -> Result<ScriptMode> {
    let as_owner = match head.query.text("run_as").as_deref() {
        None | Some("" | "caller") => false,
        Some("owner") => true,
        Some(_) => return Err(Error::invalid("`run_as` is `caller` or `owner`")),
    };
    Ok(ScriptMode { readonly: head.query.flag("readonly"), as_owner })
}

/// `POST …?rollback=VERSION`: makes an earlier version the current one.
pub(crate) async fn roll_back(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let name = head.script()?;
    let body = body.read().await?;
    let version = head.query.text("rollback").and_then(|version| version.parse().ok());
    let version = version
        .ok_or_else(|| Error::invalid("`rollback` is a version, as GET …?versions lists them"))?;
    let operation = Operation::RollBack { name: name.clone(), version };
    from_result(server.execute(head, &body, operation).await)
}

/// Returns a script's source if it compiles.
pub(crate) async fn compile(head: &RequestHead, name: &ScriptName, body: &Bytes) -> Result<String> {
    let source = parse_source(head, body)?;
    let name = name.clone();
    with_compiler(head, move || script::luau::compile::check(&name, &source).map(|()| source)).await
}

/// Runs work that compiles. It takes long, so it is done on a blocking thread.
pub(crate) async fn with_compiler<T: Send + 'static>(
    head: &RequestHead,
    work: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    COMPILERS.run(head.args.bucket.as_ref(), work).await?
}

/// `DELETE`: removes a script.
pub(crate) async fn delete(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let name = head.script()?;
    let body = body.read().await?;
    let operation = Operation::DeleteScript { name: name.clone() };
    from_result(server.execute(head, &body, operation).await)
}

/// `GET …?source`: a script's source, for the bucket's owner.
pub(crate) async fn read_source(server: &ServerState, head: &RequestHead) -> Outcome {
    let name = head.script()?;
    let version = head.query.text("version").map(|version| version.parse()).transpose();
    let version = version
        .map_err(|_| Error::invalid("`version` is a number, as GET …?versions lists them"))?;
    read_as_owner(server, head, |txn| {
        let current =
            txn.script(name)?.ok_or_else(|| Error::not_found(Missing::Script, name.as_str()))?;
        Ok(text(match version {
            Some(version) => script_versions::read(txn, name, version)?.source,
            None => current.source.clone(),
        }))
    })
    .await
}

/// `GET /BUCKET/scripts/`: names, versions and sizes, for the bucket's owner.
pub(crate) async fn list(server: &ServerState, head: &RequestHead) -> Outcome {
    let format = Format::of(head)?;
    read_as_owner(server, head, |txn| {
        let mut infos = Vec::new();
        for (name, script) in txn.scripts()? {
            let info = describe(&name, &script);
            let (callers, tokens) = match Callers::of(txn, &ScriptName::parse(&info.name)?)? {
                Callers::Anyone => ("anyone", None),
                Callers::Owner => ("owner", None),
                Callers::Tokens(names) => ("tokens", Some(Vec::from_iter(names))),
            };
            infos.push(ScriptInfo { callers: Some(callers.to_owned()), tokens, ..info });
        }
        format_list(&infos, format)
    })
    .await
}

fn describe(name: &Bytes, script: &Script) -> ScriptInfo {
    ScriptInfo {
        name: String::from_utf8_lossy(name).into_owned(),
        version: script.version,
        bytes: script.source.len() as u64,
        sha256: hex::encode(script.sha256),
        readonly: script.mode.readonly,
        run_as: if script.mode.as_owner { "owner" } else { "caller" }.to_owned(),
        callers: None,
        tokens: None,
    }
}

fn format_list(infos: &[ScriptInfo], format: Format) -> Result<Response> {
    format_rows(infos, format, |info| {
        let modes = [(info.readonly, " readonly"), (info.run_as == "owner", " run_as=owner")];
        let modes: String = modes.iter().filter(|(on, _)| *on).map(|(_, word)| *word).collect();
        let callers =
            info.restricted_to().map(|callers| format!(" callers={callers}")).unwrap_or_default();
        format!("{} version={} bytes={}{modes}{callers}", info.name, info.version, info.bytes)
    })
}

/// `GET …?metrics`: how often a script was called on this node, what the calls cost, and the last failures.
pub(crate) async fn read_metrics(server: &ServerState, head: &RequestHead) -> Outcome {
    let name = head.script()?;
    read_as_owner(server, head, |txn| {
        let failures = own_failures(server, txn, name)?;
        let stats = server.node.database().script_stats(txn.bucket(), name);
        response::json(&ScriptMetrics {
            calls: stats.calls,
            errors: stats.errors,
            conflicts: stats.conflicts,
            fuel: stats.fuel,
            seconds_total: stats.total.as_secs_f64(),
            seconds_max: stats.longest.as_secs_f64(),
            failures,
        })
    })
    .await
}

/// The last failures on this node of the versions that are stored. A script may have had the name before.
fn own_failures(
    server: &ServerState,
    txn: &mut Transaction,
    name: &ScriptName,
) -> Result<Vec<ScriptFailure>> {
    let versions = script_versions::list(txn, name)?;
    let mut failures = server.node.database().script_failures(txn.bucket(), name);
    failures.retain(|failure| versions.iter().any(|script| script.version == failure.version));
    Ok(failures)
}

/// `GET …?failures`: the last failures of a script on all nodes, oldest first. The leader runs most calls, but another node
/// may have led when a call failed, and each runs read-only scripts.
pub(crate) async fn read_failures(server: &ServerState, head: &RequestHead) -> Outcome {
    let name = head.script()?;
    let format = Format::of(head)?;
    let (mut revision, mut failures) = (0, Vec::new());
    let read = |txn: &mut Transaction| {
        (revision, failures) = (txn.read_revision(), own_failures(server, txn, name)?);
        Ok(text(""))
    };
    read_as_owner(server, head, read).await?;
    let responses = server.node.database().request_others(&metrics_request(head)).await;
    let mut is_whole = true;
    for response in responses {
        match response.map(|response| serde_json::from_slice::<NodeFailures>(response.body())) {
            Ok(Ok(node)) => failures.extend(node.failures),
            _ => is_whole = false,
        }
    }
    failures.sort_by_key(|failure| failure.time);
    let mut response = format_rows(&failures, format, failure_lines)?;
    response::set_revision(response.headers_mut(), revision);
    if !is_whole {
        response.headers_mut().insert(TRUNCATED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// The failures in a node's metrics.
#[derive(Deserialize)]
struct NodeFailures {
    failures: Vec<ScriptFailure>,
}

/// The same request for another node, which answers with what it knows itself.
fn metrics_request(head: &RequestHead) -> Forwarded {
    Forwarded {
        method: Method::GET,
        path_and_query: format!("{}&metrics", head.path_and_query()),
        headers: head.headers.clone(),
        body: Bytes::new(),
        remote_addr: head.origin.remote_addr.to_string(),
        hops: head.origin.hops + 1,
    }
}

/// A failure as text: a line about the call, then the message and the traceback.
fn failure_lines(failure: &ScriptFailure) -> String {
    let ScriptFailure { time, node, version, caller, status, error, traceback, request } = failure;
    let time = time::show(*time);
    let request = request.as_ref().map(|id| format!(" request={id}")).unwrap_or_default();
    let head = format!(
        "time={time} status={status} caller={caller} version={version} node={node}{request}"
    );
    let traceback = traceback.as_deref().unwrap_or_default();
    let lines = error.lines().chain(traceback.lines());
    lines.fold(head, |text, line| text + "\n  " + line)
}

/// `GET …?versions`: the stored versions of a script, oldest first.
pub(crate) async fn list_versions(server: &ServerState, head: &RequestHead) -> Outcome {
    let name = head.script()?;
    let format = Format::of(head)?;
    let shown = Bytes::copy_from_slice(name.as_str().as_bytes());
    read_as_owner(server, head, |txn| {
        let infos: Vec<_> = script_versions::list(txn, name)?
            .iter()
            .map(|script| describe(&shown, script))
            .collect();
        format_list(&infos, format)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn scripts_are_listed_as_text_json_or_json_lines() {
        let mode = ScriptMode { readonly: true, as_owner: false };
        let script = Script { version: 7, sha256: [0xab; 32], source: "return".to_owned(), mode };
        let infos = [describe(&Bytes::from_static(b"a"), &script)];
        let shown = async |format| {
            let body = format_list(&infos, format).unwrap().into_body();
            let body = axum::body::to_bytes(body, 1 << 20).await.unwrap();
            String::from_utf8(body.to_vec()).unwrap()
        };
        assert_eq!(shown(Format::Text).await, "a version=7 bytes=6 readonly\n");
        let json = format!(
            r#"{{"name":"a","version":7,"bytes":6,"sha256":"{}","readonly":true,"run_as":"caller"}}"#,
            "ab".repeat(32)
        );
        assert_eq!(shown(Format::Json).await, format!("[{json}]"));
        assert_eq!(shown(Format::JsonLines).await, format!("{json}\n"));
    }
}
