//! Crosses every endpoint with every parameter: it is honoured, rejected or harmless.

use std::collections::BTreeSet;

use futures::StreamExt;
use kvdb_engine::api::parameters::Values;
use kvdb_engine::features::all_parameters;

use super::*;
use crate::features::moves::endpoints::METRIC;
use crate::http::endpoints;
use crate::http::endpoints::model::{Endpoint, Runs};
use crate::http::request::names::Others;

const OWNER: (&str, &str) = ("authorization", "Bearer s");
const JOB: &str = r#"{"script":"p","at":1800000000000}"#;
const INDEX: &str = r#"{"prefix":"r","fields":["a"]}"#;
const MIGRATION: &str = r#"{"prefix":"","restore":{"script":"p","prefix":"","state":"done","migrated":0,"cursor":"","sha256":""}}"#;
const PAUSE: &str = r#"{"paused":true}"#;
/// Names that are no query parameter of KVdb, but state an intent.
const INTENTS: [&str; 9] = [
    "cas",
    "if_absent",
    "recurse",
    "expires_at",
    "secret_key",
    "permissions",
    "TTL",
    "dryRun",
    "prefx",
];
const UNRELATED: [&str; 29] = [
    "above",
    "open",
    "backoff",
    "client",
    "error",
    "confirm",
    "_",
    "t",
    "v",
    "utm_source",
    "batch",
    "delimiter",
    "state",
    "follow",
    "script",
    "request",
    "of",
    "staged",
    "level",
    "contains",
    "after",
    "attempts",
    "cost",
    "delay",
    "per",
    "receipt",
    "token",
    "partial",
    "default_rules",
];
/// The unrelated names that even a write ignores.
const ALWAYS_IGNORED: [&str; 4] = ["_", "t", "v", "utm_source"];

/// These act only on later changes, on an unhealthy cluster,  or on jobs that have run.
const NO_EFFECT_HERE: [(&str, &str); 7] = [
    ("nackInQueue", "error"),
    ("watchKeys", "prefix"),
    ("ready", "writes"),
    ("live", "raft"),
    ("listJobRuns", "script"),
    ("listJobRuns", "request"),
    ("listJobRuns", "contains"),
];

/// Says independently of the table where a known name may be ignored.
fn is_harmless(endpoint: &str, name: &str) -> bool {
    match endpoint {
        _ if ["consistency", "min_revision", "format", "values", "counts"].contains(&name) => true,
        "getKey" | "index" | "live" | "ready" | "metrics" => true,
        "scriptMetrics" => name == "failures",
        _ => false,
    }
}

/// A value that changes the result, or is invalid, wherever the parameter is honoured.
fn probe(endpoint: &str, name: &str) -> &'static str {
    match (
        name,
        all_parameters().find(|parameter| parameter.name == name).map(|parameter| parameter.values),
    ) {
        ("policy", _) if endpoint == "showPolicy" => "false",
        ("prefix" | "start" | "end", _) => "kb",
        ("delimiter", _) => "k",
        ("id", _) => "%00",
        (_, Some(Values::Flag | Values::StrictFlag)) => "true",
        _ => "x!",
    }
}

/// A response, and the bucket after it.
#[derive(Debug, PartialEq)]
struct Observed {
    status: u16,
    body: String,
    bucket: String,
}

struct Fixture {
    edge: HttpLayer,
    export: String,
    /// The state after the last request.
    last: Option<String>,
    version: String,
    token: String,
    /// The queries with the token of a lock, and with the receipt of a job.
    leases: [String; 2],
}

impl Fixture {
    /// Creates the bucket anew if a request has changed it.
    async fn reset(&mut self, needs_leases: bool) {
        if self.last.as_ref() == Some(&self.export)
            && needs_leases == self.export.contains("@lock:")
        {
            return;
        }
        let edge = &self.edge;
        edge.send("DELETE /b/?confirm=b", &[OWNER], "").await;
        edge.bucket("id=b&secret_key=s&signing_key=g").await;
        edge.send("POST /b", &[OWNER], r#"{"txn":[{"incr":"ka"},{"incr":"kb"}]}"#).await;
        let source = "print(1) kvdb.print(kvdb.json.encode(kvdb.var))";
        self.version = edge.send("PUT /b/scripts/s?readonly", &[OWNER], source).await.body;
        edge.send("GET /b/scripts/s", &[OWNER], "").await;
        self.token = edge.send("POST /b/tokens/", &[OWNER, FORM], "permissions=read").await.body;
        let app = r#"{"scripts":{"p":{"source":""}},"files":{"f":{"base64":"eA=="}}}"#;
        edge.send("PUT /-/buckets/b/app", &[OWNER], app).await;
        edge.send("PUT /-/buckets/b/scheduler", &[OWNER], PAUSE).await;
        edge.send("PUT /-/buckets/b/jobs/j", &[OWNER], JOB).await;
        edge.send("PUT /-/buckets/b/secrets/S", &[OWNER], "v").await;
        edge.send("PUT /b/ra", &[OWNER], r#"{"a":1}"#).await;
        edge.send("PUT /b/rb", &[OWNER], r#"{"a":2}"#).await;
        edge.send("PUT /-/buckets/b/indexes/i", &[OWNER], INDEX).await;
        edge.send("PUT /-/buckets/b/migrations/p", &[OWNER], MIGRATION).await;
        edge.send("DELETE /-/hosts/h.test", &[OWNER], "").await;
        edge.send("PUT /-/hosts/h.test", &[OWNER], r#"{"bucket":"b"}"#).await;
        if needs_leases {
            edge.as_owner("POST /-/buckets/b/queues/n/push", "").await;
            for (query, (path, field)) in self
                .leases
                .iter_mut()
                .zip([("locks/n/join", "token"), ("queues/n/take", "receipt")])
            {
                let reply = edge.as_owner(&format!("POST /-/buckets/b/{path}?ttl=999"), "").await;
                let lease: serde_json::Value = serde_json::from_str(&reply.body).unwrap();
                *query = format!("{field}={}", lease[field].to_string().trim_matches('"'));
            }
        }
        self.export = self.state().await;
    }

    async fn state(&self) -> String {
        let export = self.edge.send("GET /b/?export", &[OWNER], "").await;
        let policy = self.edge.send("GET /b?policy", &[OWNER], "").await;
        // The first and last lines have the time.
        let lines = export.body.lines().filter(|line| !line.starts_with("{\"e"));
        // A job that is run gets the time too.
        let lines = lines.map(|line| line.split("\"next\"").next().unwrap());
        policy.body
            + &self.edge.send("GET /-/hosts", &[OWNER], "").await.body
            + &lines.collect::<String>()
    }

    fn valid_request(&self, endpoint: &Endpoint, extra: &str) -> (String, &'static str) {
        match endpoint.id {
            "setKey" | "setKeyByPost" | "count" => (String::new(), "7"),
            "transact" => (String::new(), r#"{"txn":[{"incr":"ka"}]}"#),
            "runBatch" => (String::new(), r#"{"run":"s"}"#),
            "pushApp" => (String::new(), r#"{"scripts":{},"files":{}}"#),
            "tryRequest" => (String::new(), r#"{"source":"return"}"#),
            "setSecret" => (String::new(), "w"),
            "createIndex" => (String::new(), r#"{"prefix":"r","fields":["b"]}"#),
            "startMigration" | "tryMigration" => (String::new(), r#"{"prefix":""}"#),
            "getIndexRecord" if !extra.starts_with("match=") => ("match=%5B1%5D".to_owned(), ""),
            "rankInIndex" if !extra.starts_with("of=") => ("of=ra".to_owned(), ""),
            "renewLock" | "releaseLock" => (self.leases[0].clone(), ""),
            "ackInQueue" | "extendInQueue" | "nackInQueue" | "deferInQueue" => {
                (self.leases[1].clone(), "")
            }
            "takeFromLimit" => ("limit=1&per=999&cost=0".to_owned(), ""),
            "resetLimit" => ("per=9".to_owned(), ""),
            "cancelInQueue" => ("id=j".to_owned(), ""),
            "raiseRevision" => ("above=1".to_owned(), ""),
            "putJob" => (String::new(), JOB),
            "changeScheduler" => (String::new(), PAUSE),
            "bindHost" => (String::new(), r#"{"bucket":"b"}"#),
            "putScript" => (String::new(), "return 1"),
            "tryScript" => ("dry_run".to_owned(), "kvdb.print(kvdb.json.encode(kvdb.var))"),
            "changePolicy" => (String::new(), "max_keys=9"),
            "createToken" => (String::new(), "permissions=read"),
            "createNamedToken" => (String::new(), "name=n&permissions=logs"),
            "createClusterToken" => (String::new(), "name=n&permissions=monitor"),
            "rotateKey" => (String::new(), "replace=secret&with=s&overlap=9"),
            "rollBackScript" => (format!("rollback={}", self.version), ""),
            "showPolicy" => ("policy".to_owned(), ""),
            "deleteBucket" if !extra.starts_with("confirm=") => ("confirm=b".to_owned(), ""),
            "deletePrefix" if extra.starts_with("prefix=") => (String::new(), ""),
            "countPrefix" if extra.starts_with("prefix=") => ("dry_run".to_owned(), ""),
            "deletePrefix" => ("prefix=k".to_owned(), ""),
            "countPrefix" => ("prefix=k&dry_run".to_owned(), ""),
            _ => {
                (endpoint.selected_by.first().map_or("", |parameter| parameter.name).to_owned(), "")
            }
        }
    }

    /// Sends a valid request with one more parameter. Also returns the names that were ignored.
    async fn observe(&mut self, endpoint: &Endpoint, extra: &str) -> (Observed, String) {
        self.reset(
            endpoint.continues_lease() || ["listQueues", "listLocks"].contains(&endpoint.id),
        )
        .await;
        let token = self.token.trim_start_matches("access_token=").split('.').next().unwrap();
        let names = [
            ("{bucket}", "b"),
            ("{key}", "ka"),
            ("{script}", "s"),
            ("{token}", token),
            ("{node}", "9"),
            ("{file}", "f"),
            ("{secret}", "S"),
            ("{job}", "j"),
            ("{host}", "h.test"),
            ("{index}", "i"),
            ("{name}", "n"),
            ("{migration}", "p"),
        ];
        let path = names
            .iter()
            .fold(endpoint.path.to_owned(), |path, (name, value)| path.replace(name, value));
        let (query, body) = self.valid_request(endpoint, extra);
        let applied = || self.edge.node.database().raft().status().applied_index;
        let before = applied();
        let response = self
            .edge
            .respond(&format!("{} {path}?{query}&{extra}", endpoint.method), &[OWNER, FORM], body)
            .await;
        let (parts, body) = response.into_parts();
        // A watch has no end.
        let first = body.into_data_stream().next().await.map(Result::unwrap).unwrap_or_default();
        let is_stable = endpoint.path.contains("bucket") || parts.status == 400;
        let body = if is_stable { masked(&String::from_utf8_lossy(&first)) } else { String::new() };
        let ignored =
            parts.headers.get("x-kvdb-ignored").map_or("", |names| names.to_str().unwrap());
        // Reading the state is most of this test's work, and only a log entry can change it.
        let state = if applied() == before { self.export.clone() } else { self.state().await };
        let bucket = masked(self.last.insert(state));
        (Observed { status: parts.status.as_u16(), body, bucket }, ignored.to_owned())
    }
}

/// A text without revisions, times, random IDs, and the padding that depends on their length.
fn masked(text: &str) -> String {
    let is_word = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    let words = text.split_inclusive(|c| !is_word(c)).filter(|word| word.len() < 22);
    words.flat_map(str::chars).filter(|c| !c.is_ascii_digit() && *c != ' ').collect::<String>()
        + if text == "1" || text.contains("\"value\":\"1\"") || text.contains("\"deleted\":1") {
            " one"
        } else {
            ""
        }
}

#[tokio::test(flavor = "multi_thread")]
async fn own_parameters_are_honoured_and_some_others_rejected_or_harmless() {
    cross(8).await;
}

/// Sends each endpoint its own parameters, and one in `every` of the others.
async fn cross(every: usize) {
    let edge =
        HttpLayer::start(Options { admin_key: "s".parse().ok(), ..Options::default() }).await;
    let mut fixture = Fixture {
        edge,
        export: String::new(),
        last: None,
        version: String::new(),
        token: String::new(),
        leases: Default::default(),
    };
    let known: Vec<_> = all_parameters()
        .filter(|parameter| parameter.place == "query")
        .map(|parameter| parameter.name)
        .chain(INTENTS)
        .collect();
    let (mut wrong, mut cases) = (Vec::new(), 0);
    // A step of a move has a binary body, and no parameters.
    let is_text = |endpoint: &&Endpoint| endpoint.metric != METRIC;
    for endpoint in endpoints::all().filter(is_text) {
        let (plain, _) = fixture.observe(endpoint, "").await;
        assert!(
            plain.status < 300
                || endpoint.path.starts_with("/-/cluster/")
                || endpoint.id == "revokeClusterToken",
            "{}: {plain:?}",
            endpoint.id
        );
        let untouched = masked(&fixture.export);
        let siblings = endpoints::all()
            .filter(|sibling| sibling.path == endpoint.path && sibling.method == endpoint.method);
        let selectors = siblings.flat_map(|sibling| sibling.selected_by);
        let selectors: Vec<_> = selectors.map(|parameter| parameter.name).collect();
        for name in known.iter().copied().chain(UNRELATED).collect::<BTreeSet<_>>() {
            let is_selector = selectors.contains(&name);
            if is_selector
                && (endpoint.selected_by.is_empty()
                    || endpoint.selected_by.iter().any(|parameter| parameter.name == name))
            {
                // That is another row, or this one.
                continue;
            }
            let is_own = endpoint.all_parameters().any(|parameter| parameter.name == name);
            cases += 1;
            if !is_own && cases % every != 0 {
                continue;
            }
            let (seen, ignored) =
                fixture.observe(endpoint, &format!("{name}={}", probe(endpoint.id, name))).await;
            let is_rejected = seen.status == 400 && seen.bucket == untouched;
            let is_ignored = seen == plain && (ignored == name || seen.status >= 400);
            let is_right = if is_own {
                seen != plain || NO_EFFECT_HERE.contains(&(endpoint.id, name))
            } else if endpoint.others == Others::Passed {
                seen.body.contains(name) || (name == "dry_run" && is_rejected)
            } else if UNRELATED.contains(&name) {
                let is_write =
                    endpoint.method != http::Method::GET && endpoint.runs != Runs::Replica;
                if is_write && !ALWAYS_IGNORED.contains(&name) { is_rejected } else { is_ignored }
            } else {
                is_rejected
                    || (is_ignored && is_harmless(endpoint.id, name))
                    || (name, endpoint.id) == ("metrics", "scriptFailures")
            };
            if !is_right {
                wrong.push(format!("{} with `{name}`: {} {}", endpoint.id, seen.status, seen.body));
            }
        }
    }
    assert!(wrong.is_empty() && cases > 2000, "{cases} cases:\n{}", wrong.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mistyped_bulk_header_is_rejected_and_writes_nothing() {
    let edge = HttpLayer::start(Options::default()).await;
    edge.bucket("id=b&secret_key=s").await;
    let values = [("true", 200), ("False", 200), ("ture", 400), ("{}", 400), ("", 400)];
    for (value, status) in values {
        let body = r#"{"txn":[{"incr":"n"}]}"#;
        let reply = edge.send("POST /b?key=s", &[("x-kvdb-bulk", value)], body).await;
        assert_eq!(reply.status, status, "{value}: {}", reply.body);
    }
    assert_eq!(edge.request("GET /b/n?key=s").await.brief(), "200 2");
}

mod nightly {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn every_parameter_is_honoured_rejected_or_harmless_on_every_endpoint() {
        cross(1).await;
    }
}
