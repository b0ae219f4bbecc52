//! The part of an outbound request that a script chooses.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use percent_encoding::{percent_decode_str, utf8_percent_encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use url::Url;

use crate::values::limits::JOB_PAYLOAD_BYTES_MAX;
use crate::values::percent::URL_ESCAPED;

/// Headers that frame a request, or that the node sets.
const RESERVED: [&str; 14] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "idempotency-key",
    "keep-alive",
    "proxy-authorization",
    "te",
    "trailer",
    "transfer-encoding",
    "upgrade",
    "webhook-id",
    "webhook-signature",
    "webhook-timestamp",
];
const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];
const HEADERS_MAX: usize = 64;

/// A request as it is stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Request {
    pub method: String,
    /// The path and query that follow the endpoint's URL, or a whole URL if the endpoint has none.
    pub path: String,
    /// The headers, with names in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Bytes,
}

impl Request {
    /// Returns true if `path` is a whole URL.
    pub fn has_url(&self) -> bool {
        !self.path.is_empty() && !self.path.starts_with(['/', '?'])
    }
}

/// A request to an endpoint. It has at most one of `json`, `form`, `body` and `body_base64`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct RequestSpec {
    /// Default: POST.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub method: Option<String>,
    /// The URL, for an endpoint whose `url` is `*`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Appended to the endpoint's URL.
    pub path: String,
    /// Appended to the path.
    // Scripts may nest lists and tables. The HTTP API has a flat schema, from which clients are generated.
    #[schemars(with = "BTreeMap<String, String>")]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub query: BTreeMap<String, Value>,
    /// The headers.
    pub headers: BTreeMap<String, String>,
    /// A body of JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub json: Option<serde_json::Value>,
    /// A URL-encoded body, made like `query`.
    #[schemars(with = "Option<BTreeMap<String, String>>")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub form: Option<BTreeMap<String, Value>>,
    /// A body of text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body: Option<String>,
    /// Any other body.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub body_base64: Option<String>,
}

impl RequestSpec {
    /// Validates and encodes it.
    pub fn build(&self) -> Result<Request> {
        let method = self.method.as_deref().unwrap_or("POST").to_ascii_uppercase();
        if !METHODS.contains(&method.as_str()) {
            return Err(Error::invalid(format!("`method` is one of {}", METHODS.join(", "))));
        }
        check_path(&self.path)?;
        let path = match &self.url {
            None => self.path.clone(),
            Some(url) if self.path.is_empty() => parse_url(url)?.into(),
            Some(_) => return Err(Error::invalid("a request has only one of `url` and `path`")),
        };
        let path = match encode_pairs(&self.query)? {
            query if query.is_empty() => path,
            query => format!("{path}{}{query}", if path.contains('?') { '&' } else { '?' }),
        };
        let mut headers = checked_headers(&self.headers)?;
        let (body, media) = match (&self.json, &self.form, &self.body, &self.body_base64) {
            (Some(json), None, None, None) => (json.to_string().into(), Some("application/json")),
            (None, Some(form), None, None) => {
                (encode_pairs(form)?.into(), Some("application/x-www-form-urlencoded"))
            }
            (None, None, text, base64) if text.is_none() || base64.is_none() => {
                (decode_body(text.as_deref(), base64.as_deref())?, None)
            }
            _ => return Err(Error::invalid("a request has only one of `json`, `form` and `body`")),
        };
        if let Some(media) = media {
            headers.entry("content-type".to_owned()).or_insert_with(|| media.to_owned());
        }
        if path.len()
            + body.len()
            + headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>()
            > JOB_PAYLOAD_BYTES_MAX
        {
            return Err(too_large("a request"));
        }
        Ok(Request { method, path, headers, body })
    }
}

impl From<Request> for RequestSpec {
    fn from(request: Request) -> Self {
        let (has_url, Request { method, path, headers, body }) = (request.has_url(), request);
        let (url, path) = if has_url { (Some(path), String::new()) } else { (None, path) };
        let (body, body_base64) = encode_body(&body);
        RequestSpec {
            method: Some(method),
            url,
            path,
            headers,
            body,
            body_base64,
            ..RequestSpec::default()
        }
    }
}

pub(crate) fn too_large(what: &str) -> Error {
    Error::invalid(format!(
        "{what} is limited to {} KiB: store the data in a key, and pass its name",
        JOB_PAYLOAD_BYTES_MAX >> 10
    ))
}

/// A body as text, or else in base64.
pub(crate) fn encode_body(body: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(body) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(BASE64_STANDARD.encode(body))),
    }
}

pub(crate) fn decode_body(text: Option<&str>, base64: Option<&str>) -> Result<Bytes> {
    match base64 {
        Some(base64) => BASE64_STANDARD
            .decode(base64)
            .map(Bytes::from)
            .map_err(|error| Error::invalid(format!("`body_base64`: {error}"))),
        None => Ok(text.unwrap_or_default().to_owned().into()),
    }
}

fn encode_pairs(fields: &BTreeMap<String, Value>) -> Result<String> {
    let mut text = String::new();
    fields.iter().try_for_each(|(name, value)| encode_field(name, value, &mut text))?;
    Ok(text)
}

/// Spells lists and objects as payment and mail APIs expect: `to=a&to=b`, and `items[0][price]=p`.
fn encode_field(name: &str, value: &Value, text: &mut String) -> Result<()> {
    let value = match value {
        Value::Array(items) => {
            let is_flat = !items.iter().any(|item| item.is_array() || item.is_object());
            return items.iter().enumerate().try_for_each(|(index, item)| match is_flat {
                true => encode_field(name, item, text),
                false => encode_field(&format!("{name}[{index}]"), item, text),
            });
        }
        Value::Object(fields) => {
            return fields.iter().try_for_each(|(field, value)| {
                encode_field(&format!("{name}[{field}]"), value, text)
            });
        }
        Value::Null => return Err(Error::invalid("a form or query cannot have null")),
        Value::String(value) => value.clone(),
        other => other.to_string(),
    };
    let [name, value] =
        [name, &value].map(|part| utf8_percent_encode(part, &URL_ESCAPED).to_string());
    text.extend([if text.is_empty() { "" } else { "&" }, &name, "=", &value]);
    // A long name that is repeated for each item could grow far beyond the input.
    if text.len() > JOB_PAYLOAD_BYTES_MAX { Err(too_large("a request")) } else { Ok(()) }
}

/// Parses the URL that a request names. The error quotes nothing of it, because a webhook's URL is often a secret.
pub(super) fn parse_url(text: &str) -> Result<Url> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let mut url = url.ok_or_else(|| {
        Error::invalid("`url` must be a URL that begins with https:// or http://")
    })?;
    url.set_fragment(None);
    Ok(url)
}

/// Keeps a request below the endpoint's path, even at a receiver that decodes slashes.
fn check_path(path: &str) -> Result<()> {
    let is_legal = path.bytes().all(|byte| byte.is_ascii_graphic() && !b"#\\".contains(&byte));
    if !is_legal || !(path.is_empty() || path.starts_with(['/', '?'])) {
        return Err(Error::invalid(
            "`path` must begin with a slash, and be percent-encoded: see `kvdb.url.encode`",
        ));
    }
    let decoded =
        percent_decode_str(path.split('?').next().unwrap_or_default()).decode_utf8_lossy();
    if decoded
        .split(['/', '\\'])
        .any(|segment| matches!(segment.split(';').next(), Some("." | "..")))
    {
        return Err(Error::invalid("`path` cannot have `.` or `..` between slashes"));
    }
    Ok(())
}

/// Validates headers, and puts their names in lower case.
pub(super) fn checked_headers(
    headers: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, String>> {
    if headers.len() > HEADERS_MAX {
        return Err(Error::invalid(format!("a request is limited to {HEADERS_MAX} headers")));
    }
    let check = |(name, value): (&String, &String)| {
        let name = name.to_ascii_lowercase();
        let is_token = !name.is_empty()
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if !is_token || value.contains(|c: char| c.is_control() && c != '\t') {
            let shown: String = name.chars().take(64).collect();
            return Err(Error::invalid(format!(
                "a header has a name of letters, digits and dashes, and a value of one line, but {shown:?} has not"
            )));
        }
        if RESERVED.contains(&name.as_str()) {
            let remedy =
                if name == "idempotency-key" { ": pass the option `idempotency_key`" } else { "" };
            return Err(Error::invalid(format!("the node sets the header `{name}`{remedy}")));
        }
        Ok((name, value.clone()))
    };
    headers.iter().map(check).collect()
}
