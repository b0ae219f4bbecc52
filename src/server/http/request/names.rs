//! Decides about parameters and fields that an endpoint does not take.
//!
//! A write rejects every such name but a cache buster, because it may be a restriction. A read ignores an unrelated name, and
//! lists it in `X-Kvdb-Ignored`. It rejects one that KVdb or a similar store knows, or a misspelling of one: ignoring that
//! would give a wrong result.

use std::sync::LazyLock;

use http::{HeaderMap, HeaderValue};
use kvdb_engine::api::data::OPERATIONS;
use kvdb_engine::api::parameters::Values;
use kvdb_engine::api::{NewBucket, NewToken, PolicyChange, paths, schema};
use kvdb_engine::features;
use kvdb_rows::error::{Error, Result};

use super::text::is_off;

/// Ignoring these never weakens a request: it is linearizable anyway, and `format` also applies to errors.
const HARMLESS: [&str; 4] = ["consistency", "min_revision", "format", "values"];
const CACHE_BUSTERS: [&str; 11] = [
    "t",
    "ts",
    "timestamp",
    "v",
    "cb",
    "nocache",
    "cachebust",
    "cachebuster",
    "r",
    "rand",
    "random",
];
/// The names of other stores and of the command line, with their equivalents.
const FOREIGN: [(&[&str], &str); 8] = [
    (&["keep_ttl"], "only `kvdb.set` in a script can keep a key's expiry"),
    (&["dry"], "only scripts and deletion by prefix have a `dry_run`"),
    (
        &[
            "acquire",
            "cas",
            "nx",
            "xx",
            "if_absent",
            "if_present",
            "if_version",
            "if_match",
            "if_none_match",
            "if_not_exists",
            "prevExist",
            "prevIndex",
            "prevValue",
            "version",
            "etag",
        ],
        "conditional writes use the headers If-Match and If-None-Match",
    ),
    (
        &[
            "ex",
            "px",
            "expire",
            "expires",
            "expiry",
            "expiration",
            "expiration_ttl",
            "expires_at",
            "expires_in",
            "lease",
            "ttl_seconds",
            "ttl_ms",
        ],
        "keys expire by `ttl`, in seconds",
    ),
    (
        &["recurse", "recursive", "pattern", "match", "glob", "keys", "range_end"],
        "keys are selected by `prefix`",
    ),
    (&["offset"], "lists take `skip`"),
    (&["idempotency_key"], "send the header Idempotency-Key"),
    (&paths::CREDENTIALS, "send the credential in the header Authorization"),
];
/// Parameters that are also common words. A read that does not take one ignores it.
const UNRESERVED: [&str; 27] = [
    "above",
    "after",
    "attempts",
    "backoff",
    "client",
    "confirm",
    "contains",
    "cost",
    "default_rules",
    "delay",
    "delimiter",
    "error",
    "follow",
    "id",
    "level",
    "match",
    "of",
    "open",
    "partial",
    "per",
    "receipt",
    "request",
    "script",
    "staged",
    "state",
    "token",
    "version",
];
/// The same for fields of request bodies.
const UNRESERVED_FIELDS: [&str; 4] = ["disabled", "open_reads", "open_writes", "strict"];
/// The shortest names in which a typo is recognised. Shorter ones are too close to unrelated words.
const OWN_TYPO_BYTES_MIN: usize = 5;
const OTHER_TYPO_BYTES_MIN: usize = 6;
/// Maximum names in `X-Kvdb-Ignored`, and maximum characters of a name that is quoted.
const LISTED_MAX: usize = 16;
const NAME_CHARS_MAX: usize = 40;

/// A name that states an intent.
struct Known {
    name: String,
    is_flag: bool,
    remedy: &'static str,
}

static KNOWN: LazyLock<Vec<Known>> = LazyLock::new(|| {
    let known = |name: &str, is_flag, remedy| Known { name: name.to_owned(), is_flag, remedy };
    let query = features::all_parameters()
        .filter(|parameter| parameter.place == "query" && !UNRESERVED.contains(&parameter.name));
    let query = query.map(|parameter| {
        known(parameter.name, matches!(parameter.values, Values::Flag | Values::StrictFlag), "")
    });
    let foreign = FOREIGN
        .iter()
        .flat_map(|(names, remedy)| names.iter().map(|name| known(name, false, remedy)));
    let fields = [
        schema::fields::<NewBucket>(),
        schema::fields::<PolicyChange>(),
        schema::fields::<NewToken>(),
    ]
    .concat();
    let of_operations =
        OPERATIONS.iter().flat_map(|(_, fields)| fields.iter().map(|(name, _)| *name));
    let fields = fields
        .iter()
        .map(String::as_str)
        .filter(|name| !UNRESERVED_FIELDS.contains(name))
        .chain(of_operations);
    query
        .chain(foreign)
        .chain(fields.map(|name| known(name, false, "it is a field of a request body")))
        .collect()
});

/// The treatment of the names that an endpoint does not take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Others {
    /// Known ones are rejected, except these, which cannot matter here.
    Rejected(&'static [&'static str]),
    /// For writes: all are rejected but cache busters, and these.
    AllRejected(&'static [&'static str]),
    /// Only misspellings of its own are rejected: its URL is passed around with all kinds of parameters.
    Ignored,
    /// A script receives them.
    Passed,
}

/// The names that a request had to no effect.
#[derive(Debug, Default)]
pub(crate) struct Ignored {
    /// The names as `X-Kvdb-Ignored` lists them.
    listed: Vec<String>,
}

impl Ignored {
    /// Adds a name that is not among `own`, or fails if it must not be ignored.
    pub(crate) fn add(
        &mut self,
        name: &str,
        value: &[u8],
        accepted: &[&str],
        others: Others,
    ) -> Result<()> {
        let shown: String = name.chars().take(NAME_CHARS_MAX).collect();
        let is_tolerated = |name: &str| match others {
            Others::Rejected(tolerated) | Others::AllRejected(tolerated) => {
                tolerated.contains(&name)
            }
            _ => false,
        };

        if !is_tolerated(name) {
            let quoted = shown.escape_debug();
            if let Some(meant) = accepted
                .iter()
                .find(|candidate| is_spelling_of(name, candidate, OWN_TYPO_BYTES_MIN))
            {
                return Err(Error::invalid(format!(
                    "`{quoted}` is not known: did you mean `{meant}`?"
                )));
            }
            let exact = KNOWN.iter().find(|known| known.name == name);
            let known = exact.or_else(|| {
                let is_meant =
                    |known: &&Known| is_spelling_of(name, &known.name, OTHER_TYPO_BYTES_MIN);
                KNOWN.iter().find(is_meant).filter(|_| !name.starts_with('_'))
            });
            if let Some(Known { name, is_flag, remedy }) = known
                && !matches!(others, Others::Ignored | Others::Passed)
                && !(HARMLESS.contains(&&**name)
                    || is_tolerated(name)
                    || (*is_flag && is_off(value)))
            {
                let remedy = match (*remedy, accepted) {
                    // Following that advice would delete the bucket.
                    ("", [] | ["confirm"]) => String::new(),
                    ("", _) if *is_flag => String::new(),
                    ("", accepted) => format!(": use {}", accepted.join(", ")),
                    (remedy, _) => format!(": {remedy}"),
                };
                return Err(Error::invalid(format!(
                    "`{quoted}` is not supported here, so nothing was done{remedy}"
                )));
            }
            let is_harmless =
                known.is_some_and(|known| known.name == name) || is_cache_buster(name);
            if matches!(others, Others::AllRejected(_)) && !is_harmless {
                return Err(unknown(name, &quoted.to_string(), accepted));
            }
        }
        if !shown.is_empty() && self.listed.len() < LISTED_MAX {
            self.listed.push(paths::encode(shown.as_bytes()).replace(',', "%2C"));
        }
        Ok(())
    }

    /// Adds those names of a body that would have had an effect in the query.
    pub(crate) fn add_misplaced(&mut self, in_body: Ignored, is_own: impl Fn(&str) -> bool) {
        self.listed.extend(in_body.listed.into_iter().filter(|name| is_own(name)));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    /// Lists the names in a response.
    pub(crate) fn report(&self, headers: &mut HeaderMap) {
        if !self.listed.is_empty()
            && let Ok(names) = HeaderValue::from_bytes(self.listed.join(", ").as_bytes())
        {
            headers.append(paths::IGNORED, names);
        }
    }
}

/// A bare number is a timestamp, as in `?1700000000`.
fn is_cache_buster(name: &str) -> bool {
    CACHE_BUSTERS.contains(&name)
        || name.starts_with('_')
        || name.starts_with("utm_")
        || name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
}

/// The error of a write for a name that is like none of KVdb's.
fn unknown(name: &str, quoted: &str, accepted: &[&str]) -> Error {
    let start: String = name.chars().take(NAME_CHARS_MAX).collect();
    let nearest = accepted.iter().min_by_key(|candidate| strsim::osa_distance(&start, candidate));
    let known = match nearest {
        Some(nearest) if accepted.len() > 1 => {
            format!("The nearest known name is `{nearest}`, among {}", accepted.join(", "))
        }
        Some(only) => format!("The only known name is `{only}`"),
        None => "Leave it out".to_owned(),
    };
    Error::invalid(format!("`{quoted}` is not known here, so nothing was done. {known}"))
}

/// Returns true if a name is `dry_run`, however it is spelled.
pub(crate) fn is_dry_run(name: &str) -> bool {
    is_spelling_of(name, "dry_run", OWN_TYPO_BYTES_MIN)
}

/// Returns true if two names differ only in case and separators, or by one typo after the first letter.
fn is_spelling_of(sent: &str, name: &str, typo_bytes_min: usize) -> bool {
    let first = |text: &str| {
        text.bytes().find(u8::is_ascii_alphabetic).map(|byte| byte.to_ascii_lowercase())
    };
    if first(sent) != first(name) || sent.len().abs_diff(name.len()) > 4 {
        return false;
    }
    let [sent, name] =
        [sent, name].map(|text| text.replace(['_', '-', ' ', '[', ']', '?'], "").to_lowercase());
    sent == name || (name.len() >= typo_bytes_min && strsim::osa_distance(&sent, &name) == 1)
}
