//! The paths whose responses an app lets nodes cache: `[cache]` in `app.toml`. They have a row of their own.

use std::collections::BTreeMap;
use std::sync::Arc;

use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{covers, is_under};
use crate::transaction::{Transaction, decode_cache};
use crate::values::percent::normalize_path;

/// Maximum headers and cookies of a rule, and maximum bytes of each name.
const NAMES_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;

/// The rules by path. Each also covers the paths below its own.
pub type CacheRules = BTreeMap<String, CacheRule>;

/// The parts of a request, besides its URL, that the handler of a cached path receives.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CacheRule {
    /// The names of headers.
    pub headers: Vec<String>,
    /// The names of cookies, as in `kvdb.req.cookies`.
    pub cookies: Vec<String>,
}

impl CacheRule {
    /// Returns true if it lists a header.
    pub fn has_header(&self, name: &str) -> bool {
        self.headers.iter().any(|header| header.eq_ignore_ascii_case(name))
    }

    /// Returns true if it lists a cookie.
    pub fn has_cookie(&self, name: &str) -> bool {
        self.has_header("cookie")
            || self.cookies.iter().any(|cookie| cookie.trim_start_matches("__Host-") == name)
    }

    /// The value of `Vary` by which other caches keep the same requests apart; `None` if the rule lists nothing.
    pub fn vary(&self) -> Option<String> {
        let names: Vec<_> = self
            .headers
            .iter()
            .map(String::as_str)
            .chain(self.cookies.first().map(|_| "Cookie"))
            .collect();
        (!names.is_empty()).then(|| names.join(", "))
    }

    /// The part of a header's value that the handler receives.
    pub fn filter(&self, name: &str, value: &str) -> Option<String> {
        if self.has_header(name) {
            return Some(value.to_owned());
        }
        let is_listed = |cookie: &&str| {
            let name = cookie.split('=').next().unwrap_or_default();
            self.cookies
                .iter()
                .any(|cookie| cookie == name || Some(&**cookie) == name.strip_prefix("__Host-"))
        };
        let cookies = (name == "cookie").then(|| value.split(';').map(str::trim_ascii))?;
        Some(cookies.filter(is_listed).collect::<Vec<_>>().join("; "))
            .filter(|list| !list.is_empty())
    }

    /// Describes the mistake in the rule for a path, if it has one.
    pub(super) fn problem(&self, path: &str, get_writes: &[String]) -> Option<String> {
        let is_name = |name: &String| {
            (1..=NAME_BYTES_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        };
        if self.headers.len() + self.cookies.len() > NAMES_MAX
            || !self.headers.iter().chain(&self.cookies).all(is_name)
        {
            Some(format!(
                "lists at most {NAMES_MAX} names, each of 1 to {NAME_BYTES_MAX} letters, digits and `-_.`"
            ))
        } else {
            is_under(get_writes, &normalize_path(path)).then(|| {
                "is under `get_writes`, and a request that may write is never cached".to_owned()
            })
        }
    }
}

/// The finding about a header or a cookie that a handler reads although its rule does not list it.
pub fn unlisted(kind: &str, name: &str) -> String {
    format!(
        "the {kind} `{}` is always nil on this cached path: list it under `{kind}s` in app.toml",
        name.escape_debug()
    )
}

/// The rule for a normalized path: the longest one that covers it.
pub fn find<'r>(rules: &'r CacheRules, path: &str) -> Option<&'r CacheRule> {
    rules
        .iter()
        .filter(|(prefix, _)| covers(prefix, path))
        .max_by_key(|(prefix, _)| normalize_path(prefix).len())
        .map(|(_, rule)| rule)
}

fn row() -> Row {
    Row::named(Table::App, "cache")
}

/// Reads the rules of the transaction's bucket; `None` if it has none.
pub fn read(txn: &mut Transaction) -> Result<Option<Arc<CacheRules>>> {
    txn.row(&row())?.map(|row| decode_cache::decode("cache rules", row)).transpose()
}

/// Stores the rules if they differ.
pub(super) fn write(txn: &mut Transaction, rules: &CacheRules) -> Result<()> {
    let rules = Some(rules).filter(|rules| !rules.is_empty());
    if read(txn)?.as_deref() == rules {
        return Ok(());
    }
    txn.put_row(row(), rules.map(encoding::encode).transpose()?.map(Into::into))
}
