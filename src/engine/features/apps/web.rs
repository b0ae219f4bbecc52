//! The settings of an app that only some requests need. They have a row of their own.

use std::collections::BTreeMap;

use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::record::is_media_type;
use serde::{Deserialize, Serialize};

use crate::features::apps;
use crate::transaction::Transaction;
use crate::values::headers;
use crate::values::headers::Sender;
use crate::values::percent::normalize_path;

/// Maximum size of all rules for headers, in bytes.
const HEADERS_BYTES_MAX: usize = 16 << 10;
/// The node computes these headers for each file.
const OF_FILES: [&str; 3] = ["accept-ranges", "content-range", "etag"];

/// Headers for static files, by a path prefix or by `*` and the end of a path.
pub type HeaderRules = BTreeMap<String, BTreeMap<String, String>>;

/// The settings. `AppConfig` describes them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Web {
    pub cross_site_posts: Vec<String>,
    pub keep_immutable: Option<u32>,
    pub headers: HeaderRules,
}

impl Web {
    fn row() -> Row {
        Row::named(Table::App, "web")
    }

    /// Reads the settings of the transaction's bucket.
    pub fn read(txn: &mut Transaction) -> Result<Self> {
        txn.row(&Web::row())?
            .map_or(Ok(Web::default()), |row| encoding::decode("web settings", &row))
    }

    /// Stores them if they differ.
    pub(crate) fn write(&self, txn: &mut Transaction) -> Result<()> {
        if Web::read(txn)? == *self {
            return Ok(());
        }
        let row =
            Some(self).filter(|web| **web != Web::default()).map(encoding::encode).transpose()?;
        txn.put_row(Web::row(), row.map(Into::into))
    }

    /// Returns true if any site may post to this normalized path.
    pub fn allows_cross_site_post(&self, path: &str) -> bool {
        self.cross_site_posts.iter().any(|setting| apps::covers(setting, path))
    }

    /// The headers of the file at a path below `public/`. Later ones replace earlier ones of the same name: rules for
    /// prefixes come first, and of each kind the shorter ones.
    pub fn headers_of(&self, file: &str) -> impl Iterator<Item = (&String, &String)> {
        let mut rules: Vec<_> =
            self.headers.iter().filter(|(pattern, _)| matches(pattern, file)).collect();
        rules.sort_by_key(|(pattern, _)| (pattern.starts_with('*'), pattern.len()));
        rules.into_iter().flat_map(|(_, headers)| headers)
    }
}

/// Returns true if a rule for headers applies to the file at a path below `public/`.
pub fn matches(pattern: &str, file: &str) -> bool {
    let path = apps::path_of_file(file);
    match pattern.strip_prefix('*') {
        Some(end) => path.ends_with(&*normalize_path(end)),
        None => path.starts_with(&*normalize_path(pattern)),
    }
}

/// Validates the rules of an `app.toml`.
pub(crate) fn check_headers(rules: &HeaderRules) -> Result<()> {
    let mut bytes = 0;
    for (pattern, headers) in rules {
        let invalid = |why: &str| Error::invalid(format!("app.toml: `headers.{pattern:?}`: {why}"));
        let rest = pattern.strip_prefix(['/', '*']);
        if !rest.is_some_and(|rest| {
            rest.bytes().all(|byte| byte.is_ascii_graphic() && !b"*?#".contains(&byte))
        }) {
            return Err(invalid(
                "write a path prefix such as \"/assets/\", or an ending such as \"*.wasm\", percent-encoded",
            ));
        }
        bytes += pattern.len();
        for (name, value) in headers {
            let name = name.to_ascii_lowercase();
            Sender::Host.check(&name).map_err(|why| invalid(&why))?;
            if OF_FILES.contains(&&*name) {
                return Err(invalid(&format!("the node sets `{name}` for each file")));
            } else if !headers::is_value(value.as_bytes()) {
                return Err(invalid(&format!("the value of `{name}` is one line of ASCII")));
            } else if let Some(why) = mistake(&name, value, headers) {
                return Err(invalid(&format!("`{name}` {why}")));
            }
            bytes += name.len() + value.len();
        }
    }
    match bytes <= HEADERS_BYTES_MAX {
        true => Ok(()),
        false => Err(Error::invalid(format!(
            "app.toml: `headers` is limited to {} KiB",
            HEADERS_BYTES_MAX >> 10
        ))),
    }
}

/// Finds a header that is valid in HTTP, but cannot be what its author meant.
fn mistake(name: &str, value: &str, all: &BTreeMap<String, String>) -> Option<&'static str> {
    Some(match name {
        // In TOML, a line at the end of the file belongs to the last table.
        "main" | "fallback" => "is a setting of the app: move it above the first table",
        "content-type" if !is_media_type(value) => "is a media type, such as \"text/html\"",
        _ if name.contains('_') => "has an underscore: write a dash",
        _ if value.contains("${") => "cannot refer to a secret",
        _ if all.keys().filter(|other| other.eq_ignore_ascii_case(name)).count() > 1 => {
            "is set twice"
        }
        _ => return None,
    })
}
