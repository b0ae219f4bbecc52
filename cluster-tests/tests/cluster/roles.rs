//! Named tokens: what each role may do, and what ends a token.

use std::collections::BTreeSet;

use cluster_tests::cli::Cli;
use cluster_tests::cluster::Cluster;
use cluster_tests::http::Reply;
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::scenario::Scenario;
use cluster_tests::sse::Stream;
use cluster_tests::wait::{holds, until};
use serde_json::Value;

use crate::shop::{Shop, TIMEOUT, noise};

const OWNERS: &str = "secret previous-secret";
const ADMINS: &str = "admin previous-admin";
const WRITERS: &str = "OWNERS write previous-write signed";
const ALL_ROLES: &str = "deploy logs jobs indexes export";

/// The credentials that may use each endpoint. It repeats the manual, not the product's table: a new endpoint fails the
/// test until somebody has decided about it here.
const ALLOWED: &[(&str, &str)] = &[
    ("index console live ready metrics openapi clusterStatus digest versions", "ANYONE"),
    ("runScript runScriptByPost", "nobody WRITERS read ROLES"),
    ("getKey", "OWNERS read signed"),
    ("setKey setKeyByPost count deleteKey transact runBatch", "WRITERS"),
    ("listKeys watchKeys browseKeys deletePrefix countPrefix", "OWNERS signed"),
    ("listIndexKeys getIndexRecord countIndex rankInIndex", "OWNERS signed"),
    ("getLockHolder acquireLock joinLock releaseLock takeFromQueue takeFromLimit", "OWNERS signed"),
    ("listQueues getQueue listDeadLetters listLocks getLockLine", "OWNERS signed"),
    ("deferInQueue cancelInQueue redriveQueue", "OWNERS signed"),
    ("pushToQueue resetLimit", "WRITERS"),
    ("renewLock ackInQueue extendInQueue nackInQueue", "OWNERS signed"),
    ("deleteBucket changePolicy rotateKey raiseRevision", "OWNERS"),
    ("listTokens createToken createNamedToken revokeToken", "OWNERS"),
    ("showPolicy", "OWNERS ROLES"),
    ("exportBucket", "OWNERS export"),
    ("scriptSource scriptVersions listScripts getApp getAppFile", "OWNERS deploy export"),
    ("putScript rollBackScript deleteScript tryScript tryRequest pushApp putJob", "OWNERS deploy"),
    ("listSecrets setSecret deleteSecret", "OWNERS deploy"),
    ("listMigrations getMigration startMigration tryMigration stopMigration", "OWNERS deploy"),
    ("listIndexes createIndex rebuildIndex dropIndex verifyIndex", "OWNERS deploy indexes"),
    ("listLogs followLogs scriptMetrics scriptFailures", "OWNERS logs"),
    ("listPushes", "OWNERS deploy logs"),
    ("listJobs", "OWNERS deploy jobs"),
    ("listJobRuns", "OWNERS jobs logs"),
    ("getJob runJob cancelJob", "OWNERS jobs"),
    ("getScheduler", "OWNERS deploy jobs ADMINS monitor operate"),
    ("changeScheduler", "OWNERS jobs ADMINS operate"),
    ("getUsage", "ADMINS monitor operate"),
    ("getBucketUsage", "OWNERS logs ADMINS monitor operate"),
    ("listBuckets listHosts canStop", "ADMINS monitor operate"),
    ("copyState copyLog", "ADMINS backup"),
    ("removeMember promote transferLeader raiseVersion", "ADMINS operate"),
    ("snapshot checkData renewData compact resetTime", "ADMINS operate"),
    ("addMember createBucket bindHost removeHost", "ADMINS"),
    ("moveStatus moveStep moveRows moveProbe moveRoom", "ADMINS"),
    ("createClusterToken listClusterTokens revokeClusterToken", "ADMINS"),
];

/// These would disturb the other requests, so they are permitted only once, at the end.
const DISRUPTIVE: [&str; 2] = ["deleteBucket", "renewData"];
const INDEX: &str = r#"{"prefix":"doc:","fields":["n"]}"#;

fn allows(id: &str, credential: &str) -> bool {
    let row = ALLOWED.iter().find(|(ids, _)| ids.split(' ').any(|own| own == id));
    let (_, names) = row.unwrap_or_else(|| panic!("decide who may use {id}"));
    let names = names.replace("WRITERS", WRITERS).replace("OWNERS", OWNERS);
    let names = names.replace("ADMINS", ADMINS).replace("ROLES", ALL_ROLES);
    names == "ANYONE" || names.split(' ').any(|name| name == credential)
}

/// A valid request for an endpoint of the OpenAPI document, so that only its credential can be rejected.
struct Probe {
    id: String,
    method: String,
    path: String,
}

impl Probe {
    fn all(document: &Value) -> Vec<Probe> {
        let mut probes = Vec::new();
        for (path, operations) in document["paths"].as_object().unwrap() {
            for (method, operation) in operations.as_object().unwrap() {
                let variants = operation["x-variants"].as_array();
                let variants = variants.map_or(std::slice::from_ref(operation), Vec::as_slice);
                probes.extend(variants.iter().map(|own| Probe::new(method, path, own)));
            }
        }
        probes
    }

    fn new(method: &str, template: &str, operation: &Value) -> Self {
        let id = operation["operationId"].as_str().unwrap().to_owned();
        let index = if method == "get" { "ready" } else { "other" };
        let path = template.replace("{bucket}", "shop").replace("{node}", "99");
        let path = path.replace("{index}", index).replace("{host}", "other.test");
        let selector = operation["x-selected-by"][0].as_str().map(|name| format!("{name}=1&"));
        let query = match &*id {
            "showPolicy" => "policy",
            "deleteBucket" => "confirm=shop",
            "deletePrefix" | "countPrefix" => "prefix=x",
            // Its history does not reach back so far, so no stream begins.
            "watchKeys" => "since=1",
            "renewLock" | "releaseLock" => "token=1",
            "ackInQueue" | "extendInQueue" | "nackInQueue" | "deferInQueue" => "receipt=1-1.1-1",
            "cancelInQueue" => "id=j",
            "resetLimit" => "per=1",
            "raiseRevision" => "above=1",
            "takeFromLimit" => "limit=1000&per=1",
            "rankInIndex" => "of=doc:1",
            "getIndexRecord" => "match=%5B1%5D",
            _ => "",
        };
        let path =
            format!("{}?{}{query}", path.replace(['{', '}'], ""), selector.unwrap_or_default());
        // HEAD has the same checks, and does not wait for the end of a stream.
        let method = if method == "get" && !["runScript", "watchKeys"].contains(&&*id) {
            "head"
        } else {
            method
        };
        Probe { id, method: method.to_uppercase(), path }
    }

    fn body(&self) -> &'static str {
        match &*self.id {
            "setKey" | "setKeyByPost" | "count" | "setSecret" => "1",
            "transact" => r#"{"txn":[{"set":"key","value":"1"}]}"#,
            "runBatch" => r#"{"set":"key","value":"1"}"#,
            "changePolicy" | "createBucket" => r#"{"max_keys":0}"#,
            "rotateKey" => r#"{"replace":"read","with":"r","overlap":60}"#,
            "createToken" => r#"{"permissions":"read"}"#,
            "createNamedToken" => r#"{"name":"child","permissions":"logs"}"#,
            "createClusterToken" => r#"{"name":"child","permissions":"monitor"}"#,
            "putScript" | "tryScript" => "kvdb.say(1)",
            "tryRequest" => r#"{"source":"kvdb.say(1)"}"#,
            "pushApp" => r#"{"config":{},"scripts":{},"files":{}}"#,
            "putJob" => r#"{"script":"none"}"#,
            "changeScheduler" => r#"{"paused":false}"#,
            "createIndex" => INDEX,
            "startMigration" => r#"{"prefix":"none:"}"#,
            "bindHost" => r#"{"bucket":"shop"}"#,
            "addMember" => r#"{"peer_addr":"no port"}"#,
            "transferLeader" => r#"{"to":99}"#,
            _ => "",
        }
    }

    /// Returns true unless the credential is rejected.
    async fn passes(&self, cluster: &Cluster, node: u64, secret: &str) -> (bool, Reply) {
        let mut call = cluster.http.call(&self.method, cluster.at(node, &self.path)).follow();
        if self.body().starts_with('{') {
            let kind = if self.id == "runBatch" { "application/jsonl" } else { "application/json" };
            call = call.header("content-type", kind);
        }
        let call = if secret.is_empty() { call } else { call.bearer(secret) };
        let reply = call.body(self.body()).send().await.unwrap();
        let status = match (&*self.id, reply.status) {
            ("runBatch", 200) => reply.json()["status"].as_u64().unwrap(),
            (_, status) => status.into(),
        };
        (![401, 403].contains(&status), reply)
    }
}

/// Every kind of credential, by its name in [`ALLOWED`].
async fn credentials(shop: &Shop) -> Vec<(&'static str, String)> {
    shop.ok("bucket change shop --signing-key sign");
    let mut all: Vec<_> = (ALL_ROLES.split(' ').chain(["monitor", "backup", "operate"]))
        .map(|role| (role, shop.token(role, role)))
        .collect();
    let signed = shop.ok("token create shop read,write,delete,enumerate").stdout;
    let (revoked, cluster_revoked) = (shop.token("gone", "deploy"), shop.token("gone", "operate"));
    shop.ok("token revoke shop gone");
    shop.ok("cluster token revoke gone");
    shop.ok("bucket create --id other --secret-key s");
    let foreign = shop.ok("token create other deploy,logs,read --name foreign").stdout;
    let forged = format!("{}.{}", all[0].1.split('.').next().unwrap(), "A".repeat(43));
    shop.ok("bucket rotate shop write --to w2");
    shop.ok("bucket rotate shop secret --to s2");
    let keys = [
        ("nobody", ""),
        ("wrong", "wrong"),
        ("secret", "s2"),
        ("previous-secret", "s"),
        ("write", "w2"),
        ("previous-write", "w"),
        ("read", "r"),
        ("signed", signed.trim()),
        ("revoked", &revoked),
        ("cluster-revoked", &cluster_revoked),
        ("foreign", foreign.trim()),
        ("forged", &forged),
        ("admin", ADMIN_KEY),
        ("previous-admin", "old-admin"),
    ];
    all.extend(keys.map(|(name, secret)| (name, secret.to_owned())));
    all
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_role_completes_its_commands_and_is_named_in_the_logs() {
    let shop = Shop::start("roles-commands", Launch::of(3)).await;
    let [ci, kim, dump, nightly, ops] = [
        ("ci", "deploy"),
        ("kim", "logs,jobs"),
        ("dump", "export"),
        ("nightly", "backup"),
        ("ops", "operate"),
    ]
    .map(|(name, roles)| shop.token(name, roles));
    shop.write(
        "app/app.toml",
        "main = \"api\"\n[indexes.by_n]\nprefix = \"doc:\"\nfields = [\"n\"]\n",
    );
    shop.write("app/scripts/api.luau", "kvdb.log('hello') kvdb.say(1)");
    shop.ok(&format!("push shop app --message first --yes --key {ci}"));
    shop.ok(&format!("pull shop copy --key {ci}"));
    shop.request("GET /~shop/").expect(200).await;
    assert!(shop.ok(&format!("logs shop --key {kim}")).stdout.contains("hello"));
    for command in ["job list shop", "job status shop", "job pause shop", "job resume shop"] {
        shop.ok(&format!("{command} --key {kim}"));
    }
    assert!(shop.ok(&format!("bucket export shop --key {dump}")).stdout.contains("hello"));
    shop.ok(&format!("backup create store --admin-key {nightly}"));
    shop.ok(&format!("job pause --all --admin-key {ops}"));
    shop.fails(
        &format!("push shop copy --key {kim}"),
        "a push needs the secret key, or a token with `deploy`",
    );
    shop.fails(&format!("token create shop logs --name child --key {ci}"), "no token may");
    shop.fails(
        &format!("cluster snapshot --admin-key {nightly}"),
        "a cluster token with `operate`",
    );
    shop.fails("token create shop logs", "needs a name");
    shop.fails("token create shop logs --name a --prefix user:", "would not limit");
    shop.fails("token create shop fly --name a", "and the roles `deploy`");
    shop.fails("token create shop backup --name a", "kvdb cluster token create");
    shop.fails("cluster token create read --name a", "no role of a cluster token");

    shop.scenario.phase("the audit log and the app's history");
    let named = |name: &str, token: &str| format!("token {name} ({})", &token[..22]);
    let pushes = shop.ok(&format!("pushes shop --key {kim}")).stdout;
    assert!(pushes.contains(&format!("by={} message=first", named("ci", &ci))), "{pushes}");
    for (action, caller) in [
        ("push an app", named("ci", &ci)),
        ("export a bucket", named("dump", &dump)),
        ("copy all data", named("nightly", &nightly)),
        ("issue a named token", "the secret key".to_owned()),
    ] {
        let lines = shop.logged(&format!("done action=\"{action}\""));
        let is_named = |line: &String| line.contains(&format!("caller=\"{caller}\""));
        assert!(!lines.is_empty() && lines.iter().all(is_named), "{caller}: {lines:#?}");
    }
    assert_eq!(shop.logged(&ci[23..]), [""; 0]);

    shop.scenario.phase("deployed code cannot create a role");
    shop.ok("bucket change shop --signing-key sign");
    let source = "kvdb.say(kvdb.access_token{permissions = {'deploy'}})";
    let tried = shop.request("POST /shop/scripts/?dry_run").bearer(&ci).body(source);
    let tried = tried.send().await.unwrap().text();
    assert!(tried.contains("nilname the token's permissions"), "{tried}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoke_takes_an_id_or_a_name_and_accepts_no_misspelling() {
    let shop = Shop::start("roles-revoke-by", Launch::of(1)).await;
    let first = shop.token("kim.lee", "logs");
    let id = &first[..22];
    shop.fails(&format!("token create shop logs --name {id} --ttl 1h"), "the ID of another token");
    let second = shop.token("ann", "logs");
    let valid = async || {
        let mut valid = Vec::new();
        for token in [&first, &second] {
            let reply = shop.request("GET /-/buckets/shop/logs").bearer(token).send().await;
            valid.push(reply.unwrap().status == 200);
        }
        valid
    };
    shop.fails("token revoke shop kim.le", "kvdb token list");
    assert_eq!(valid().await, [true, true]);
    shop.ok(&format!("token revoke shop {id}"));
    assert_eq!(valid().await, [false, true]);
    shop.ok("token revoke shop ann");
    assert_eq!(valid().await, [false, false]);
    shop.fails(&format!("token revoke shop {id}"), "kvdb token list");
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn every_endpoint_admits_exactly_its_credentials() {
        let launch = Launch::of(3)
            .flag("--previous-admin-key", "old-admin")
            .flag("--previous-admin-key-until", "2999-01-01T00:00:00Z")
            .flag("--create-buckets", "admin");
        let scenario = Scenario::begin("roles");
        let mut cluster = launch.start(&scenario).await;
        let (leader, node) = (cluster.leader().await, cluster.followers().await[0]);
        let shop = Shop { cluster, node, scenario };
        shop.ok("bucket create --id shop --secret-key s --write-key w --read-key r");
        let index = shop.request("PUT /-/buckets/shop/indexes/ready").bearer("s").body(INDEX);
        index.expect(200).await;
        shop.shows("/-/buckets/shop/indexes/", "ready").await;
        let credentials = credentials(&shop).await;
        let probes = Probe::all(&shop.request("GET /-/openapi.json").expect(200).await.json());
        let listed: BTreeSet<_> = ALLOWED.iter().flat_map(|(ids, _)| ids.split(' ')).collect();
        assert_eq!(probes.iter().map(|probe| &*probe.id).collect::<BTreeSet<_>>(), listed);

        let mut wrong = Vec::new();
        for probe in &probes {
            for (name, secret) in &credentials {
                let is_allowed = allows(&probe.id, name);
                for node in [leader, node] {
                    if is_allowed && DISRUPTIVE.contains(&&*probe.id) {
                        continue;
                    }
                    let (passes, reply) = probe.passes(&shop.cluster, node, secret).await;
                    let has_id = reply.header("x-kvdb-request-id").is_some();
                    if passes != is_allowed || reply.status >= 500 || !has_id {
                        wrong.push(format!("{} with {name} at node {node}: {reply}", probe.id));
                    }
                }
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
        for (id, name) in DISRUPTIVE.into_iter().zip(["previous-secret", "operate"]) {
            let probe = probes.iter().find(|probe| probe.id == id).unwrap();
            let (_, secret) = credentials.iter().find(|(own, _)| *own == name).unwrap();
            assert_eq!(probe.passes(&shop.cluster, node, secret).await.1.status, 200, "{id}");
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_revoked_token_fails_on_every_node_and_its_streams_end() {
        let shop = Shop::start("roles-revoked", Launch::of(3)).await;
        let (kim, ops) = (shop.token("kim", "logs,read,enumerate"), shop.token("ops", "monitor"));
        let open = async |node, path: &str, token: &str| {
            let key = format!("Bearer {token}");
            Stream::open(shop.cluster.at(node, path), &[("authorization", &key)]).await.response
        };
        let mut streams = Vec::new();
        for node in shop.cluster.ids() {
            streams.push(open(node, "/shop/?watch&prefix=none", &kim).await);
            streams.push(open(node, "/-/buckets/shop/logs?follow", &kim).await);
        }
        // Larger than the buffers of a connection.
        for key in 0..64 {
            shop.request(&format!("PUT /shop/{key}"))
                .bearer("s")
                .body(noise(key, 1 << 20))
                .expect(200)
                .await;
        }
        let (dump, nightly) = (shop.token("dump", "export"), shop.token("nightly", "backup"));
        let downloads = [
            open(shop.node, "/shop/?export", &dump).await,
            open(shop.node, "/-/backup/state", &nightly).await,
        ];

        shop.scenario.phase("a new signing key leaves named tokens alone");
        shop.ok("bucket change shop --signing-key sign");
        shop.request("GET /shop/1").bearer(&kim).expect(200).await;

        shop.scenario.phase("revoke");
        for command in [
            "token revoke shop kim",
            "token revoke shop dump",
            "cluster token revoke ops",
            "cluster token revoke nightly",
        ] {
            shop.ok(command);
        }
        for node in shop.cluster.ids() {
            for (path, token) in
                [("/shop/1", &kim), ("/-/buckets/shop/logs", &kim), ("/-/buckets", &ops)]
            {
                shop.cluster.http.get(shop.cluster.at(node, path)).bearer(token).expect(401).await;
            }
        }
        for stream in streams {
            let url = stream.url().clone();
            assert!(
                matches!(tokio::time::timeout(TIMEOUT, stream.bytes()).await, Ok(Ok(_))),
                "{url} is still open"
            );
        }
        for download in downloads {
            let url = download.url().clone();
            assert!(download.bytes().await.is_err(), "{url} is complete");
        }

        shop.scenario.phase("deleting the bucket ends its export");
        let download = open(shop.node, "/shop/?export", "s").await;
        shop.ok("bucket delete shop --yes");
        shop.cluster.agree().await;
        assert!(download.bytes().await.is_err());
    }

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn an_expired_token_fails_and_its_stream_ends() {
            let shop = Shop::start("roles-expired", Launch::of(3)).await;
            let brief = shop.ok("token create shop read,enumerate --name brief --ttl 3").stdout;
            let key = format!("Bearer {}", brief.trim());
            let url = shop.cluster.at(shop.node, "/shop/?watch&prefix=none");
            let stream = Stream::open(url, &[("authorization", &key)]).await.response;
            tokio::time::timeout(TIMEOUT, stream.bytes()).await.expect("the stream ends").unwrap();
            shop.request("GET /shop/1").bearer(brief.trim()).expect(401).await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_cluster_token_expires_on_a_running_node() {
            let shop = Shop::start("roles-cluster-expiry", Launch::of(3)).await;
            let brief = shop.ok("cluster token create monitor --name brief --ttl 3").stdout;
            shop.request("GET /-/buckets").bearer(brief.trim()).expect(200).await;
            until("the cluster token's expiry", TIMEOUT, async || {
                let reply =
                    shop.request("GET /-/buckets").bearer(brief.trim()).send().await.unwrap();
                holds(reply.status == 401, || reply.to_string())
            })
            .await;
        }
    }
}
