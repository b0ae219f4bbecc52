//! The parameters of requests and the headers of responses.

use serde_json::{Value, json};

use crate::values::limits::TTL_SECONDS_MAX;

/// A parameter of a request.
#[derive(Debug, PartialEq, Eq)]
pub struct Parameter {
    /// Its name among the components of the OpenAPI document.
    pub id: &'static str,
    /// Its name in the request.
    pub name: &'static str,
    /// `path`, `query` or `header`.
    pub place: &'static str,
    /// Its valid values.
    pub values: Values,
    /// Its meaning.
    pub about: &'static str,
}

/// The valid values of a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    /// Any text.
    Text,
    /// Any text that is not empty. The parameter is required.
    RequiredText,
    /// A text that matches this regular expression.
    Pattern(&'static str),
    /// The same, and the parameter is required.
    RequiredPattern(&'static str),
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// An integer from 0 to this maximum.
    Integer(u64),
    /// An integer from 1 to this maximum.
    Positive(u64),
    /// Seconds from a millisecond to this maximum. The parameter is required.
    RequiredSeconds(u64),
    /// An integer from 1 to this maximum. The parameter is required.
    RequiredInteger(u64),
    /// Seconds from 0 to this maximum, with an optional fraction.
    Seconds(u64),
    /// True unless it is absent or off.
    Flag,
    /// True only if it is empty or on: any other value is meant for the script.
    StrictFlag,
}

impl Values {
    /// The JSON Schema.
    pub fn schema(self) -> Value {
        match self {
            Values::Text => json!({ "type": "string" }),
            Values::RequiredText => json!({ "type": "string", "minLength": 1 }),
            Values::Pattern(pattern) | Values::RequiredPattern(pattern) => {
                json!({ "type": "string", "pattern": pattern })
            }
            Values::OneOf(values) => json!({ "type": "string", "enum": values }),
            Values::Integer(max) => json!({ "type": "integer", "minimum": 0, "maximum": max }),
            Values::RequiredSeconds(max) => {
                json!({ "type": "number", "minimum": 0.001, "maximum": max })
            }
            Values::Positive(max) | Values::RequiredInteger(max) => {
                json!({ "type": "integer", "minimum": 1, "maximum": max })
            }
            Values::Seconds(max) => json!({ "type": "number", "minimum": 0, "maximum": max }),
            Values::Flag | Values::StrictFlag => json!({ "type": "boolean" }),
        }
    }
}

/// This leaves room below 2^53, up to which scripts and JSON readers keep a revision exact.
pub const RAISED_REVISION_MAX: u64 = 1 << 52;

/// Declares a constant for each row, and [`ALL`].
macro_rules! parameters {
    ($( $constant:ident: $place:ident $id:literal $(as $name:literal)?, $values:expr, $about:literal; )*) => {
        $(
            #[doc = $about]
            pub const $constant: $crate::api::parameters::Parameter = $crate::api::parameters::Parameter {
                id: $id,
                name: [$($name,)? $id][0],
                place: stringify!($place),
                values: { use $crate::api::parameters::Values::*; $values },
                about: $about,
            };
        )*

        /// All parameters of this module.
        pub const ALL: &[$crate::api::parameters::Parameter] = &[$($constant),*];
    };
}

pub(crate) use parameters;

parameters! {
    BUCKET: path "bucket", Pattern("^[A-Za-z0-9_-]{1,64}$"), "Name of the bucket";
    KEY: path "key", Pattern(r"^[\s\S]{1,1024}$"), "The key: 1 to 1024 bytes, percent-encoded; may contain slashes";
    SCRIPT: path "script", Pattern(r"^[A-Za-z0-9_.-]+(/[A-Za-z0-9_.-]+)*$"), "Name of the script: 1 to 128 bytes";
    TOKEN: path "token", Pattern("^[A-Za-z0-9_-]{22}$"), "ID of the token";
    FILE: path "file", Pattern(r"^[\s\S]{1,1024}$"), "Path of the file below `public/`, percent-encoded; may contain slashes";
    SECRET: path "secret", Pattern("^[A-Za-z0-9_]{1,128}$"), "Name of the secret";
    HOST: path "host", Pattern(r"^[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*\.?$"), "A DNS name without scheme and port; not `localhost` or an IP address";
    JOB: path "job", Pattern(r"^[^\x00-\x1f\x7f]{1,255}$"), "ID of the job, percent-encoded";
    INDEX: path "index", Pattern("^[A-Za-z0-9_-]{1,64}$"), "Name of the index";
    MIGRATION: path "migration", Pattern(r"^[A-Za-z0-9_.-]+(/[A-Za-z0-9_.-]+)*$"), "Name of the migration's script, percent-encoded";
    NAME: path "name", Pattern(r"^[\s\S]{1,128}$"), "Name of the lock, queue or rate limit, percent-encoded; its keys begin with it";
    NODE: path "node", Integer(u64::MAX), "ID of the node";

    TTL: query "ttl", Seconds(TTL_SECONDS_MAX), "Time to live in seconds, 0 for none; default: the bucket's `default_ttl`";
    INITIAL_TTL: query "initial_ttl", Seconds(TTL_SECONDS_MAX), "Like `ttl`, but an existing key keeps its expiry";
    CONSISTENCY: query "consistency", OneOf(&["linearizable", "stale"]), "Default: `linearizable`";
    MIN_REVISION: query "min_revision", Integer(u64::MAX), "Wait up to 2 s for this revision of the bucket";
    PREFIX: query "prefix", Text, "Only keys that begin with this";
    DELETED_PREFIX: query "deletedPrefix" as "prefix", RequiredText, "Delete the keys that begin with this";
    START: query "start", Text, "Only this key and later ones";
    END: query "end", Text, "Only keys before this one";
    CURSOR: query "cursor", Pattern("^[A-Za-z0-9_-]+$"), "`X-Kvdb-Cursor` of the previous page";
    LIMIT: query "limit", Integer(u64::MAX), "Maximum number of keys; default of a list: 10000";
    SKIP: query "skip", Integer(u64::MAX), "Number of keys to skip; default: 0";
    REVERSE: query "reverse", Flag, "Descending order";
    DELIMITER: query "delimiter", Text, "Group the keys that have this text after the prefix; default: none";
    TREE_LIMIT: query "treeLimit" as "limit", Integer(u64::MAX), "Maximum number of entries; default: 200, and at most 1000";
    VALUES: query "values", Flag, "Include values";
    FORMAT: query "format", OneOf(&["text", "json", "jsonl"]), "Overrides `Accept`; default: `text`";
    WATCH: query "watch", Flag, "Stream changes instead of listing";
    SINCE: query "since", Integer(u64::MAX), "With `watch`: start after this revision";
    EXPORT: query "export", Flag, "Export the whole bucket instead of listing";
    QUARANTINED: query "quarantined", Flag, "Export the data of this quarantined or damaged node, which may differ from the cluster's";
    FROM: query "from", Integer(u64::MAX), "The first log entry";
    CONFIRM: query "confirm", Text, "The name of the bucket again. Without it, nothing is deleted";
    OPEN: query "open", Flag, "Only the buckets whose keys anyone may read or write";
    POLICY: query "policy", Flag, "Return the policy";
    SOURCE: query "source", StrictFlag, "Return the source instead of running the script";
    SCRIPT_VERSION: query "scriptVersion" as "version", Integer(u64::MAX), "With `source`: that of this version; default: the current one";
    VERSIONS: query "versions", StrictFlag, "List the versions instead of running the script";
    METRICS: query "metrics", StrictFlag, "Return this node's statistics instead of running the script";
    FAILURES: query "failures", StrictFlag, "List recent failures on all nodes instead of running the script";
    READONLY: query "readonly", Flag, "Forbid writes, so that any node can run the script";
    RUN_AS: query "run_as", OneOf(&["caller", "owner"]), "The permissions of the script; default: `caller`";
    WRITES: query "writes", Flag, "Return 200 only if the cluster also commits writes";
    RAFT: query "raft", Flag, "Return 503 if the Raft thread has been blocked for 30 seconds";
    WAIT: query "wait", Integer(u64::MAX), "Seconds to wait for the learner to catch up; default and maximum: 15";
    ROLLBACK: query "rollback", Integer(u64::MAX), "Make this version current instead of running the script";
    DRY_RUN: query "dry_run", Flag, "Report what would happen, and write nothing";
    DRY_RUN_AS: query "dry_run_as", Text, "A dry run with the permissions of this key or token, or of `stranger`";
    FOLLOW: query "follow", Flag, "Stream log entries as server-sent events";
    PAGE_CURSOR: query "pageCursor" as "cursor", Pattern("^[A-Za-z0-9_-]+$"), "`cursor` of the previous response";
    PAGE_LIMIT: query "pageLimit" as "limit", Integer(u64::MAX), "Maximum number of entries; default: 100, and at most 1000";
    ABOVE: query "above", RequiredInteger(RAISED_REVISION_MAX), "The revision that the bucket must exceed";
    LOG_SCRIPT: query "logScript" as "script", Text, "Only entries of this script";
    LOG_REQUEST: query "logRequest" as "request", Text, "Only entries of the request or job with this ID";
    LOG_LEVEL: query "logLevel" as "level", OneOf(&["info", "warn", "error"]),
        "Only entries of this level or a higher one: log lines are `info`, slow calls `warn`, and failures `error`";
    LOG_TEXT: query "logText" as "contains", Text, "Only entries whose message or route contains this, in any letter case";
    LOG_LIMIT: query "logLimit" as "limit", Integer(u64::MAX), "Without `cursor`: only the last entries; default: 100";
    LOG_CURSOR: query "logCursor" as "cursor", Pattern("^[0-9]{1,18}-[0-9]{1,18}-[0-9]{1,18}(_[0-9]{1,18}-[0-9]{1,18}-[0-9]{1,18})*$"),
        "`X-Kvdb-Cursor` of the previous response: only newer entries";

    IF_MATCH: header "IfMatch" as "If-Match", Pattern(r#"^(\*|(W/)?"[0-9]{1,18}")$"#),
        "Write only if the key or script has this version (`\"12\"`), or exists (`*`)";
    IF_NONE_MATCH: header "IfNoneMatch" as "If-None-Match", Text, "Return 304 if the key still has this version";
    IF_ABSENT: header "IfAbsent" as "If-None-Match", OneOf(&["*"]), "Write only if the key or script does not exist";
    IDEMPOTENCY_KEY: header "IdempotencyKey" as "Idempotency-Key", Pattern("^[!-~]{1,255}$"),
        "A retry with the same key gets the recorded response";
    IDEMPOTENCY_TTL: header "IdempotencyTtl" as "X-Kvdb-Idempotency-Ttl",
        Pattern("^([1-9][0-9]{0,3}|[1-7][0-9]{4}|8[0-5][0-9]{3}|86[0-3][0-9]{2}|86400)$"),
        "Seconds for which the response is recorded, from 1 to the node's `--idempotency-seconds` (default: 86400)";
    CREATION_KEY: header "CreationKey" as "Idempotency-Key", Pattern("^[!-~]{16,255}$"),
        "A retry with the same key gets the recorded response; must be unguessable, such as a UUID";
    RESUMABLE: header "Resumable" as "X-Kvdb-Resumable", Flag, "End a batch at its first rate-limited line";
    BULK: header "Bulk" as "X-Kvdb-Bulk", Flag, "Fail with 507 well before other writes run out of disk space";
    LAST_EVENT_ID: header "LastEventId" as "Last-Event-ID", Pattern("^[0-9]{1,18}$"), "With `watch`: resume after this revision";
    LOG_EVENT_ID: header "LogEventId" as "Last-Event-ID", Text, "With `follow`: overrides `cursor`";
}

/// Name, JSON type and meaning of each response header.
pub const RESPONSE_HEADERS: &[(&str, &str, &str)] = &[
    ("ETag", "string", "The version of the key, script or app, in quotes"),
    ("Location", "string", "The URL to call instead, or that of the new bucket"),
    ("Retry-After", "integer", "Seconds to wait before a retry"),
    ("X-Kvdb-Age-Ms", "integer", "Upper bound on the staleness of a stale read"),
    ("X-Kvdb-Applied", "string", "The outcome of a write: `yes`, `no` or `unknown`"),
    ("X-Kvdb-Cursor", "string", "The `cursor` of the next page, if there is one"),
    ("X-Kvdb-Expires-At", "integer", "Expiry of the key, in Unix milliseconds"),
    ("X-Kvdb-Ignored", "string", "The parameters and fields that had no effect"),
    ("X-Kvdb-Key", "string", "The key of the record that an index has found, percent-encoded"),
    ("X-Kvdb-Refused-Writes", "integer", "Number of the script's writes that were rejected"),
    (
        "X-Kvdb-Request-Id",
        "string",
        "The ID of the request, as in logs, jobs and outbound requests",
    ),
    ("X-Kvdb-Revision", "integer", "The bucket revision that the response reflects"),
    ("X-Kvdb-Truncated", "string", "`true` if the default limit applied, or a node is missing"),
    (
        "X-Kvdb-Warning",
        "string",
        "A likely mistake in the request, which has not changed the result",
    ),
];
