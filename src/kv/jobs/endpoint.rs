//! The places to which an app may send.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::request::checked_headers;
use crate::encoding;
use crate::error::{Error, Result};
use crate::kv::limits::BUCKET_SENDS_MAX;
use crate::kv::{Row, SecretName, Table, Transaction};

/// Begins the name of an endpoint's row.
const ROW_PREFIX: &str = "endpoint/";
const TIMEOUT_DEFAULT: u32 = 15;
pub(super) const TIMEOUT_MAX: u32 = 300;
const CONCURRENCY_DEFAULT: u32 = 8;
/// Maximum bytes of an endpoint's settings.
const BYTES_MAX: usize = 16 << 10;
/// A current key and those that are rotated out.
const KEYS_MAX: usize = 4;

/// An endpoint, as in `app.toml`. In its texts, `${NAME}` stands for a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct EndpointConfig {
    /// The URL, to which a request's path is appended.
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
}

/// The same as it is stored: bincode cannot skip fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the fields are those of `EndpointConfig`")]
pub struct Endpoint {
    pub url: String,
    pub headers: BTreeMap<String, String>,
    pub sign: Vec<String>,
    timeout: Option<u32>,
    concurrency: Option<u32>,
}

impl From<EndpointConfig> for Endpoint {
    fn from(EndpointConfig { url, headers, sign, timeout, concurrency }: EndpointConfig) -> Self {
        Endpoint { url, headers, sign, timeout, concurrency }
    }
}

impl From<Endpoint> for EndpointConfig {
    fn from(Endpoint { url, headers, sign, timeout, concurrency }: Endpoint) -> Self {
        EndpointConfig { url, headers, sign, timeout, concurrency }
    }
}

impl Endpoint {
    pub(super) fn row(name: &str) -> Row {
        Row::named(Table::App, &format!("{ROW_PREFIX}{name}"))
    }

    /// Reads one.
    pub fn read(txn: &mut Transaction, name: &str) -> Result<Option<Self>> {
        txn.row(&Endpoint::row(name))?.map(|row| encoding::decode("endpoint", &row)).transpose()
    }

    /// Reads all, by name.
    pub fn all(txn: &mut Transaction) -> Result<BTreeMap<String, Self>> {
        let rows = txn.rows(Table::App, ROW_PREFIX.as_bytes())?.into_iter();
        let name = |row: &[u8]| {
            String::from_utf8_lossy(row.get(ROW_PREFIX.len()..).unwrap_or_default()).into_owned()
        };
        rows.map(|(row, value)| Ok((name(&row), encoding::decode("endpoint", &value)?))).collect()
    }

    /// The time for an attempt, in milliseconds.
    #[must_use]
    pub fn timeout_ms(&self) -> u64 {
        u64::from(self.timeout.unwrap_or(TIMEOUT_DEFAULT)) * 1000
    }

    /// The maximum of open requests.
    #[must_use]
    pub fn concurrency(&self) -> usize {
        self.concurrency.unwrap_or(CONCURRENCY_DEFAULT) as usize
    }

    /// Replaces each `${NAME}` in its texts.
    pub fn expand(&self, mut secret: impl FnMut(&str) -> Result<String>) -> Result<Self> {
        let mut expanded = self.clone();
        for text in [&mut expanded.url]
            .into_iter()
            .chain(expanded.headers.values_mut())
            .chain(&mut expanded.sign)
        {
            let mut parts = text.split("${");
            let mut result = parts.next().unwrap_or_default().to_owned();
            for part in parts {
                let (name, rest) =
                    part.split_once('}').ok_or_else(|| Error::invalid("`${` is not closed"))?;
                SecretName::parse(name)?;
                result += &(secret(name)? + rest);
            }
            *text = result;
        }
        Ok(expanded)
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
        } else if !is_url && !self.url.starts_with("${") {
            return problem("`url` is a URL such as \"https://api.example.com/v1\"");
        } else if self.timeout.is_some_and(|seconds| !(1..=TIMEOUT_MAX).contains(&seconds)) {
            return problem(&format!("`timeout` is 1 to {TIMEOUT_MAX} seconds"));
        } else if self.concurrency.is_some_and(|count| !(1..=BUCKET_SENDS_MAX).contains(&count)) {
            return problem(&format!("`concurrency` is 1 to {BUCKET_SENDS_MAX}"));
        } else if self.sign.len() > KEYS_MAX || self.sign.iter().any(|key| !key.contains("${")) {
            return problem(&format!(
                "`sign` lists up to {KEYS_MAX} secrets, as in [\"${{HOOK_KEY}}\"]"
            ));
        } else if encoding::encode(self)?.len() > BYTES_MAX {
            return problem(&format!("its settings are limited to {} KiB", BYTES_MAX >> 10));
        }
        checked_headers(&self.headers)?;
        self.secrets().map(drop)
    }
}
