//! Pushes an app, and reads it back.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::header::{ETAG, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderValue, StatusCode};
use kvdb_engine::features::apps::api::{AppPush, MESSAGE_BYTES_MAX, PushedFile, PushedScript};
use kvdb_engine::features::apps::file::{File, FilePath, guess_type};
use kvdb_engine::features::apps::lists::check_lists;
use kvdb_engine::features::apps::push::{Content, Push};
use kvdb_engine::features::apps::{push, push_history};
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::script;
use kvdb_engine::values::headers::BINARY;
use kvdb_engine::values::limits::FILE_BYTES_MAX;
use kvdb_engine::values::response::WARNING;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::ScriptName;
use kvdb_rows::kv::record::is_media_type;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use kvdb_rows::text::without_bom;
use serde::Deserialize;
use sha2::{Digest, Sha256};

use crate::http::frontend::state::ServerState;
use crate::http::handlers::owner::{check_owner, read_as_owner};
use crate::http::handlers::scripts::with_compiler;
use crate::http::request::body::RequestBody;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::response;
use crate::http::response::etag::parse_version;
use crate::http::response::{Outcome, from_result, respond};

/// Maximum warnings in the headers of a response.
const WARNINGS_MAX: usize = 8;

/// The content of a file, and its media type.
type TypedContent = (Content<Bytes>, Option<String>);

/// `PUT /-/buckets/BUCKET/app`.
pub(crate) async fn push(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let replaces = parse_condition(head)?;
    // Compiling is expensive, so not everybody may cause it.
    check_owner(server, head).await?;
    let body = body.read().await?;
    let (text, cluster) = (body.clone(), server.node.database().cluster_id().to_owned());
    let check_and_parse = move || Ok((check_config(&text)?, parse(&text, replaces, cluster)?));
    let (warnings, push) = with_compiler(head, check_and_parse).await?;
    if mutant::is(Mutant::PushInTwoEntries)
        && let Some((name, Content { data: Some(source), .. })) = push.scripts.last_key_value()
    {
        let (name, source, mode) = (name.clone(), source.clone(), Default::default());
        let upload = Operation::PutScript { name, source, mode, condition: Default::default() };
        server.execute(head, &body, upload).await?;
    }
    let mut response = server.execute(head, &body, Operation::Push(Box::new(push))).await?;
    response
        .headers
        .extend(warnings.into_iter().take(WARNINGS_MAX).map(|text| (WARNING.to_owned(), text)));
    from_result(Ok(response))
}

/// Checks the form of the settings. [`parse`] reports a body that is no push.
fn check_config(body: &[u8]) -> Result<Vec<String>> {
    #[derive(Default, Deserialize)]
    struct Sent {
        config: serde_json::Value,
    }
    let sent: Sent = serde_json::from_slice(without_bom(body)).unwrap_or_default();
    check_lists(&sent.config).map_err(|error| Error::invalid(format!("app.toml: {error}")))
}

/// The version that the app must have; 0 if there must be none.
fn parse_condition(head: &RequestHead) -> Result<Option<u64>> {
    match (&head.header_texts(&IF_MATCH)?[..], &head.header_texts(&IF_NONE_MATCH)?[..]) {
        ([], []) => Ok(None),
        ([], ["*"]) => Ok(Some(0)),
        // A tag that no app has must not stand for "no app".
        ([tag], []) if *tag != "*" => {
            Ok(Some(Some(parse_version(tag)?).filter(|version| *version > 0).unwrap_or(u64::MAX)))
        }
        _ => Err(Error::invalid(
            "a push takes one condition: `If-Match: \"VERSION\"` or `If-None-Match: *`",
        )),
    }
}

fn parse(body: &[u8], replaces: Option<u64>, cluster: String) -> Result<Push> {
    let sent: AppPush = serde_json::from_slice(without_bom(body))
        .map_err(|e| Error::invalid(format!("the push is not valid: {e}")))?;
    if sent.message.len() > MESSAGE_BYTES_MAX {
        return Err(Error::TooLarge {
            limit: "the message of a push",
            max: MESSAGE_BYTES_MAX as u64,
        });
    }
    for (name, job) in &sent.config.jobs {
        job.check_meaning().map_err(|error| about("job", &name.to_string(), &error))?;
    }
    let (mut scripts, mut files) = (BTreeMap::new(), BTreeMap::new());
    for (name, script) in sent.scripts {
        let (name, content) =
            parse_script(&name, script).map_err(|error| about("script", &name, &error))?;
        scripts.insert(name, content);
    }
    for (path, file) in sent.files {
        let (parsed, file) =
            parse_file(&path, file).map_err(|error| about("file", &path, &error))?;
        if files.insert(parsed, file).is_some() {
            return Err(about(
                "file",
                &path,
                &Error::invalid("another path differs only in its Unicode form"),
            ));
        }
    }
    Ok(Push { config: sent.config, scripts, files, message: sent.message, replaces, cluster })
}

fn about(kind: &str, name: &str, error: &Error) -> Error {
    let subject = format!("{kind} `{}`", name.chars().take(200).collect::<String>().escape_debug());
    // The compiler names the script itself.
    let text = Some(error.to_string())
        .filter(|text| text.starts_with(&subject))
        .unwrap_or(format!("{subject}: {error}"));
    if matches!(error, Error::TooLarge { .. }) {
        Error::Oversized(text)
    } else {
        Error::Invalid(text)
    }
}

fn parse_script(
    name: &str,
    PushedScript { source, sha256 }: PushedScript,
) -> Result<(ScriptName, Content<String>)> {
    let name = ScriptName::parse(name)?;
    source.iter().try_for_each(|source| {
        script::luau::compile::check(&name, source)
            .and_then(|()| script::tools::hazards::check_source(name.as_str(), source))
    })?;
    Ok((name, content(source, sha256, "source")?))
}

fn parse_file(path: &str, file: PushedFile) -> Result<(FilePath, TypedContent)> {
    let data = file.base64.map(|text| BASE64_STANDARD.decode(text)).transpose();
    let data = data.map_err(|e| Error::invalid(format!("`base64`: {e}")))?.map(Bytes::from);
    if data.as_ref().is_some_and(|data| data.len() > FILE_BYTES_MAX) {
        return Err(Error::TooLarge { limit: "a file", max: FILE_BYTES_MAX as u64 });
    }
    if file.content_type.as_deref().is_some_and(|text| !is_media_type(text)) {
        return Err(Error::invalid("`type` is a media type, such as text/html"));
    }
    let content_type = file.content_type.or_else(|| Some(guess_type(path, data.as_ref()?)));
    Ok((FilePath::parse(path)?, (content(data, file.sha256, "base64")?, content_type)))
}

fn content<T: AsRef<[u8]>>(
    data: Option<T>,
    sha256: Option<String>,
    field: &str,
) -> Result<Content<T>> {
    let sha256 = match (&data, sha256) {
        (Some(data), None) => Some(Sha256::digest(data).into()),
        (None, Some(text)) => hex::decode(text).ok().and_then(|bytes| bytes.try_into().ok()),
        _ => None,
    };
    let sha256 = sha256.ok_or_else(|| {
        Error::invalid(format!("send either `{field}`, or `sha256` as 64 hex digits"))
    })?;
    Ok(Content { sha256, data })
}

/// `GET /-/buckets/BUCKET/app`.
pub(crate) async fn describe(server: &ServerState, head: &RequestHead) -> Outcome {
    let bucket = head.bucket()?;
    read_as_owner(server, head, |txn| {
        let app =
            push::describe(txn)?.ok_or_else(|| Error::not_found(Missing::App, bucket.as_str()))?;
        let mut response = response::json(&app)?;
        response.headers_mut().insert(ETAG, response::etag(app.version)?);
        Ok(response)
    })
    .await
}

/// `GET /-/buckets/BUCKET/app/history`.
pub(crate) async fn history(server: &ServerState, head: &RequestHead) -> Outcome {
    read_as_owner(server, head, |txn| response::json(&push_history::read(txn)?)).await
}

/// `GET /-/buckets/BUCKET/app/files/PATH`. Its own media type would let a page run at the origin of the API.
pub(crate) async fn read_file(server: &ServerState, head: &RequestHead) -> Outcome {
    let path = FilePath::parse(placeholder(&head.args.name)?)?;
    read_as_owner(server, head, |txn| {
        let file = File::read(txn, path.as_str())?
            .ok_or_else(|| Error::not_found(Missing::File, path.as_str()))?;
        Ok(respond(StatusCode::OK, HeaderValue::from_static(BINARY), file.content))
    })
    .await
}
