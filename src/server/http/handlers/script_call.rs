//! Turns a request into a script call, and runs it on the leader.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, PROXY_AUTHORIZATION,
};
use kvdb_engine::api::paths::CREDENTIALS;
use kvdb_engine::eval::BucketRequest;
use kvdb_engine::script::{HttpRequest, REMOTE_ADDR, ScriptCall};
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::ScriptName;
use smol_str::SmolStr;

use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::{NO_ACCEPT, OF_CLIENT, RequestHead, is_internal};
use crate::http::request::idempotency::{bind_to_script, read_idempotency_key};
use crate::http::request::query::{Query, short_text};
use crate::http::request::site::SITE;
use crate::http::response::{Outcome, from_result};

/// Rejects `dry_run`: ignored, it would commit what was only to be tried.
pub(crate) fn check(head: &RequestHead) -> Result<()> {
    match head.query.flag("dry_run") {
        true => {
            Err(Error::invalid("`dry_run` takes a source: send it by POST to …/scripts/?dry_run"))
        }
        false => Ok(()),
    }
}

/// Runs a script on the leader, as one transaction.
pub(crate) async fn run(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let bucket = head.bucket()?;
    let name = head.script()?;
    let body = body.read().await?;
    let idempotency_key = read_idempotency_key(head, &body)?;
    let call = script_call(head, name, body)?;
    let idempotency_key = idempotency_key
        .map(|key| bind_to_script(key.with_context(head.cookies().into_iter()), &call.request));
    let request = BucketRequest::Run(call, head.credential()?);
    from_result(server.node.database().execute(bucket, request, idempotency_key).await)
}

/// The first names in the query that have no `=`. `kvdb.input` warns of them.
pub(crate) fn flags(head: &RequestHead) -> Vec<smol_str::SmolStr> {
    let pairs = head.raw_query.iter().flat_map(|query| query.split('&'));
    pairs.filter(|pair| !pair.contains('=')).take(16).map(Into::into).collect()
}

/// The parts of a request that a script can see.
pub(crate) fn script_call(
    head: &RequestHead,
    name: &ScriptName,
    body: Bytes,
) -> Result<ScriptCall> {
    let form = parse_form(head, &body)?;
    let request = HttpRequest {
        method: head.method.as_str().into(),
        path: head.path.clone(),
        headers: script_headers(head, Some(&body)),
        body,
        fields: head.query.beyond_vars(&form, &CREDENTIALS),
        flags: flags(head),
        app: None,
        cause: Some(head.cause),
    };
    Ok(ScriptCall::new(
        name.clone(),
        script_vars(&head.query, &form, &head.origin.remote_addr),
        request,
    ))
}

/// The fields of a body that is a form.
pub(crate) fn parse_form(head: &RequestHead, body: &Bytes) -> Result<Query> {
    if head.is_form() {
        Query::parse_form(body)
    } else if !body.is_empty() && head.has_media_type("multipart/form-data") {
        Query::parse_multipart(head.header(&CONTENT_TYPE).unwrap_or_default(), body)
    } else {
        Ok(Query::default())
    }
}

/// `kvdb.var`: the query without credentials, then the form, then the client's address, which neither can
/// fake.
pub(crate) fn script_vars(
    query: &Query,
    form: &Query,
    remote_addr: &str,
) -> BTreeMap<SmolStr, Bytes> {
    let mut vars = BTreeMap::new();
    let query = query.pairs().filter(|(name, _)| !CREDENTIALS.contains(name));
    for (name, value) in query.chain(form.pairs()) {
        vars.insert(SmolStr::new(name), value.clone());
    }
    vars.insert(SmolStr::new(REMOTE_ADDR), remote_addr.to_owned().into());
    vars
}

/// The headers that a script sees: those that the client sent, whichever node received them. `body` is the decoded one.
pub(crate) fn script_headers(
    head: &RequestHead,
    body: Option<&Bytes>,
) -> Arc<[(SmolStr, SmolStr)]> {
    let is_forwarded = head.origin.hops > 0;
    let lacks_accept = is_forwarded && head.headers.contains_key(NO_ACCEPT);
    let header = |(name, value): (&http::HeaderName, &http::HeaderValue)| {
        // A script must not see its caller's key; an app has credentials of its own.
        let hidden = if head.site.is_some() { SITE } else { AUTHORIZATION };
        if [hidden, PROXY_AUTHORIZATION, CONTENT_ENCODING].contains(name)
            || (lacks_accept && name == ACCEPT)
        {
            return None;
        }
        let name = match name.as_str().strip_prefix(OF_CLIENT).filter(|_| is_forwarded) {
            Some(sent) if name != NO_ACCEPT => sent,
            _ if is_internal(name) => return None,
            _ => name.as_str(),
        };
        Some(match body.filter(|_| name == CONTENT_LENGTH) {
            Some(body) => (SmolStr::new(name), itoa::Buffer::new().format(body.len()).into()),
            None => (SmolStr::new(name), short_text(value.as_bytes())),
        })
    };
    let mut headers: Vec<_> = head.headers.iter().filter_map(header).collect();
    // Forwarding changes the order, which `pairs` may reveal.
    headers.sort_by(|(a, _), (b, _)| a.cmp(b));
    headers.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::head::Origin;

    fn shown((name, value): (&SmolStr, &Bytes)) -> String {
        format!("{name}={}", value.escape_ascii())
    }

    #[test]
    fn a_form_overrides_the_query_and_neither_sets_the_address() {
        let query = Query::parse(
            b"a=query&b=query&remote_addr=faked&key=secret&access_token=secret&kvdb_ticket=n",
        );
        let form = Query::parse(b"b=form&c=form&remote_addr=faked&key=mine&kvdb_ticket=n");
        let vars = script_vars(&query, &form, "192.0.2.1");
        let vars: Vec<_> = vars.iter().map(shown).collect();
        assert_eq!(vars, ["a=query", "b=form", "c=form", "key=mine", "remote_addr=192.0.2.1"]);
    }

    #[test]
    fn only_a_body_that_is_a_form_sets_variables() {
        let head = |content_type: &str, body: &'static [u8]| {
            let request = http::Request::post("/b/scripts/s?q=1")
                .header("content-type", content_type)
                .header("authorization", "Bearer secret")
                .body(())
                .unwrap();
            let head = RequestHead::new(request.into_parts().0, Origin::default());
            script_call(&head, &ScriptName::parse("s").unwrap(), Bytes::from_static(body))
        };
        let form = head("application/x-www-form-urlencoded", b"f=2").unwrap();
        assert_eq!(form.vars["f"], "2");
        assert_eq!(form.request.body, "f=2");
        assert_eq!(form.request.path, "/b/scripts/s");
        assert!(form.request.headers.iter().all(|(name, _)| name != "authorization"));
        assert_eq!(head("text/plain", b"f=2").unwrap().vars.get("f"), None);

        let multipart = b"--x\r\nContent-Disposition: form-data; name=\"f\"\r\n\r\nJos\xc3\xa9\r\n\
            --x\r\nContent-Disposition: form-data; name=\"note\"; filename=\"n.txt\"\r\n\r\na\nb\r\n\
            --x\r\nContent-Disposition: form-data; name=\"photo\"; filename=\"p.png\"\r\n\r\n\x89PNG\r\n\
            --x--\r\n";
        let form = head("multipart/form-data; boundary=x", multipart).unwrap();
        let vars: Vec<_> = form.vars.iter().map(shown).collect();
        assert_eq!(
            vars,
            ["f=Jos\\xc3\\xa9", "note=a\\nb", "photo=\\x89PNG", "q=1", "remote_addr="]
        );
        assert_eq!(form.request.body, &multipart[..]);
        assert!(head("multipart/form-data; boundary=x", b"").is_ok());
        for (content_type, reason) in [
            ("multipart/form-data", "boundary not found"),
            ("multipart/form-data; boundary=y", "incomplete"),
        ] {
            let error = head(content_type, multipart).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
