//! The places to which an app may send.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{Row, Table};
use percent_encoding::{percent_decode_str, percent_encode};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use url::Url;

use super::request::{Request, checked_headers};
use super::s3::S3;
use crate::secrets;
use crate::secrets::SecretName;
use crate::transaction::Transaction;
use crate::values::limits::BUCKET_SENDS_MAX;
use crate::values::percent::{URL_ESCAPED, is_unreserved};

/// Begins the name of an endpoint's row.
const ROW_PREFIX: &str = "endpoint/";
/// The `url` of an endpoint whose requests each name their own.
const ANY_URL: &str = "*";
/// The layout of a row that also has `per_minute` and `s3`.
const EXTENDED: u8 = 4;
const TIMEOUT_DEFAULT: u32 = 15;
pub(crate) const TIMEOUT_MAX: u32 = 300;
const CONCURRENCY_DEFAULT: u32 = 8;
/// Maximum bytes of an endpoint's settings.
const BYTES_MAX: usize = 16 << 10;
/// A current key and those that are rotated out.
const KEYS_MAX: usize = 4;

/// An endpoint, as in `app.toml`. In its texts, `${NAME}` stands for a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EndpointConfig {
    /// The URL, to which a request's path is appended. With `*`, each request has a `url` of its own.
    pub url: String,
    /// Headers of every request.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    /// Keys for Standard Webhooks signatures.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sign: Vec<String>,
    /// Seconds for an attempt. Default: 15.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<u32>,
    /// Maximum open requests. Default: 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub concurrency: Option<u32>,
    /// Maximum sends a minute, evenly spaced. Default: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per_minute: Option<u32>,
    /// Credentials, if `url` is a bucket of an object store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub s3: Option<S3>,
}

/// The same as it is stored: bincode cannot skip fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutboundEndpoint {
    pub url: String,
    pub headers: BTreeMap<String, String>,
    pub sign: Vec<String>,
    timeout: Option<u32>,
    concurrency: Option<u32>,
    #[serde(skip)]
    pub per_minute: Option<u32>,
    #[serde(skip)]
    pub s3: Option<S3>,
}

impl From<EndpointConfig> for OutboundEndpoint {
    fn from(
        EndpointConfig { url, headers, sign, timeout, concurrency, per_minute, s3 }: EndpointConfig,
    ) -> Self {
        OutboundEndpoint { url, headers, sign, timeout, concurrency, per_minute, s3 }
    }
}

impl From<OutboundEndpoint> for EndpointConfig {
    fn from(
        OutboundEndpoint { url, headers, sign, timeout, concurrency, per_minute, s3 }: OutboundEndpoint,
    ) -> Self {
        EndpointConfig { url, headers, sign, timeout, concurrency, per_minute, s3 }
    }
}

impl OutboundEndpoint {
    pub(crate) fn row(name: &str) -> Row {
        Row::named(Table::App, &format!("{ROW_PREFIX}{name}"))
    }

    /// Reads one.
    pub fn read(txn: &mut Transaction, name: &str) -> Result<Option<Self>> {
        txn.row(&OutboundEndpoint::row(name))?.map(|row| OutboundEndpoint::decode(&row)).transpose()
    }

    /// Reads one that a script names.
    pub fn require(txn: &mut Transaction, name: &str) -> Result<Self> {
        OutboundEndpoint::read(txn, name)?.ok_or_else(|| {
            Error::invalid(format!(
                "there is no endpoint {name:?}: declare it in app.toml as [endpoints.NAME], and push"
            ))
        })
    }

    fn decode(row: &[u8]) -> Result<Self> {
        if encoding::layout(row) != Some(EXTENDED) {
            return encoding::decode("endpoint", row);
        }
        let (endpoint, per_minute, s3): (Self, _, _) =
            encoding::decode_as("endpoint", EXTENDED, row)?;
        Ok(OutboundEndpoint { per_minute, s3, ..endpoint })
    }

    pub(crate) fn encode(&self) -> Result<Vec<u8>> {
        encoding::encode_as(EXTENDED, &(self, self.per_minute, &self.s3))
    }

    /// Returns true if each request names its own URL.
    pub fn takes_any_url(&self) -> bool {
        self.url == ANY_URL
    }

    /// Fails unless a request has a URL exactly if the endpoint has none.
    pub(crate) fn check_url_of(&self, request: &Request) -> Result<()> {
        match (self.takes_any_url(), request.has_url()) {
            (true, false) => {
                Err(Error::invalid("the endpoint has `url = \"*\"`, so the request needs a `url`"))
            }
            (false, true) => Err(Error::invalid(
                "a request can have a `url` only if its endpoint has `url = \"*\"`",
            )),
            _ => Ok(()),
        }
    }

    /// The URL of a request to an expanded endpoint.
    pub fn url_of(&self, request: &Request) -> Result<Url> {
        // A push may have changed the endpoint since the request was made.
        self.check_url_of(request)?;
        if request.has_url() {
            return super::request::parse_url(&request.path);
        }
        let mut url = self.parsed_url()?;
        let (path, query) = request.path.split_once('?').unwrap_or((&request.path, ""));
        if !path.is_empty() {
            url.set_path(&format!("{}{path}", url.path().trim_end_matches('/')));
        }
        if !query.is_empty() {
            url.set_query(Some(
                &url.query().map_or(query.to_owned(), |existing| format!("{existing}&{query}")),
            ));
        }
        Ok(url)
    }

    /// Reads all, by name.
    pub fn all(txn: &mut Transaction) -> Result<BTreeMap<String, Self>> {
        let rows = txn.rows(Table::App, ROW_PREFIX.as_bytes())?.into_iter();
        let name = |row: &[u8]| {
            String::from_utf8_lossy(row.get(ROW_PREFIX.len()..).unwrap_or_default()).into_owned()
        };
        rows.map(|(row, value)| Ok((name(&row), OutboundEndpoint::decode(&value)?))).collect()
    }

    /// The time for an attempt, in milliseconds.
    pub fn timeout_ms(&self) -> u64 {
        u64::from(self.timeout.unwrap_or(TIMEOUT_DEFAULT)) * 1000
    }

    /// The maximum of open requests.
    pub fn concurrency(&self) -> usize {
        self.concurrency.unwrap_or(CONCURRENCY_DEFAULT) as usize
    }

    /// Replaces each `${NAME}` in its texts.
    pub fn expand(&self, mut secret: impl FnMut(&str) -> Result<String>) -> Result<Self> {
        let mut expanded = self.clone();
        let s3 = expanded
            .s3
            .iter_mut()
            .flat_map(|s3| [&mut s3.region, &mut s3.access_key, &mut s3.secret_key]);
        let others = expanded
            .headers
            .values_mut()
            .chain(&mut expanded.sign)
            .chain(s3)
            .map(|text| (text, false));
        for (text, is_url) in [(&mut expanded.url, true)].into_iter().chain(others) {
            let mut parts = text.split("${");
            let mut result = parts.next().unwrap_or_default().to_owned();
            let mut template = result.clone();
            for part in parts {
                let (name, rest) =
                    part.split_once('}').ok_or_else(|| Error::invalid("`${` is not closed"))?;
                SecretName::parse(name)?;
                let value = secret(name)?;
                result += &(if is_url { in_url(&value, &template, text) } else { value } + rest);
                template += &format!("${{{part}");
            }
            *text = result;
        }
        if expanded.takes_any_url() && !self.takes_any_url() {
            return Err(Error::invalid("`url = \"*\"` cannot come from a secret"));
        }
        Ok(expanded)
    }

    /// The same with the bucket's secrets. `used` gets each value.
    pub fn expand_from(&self, txn: &mut Transaction, mut used: impl FnMut(&Bytes)) -> Result<Self> {
        self.expand(|name| {
            let value = secrets::require(txn, name).inspect(&mut used)?;
            String::from_utf8(value.into())
                .map_err(|_| Error::invalid(format!("the secret {name} is not UTF-8")))
        })
    }

    /// Parses the URL of an expanded endpoint. The error quotes nothing of it.
    pub fn parsed_url(&self) -> Result<Url> {
        let invalid = |why: &dyn std::fmt::Display| {
            Error::invalid(format!("the endpoint's `url` is no HTTP or HTTPS URL: {why}"))
        };
        match Url::parse(&self.url).map_err(|error| invalid(&error))? {
            url if url.host_str().is_some_and(|host| host.contains('*')) => {
                Err(invalid(&"a host has no wildcard; `url = \"*\"` allows any URL"))
            }
            url if matches!(url.scheme(), "http" | "https") => Ok(url),
            _ => Err(invalid(&"it has another scheme")),
        }
    }

    /// Decodes the signing keys of an expanded endpoint. `base64` wraps long lines, so white space is skipped.
    pub fn signing_keys(&self) -> Result<Vec<Vec<u8>>> {
        let decode = |key: &String| {
            let key: String = key.split_ascii_whitespace().collect();
            let key = BASE64_STANDARD_NO_PAD
                .decode(key.strip_prefix("whsec_").unwrap_or(&key).trim_end_matches('='));
            key.ok().filter(|key| !key.is_empty()).ok_or_else(|| {
                Error::invalid(
                    "a key under `sign` is not base64: make one with `openssl rand -base64 32`",
                )
            })
        };
        self.sign.iter().map(decode).collect()
    }

    /// The user and password in the URL of an expanded endpoint, as `Authorization` carries them.
    pub fn basic_credentials(&self) -> Option<Bytes> {
        let url = self
            .parsed_url()
            .ok()
            .filter(|url| !url.username().is_empty() || url.password().is_some())?;
        let pair = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        Some(BASE64_STANDARD.encode(percent_decode_str(&pair).collect::<Vec<_>>()).into())
    }

    /// Fails if an expanded endpoint cannot send.
    pub fn check_expanded(&self) -> Result<()> {
        if !self.takes_any_url() {
            self.parsed_url()?;
        }
        self.s3.iter().try_for_each(|s3| s3.check(&self.headers))?;
        self.signing_keys()?;
        checked_headers(&self.headers).map(drop)
    }

    /// A value that is valid in the place of a secret, for tools that do not have the real one.
    pub fn placeholder(&self, name: &str) -> String {
        let (reference, hash) =
            (format!("${{{name}}}"), hex::encode(Sha256::digest(format!("{name} test"))));
        let authority = self.url.split('/').nth(2).unwrap_or_default();
        if self.url.starts_with(&format!("{reference}:")) {
            "https".to_owned()
        } else if self.url.starts_with(&reference) {
            format!("https://mock.test/{hash}")
        } else if authority.ends_with(&format!(":{reference}")) {
            "443".to_owned()
        } else if authority.ends_with(&reference) {
            "mock.test".to_owned()
        } else {
            hash
        }
    }

    /// The names of the secrets that it uses.
    pub fn secrets(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        self.expand(|name| {
            names.push(name.to_owned());
            Ok(String::new())
        })?;
        Ok(names)
    }

    /// Checks what does not depend on the values of secrets.
    pub fn check(&self, name: &str) -> Result<()> {
        let problem = |text: &str| Err(Error::invalid(text));
        let host = ["http://", "https://"].iter().find_map(|scheme| self.url.strip_prefix(scheme));
        let is_url = host.is_some_and(|rest| {
            !rest.is_empty() && !rest.starts_with(['/', '?']) && !rest.contains([' ', '#'])
        });
        if name.is_empty()
            || name.len() > 64
            || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        {
            return problem("its name is 1 to 64 characters of A-Z a-z 0-9 _ -");
        } else if !is_url && !self.url.starts_with("${") && !self.takes_any_url() {
            return problem("`url` is a URL such as \"https://api.example.com/v1\", or \"*\"");
        } else if self.takes_any_url()
            && (self.s3.is_some() || self.headers.values().any(|value| value.contains("${")))
        {
            return problem(
                "with `url = \"*\"`, anybody may get its requests, so it can have no `s3` and no secret in `headers`",
            );
        } else if self.s3.as_ref().is_some_and(|s3| !s3.secret_key.contains("${")) {
            return problem("`s3.secret_key` names a secret, as in \"${S3_SECRET}\"");
        } else if self.per_minute == Some(0) {
            return problem("`per_minute` is at least 1");
        } else if self.timeout.is_some_and(|seconds| !(1..=TIMEOUT_MAX).contains(&seconds)) {
            return problem(&format!("`timeout` is 1 to {TIMEOUT_MAX} seconds"));
        } else if self.concurrency.is_some_and(|count| !(1..=BUCKET_SENDS_MAX).contains(&count)) {
            return problem(&format!("`concurrency` is 1 to {BUCKET_SENDS_MAX}"));
        } else if self.sign.len() > KEYS_MAX || self.sign.iter().any(|key| !key.contains("${")) {
            return problem(&format!(
                "`sign` lists up to {KEYS_MAX} secrets, as in [\"${{HOOK_KEY}}\"]"
            ));
        } else if encoding::encode(&(self, &self.s3))?.len() > BYTES_MAX {
            return problem(&format!("its settings are limited to {} KiB", BYTES_MAX >> 10));
        }
        checked_headers(&self.headers)?;
        self.secrets().map(drop)
    }
}

/// Spells a secret that follows `before` in the text of a URL, so that all of it arrives. As a user, a password or the value
/// of a parameter it is escaped, unless its author has done that. Elsewhere it may stand for several parts of the URL.
fn in_url(value: &str, before: &str, url: &str) -> String {
    let authority =
        url.split_once("://").map(|(_, rest)| rest.split(['/', '?']).next().unwrap_or(rest));
    let is_user = before
        .split_once("://")
        .zip(authority.and_then(|text| text.rfind('@')))
        .is_some_and(|((_, written), end)| written.len() < end);
    let is_value = before
        .split_once('?')
        .is_some_and(|(_, query)| query.rsplit('&').next().is_some_and(|pair| pair.contains('=')));

    // `${USER_AND_PASSWORD}@host` has its own colon.
    let has_own_colon = is_user
        && !authority
            .is_some_and(|text| text.split('@').next().is_some_and(|user| user.contains(':')));
    let spell = |text: &str| match is_encoded(text, if is_user { "!*'()" } else { "!*'()/:@,$" }) {
        true => text.to_owned(),
        false => percent_encode(text.as_bytes(), &URL_ESCAPED).to_string(),
    };
    match value.split_once(':') {
        Some((user, password)) if has_own_colon => format!("{}:{}", spell(user), spell(password)),
        _ if is_user || is_value => spell(value),
        _ => value.replace('#', "%23"),
    }
}

/// Returns true if a text could come from a URL encoder that leaves these signs alone. No encoder escapes a letter.
fn is_encoded(text: &str, signs: &str) -> bool {
    let begins_with_escape = |part: &str| {
        part.get(..2)
            .and_then(|digits| hex::decode(digits).ok()?.pop())
            .is_some_and(|byte| !byte.is_ascii_alphanumeric())
    };
    text.contains('%')
        && text.split('%').skip(1).all(begins_with_escape)
        && text
            .bytes()
            .all(|byte| byte == b'%' || is_unreserved(byte) || signs.as_bytes().contains(&byte))
}
