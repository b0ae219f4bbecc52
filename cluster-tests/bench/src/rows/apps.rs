//! Rows about apps: routing, static files, and a flood of logins.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use cluster_tests::launch::Launch;
use cluster_tests::wait::holds;
use kvdb::cli::bench::generator::http::{
    Connection, HttpClient, Request, RequestGenerator, Response,
};
use kvdb::cli::bench::generator::{Plan, Report};
use serde_json::{Value, json};

use super::background::Background;
use super::row::Measured;
use crate::clients::kvdb_http::{BANK, TRANSFER};
use crate::clients::{Operation, RandomData, VALUE_BYTES, account, key};
use crate::databases::kvdb::KvdbCluster;
use crate::databases::nginx::NginxServer;
use crate::databases::{DatabaseCluster as _, Dataset};
use crate::load::{run_kvdb_load, run_load};
use crate::machine::resident_bytes;
use crate::settings::{CLIENTS, KEYS};
use crate::testbed::Testbed;

const APP: &str = "app";
/// Clients that log in at once: more than the pool of a two-core node admits.
const FLOOD_CLIENTS: usize = 256;
/// Transfers a second beside the flood.
const FLOOD_RATE: f64 = 1000.0;
/// Maximum growth of the leader's memory. Hashing all those logins at once would take 4,864 MiB.
const FLOOD_MIB_MAX: f64 = 256.0;

/// The requests of a client: transfers, or else static files.
struct AppRequests {
    is_transfer: bool,
    random: RandomData,
}

impl RequestGenerator for AppRequests {
    fn next_request(&mut self, _serial: u64, request: &mut Request) {
        let (from, to) = self.random.pair(KEYS);
        let path = if self.is_transfer {
            request.method = "POST";
            format!("/~{APP}/accounts/{}/transfers/{}?amount=1", account(from), account(to))
        } else {
            format!("/~{APP}/{}", key(from))
        };
        request.path.push_str(&path);
    }

    fn check_response(&mut self, answer: &Response<'_>) -> Result<(), String> {
        answer.expect(200)?;
        let is_right =
            if self.is_transfer { answer.body == b"1" } else { answer.body.len() == VALUE_BYTES };
        holds(is_right, || format!("an unexpected response of {} bytes", answer.body.len()))
    }
}

fn load(plan: &Plan, urls: &[String], seed: u64, is_transfer: bool) -> Result<Report, String> {
    run_load(plan, async |index| {
        let requests = AppRequests { is_transfer, random: RandomData::new(seed, index) };
        Ok(HttpClient::new(Connection::new(urls, index, &[]).await?, requests))
    })
}

fn deploy(testbed: &Testbed, name: &str, nodes: u64, app: &Value) -> Result<KvdbCluster, String> {
    let ours = testbed.start_kvdb(name, &Launch::of(nodes))?;
    testbed.runtime.block_on(async {
        ours.cluster.create_bucket(1, APP, "secret_key=s&open_writes=true").await;
        let url = ours.cluster.at(1, &format!("/-/buckets/{APP}/app"));
        ours.cluster.http.put(url, app.to_string()).bearer("s").expect(200).await;
    });
    Ok(ours)
}

/// Starts a cluster whose app has 20 routes: the transfer, a login, and 18 others.
fn bank(testbed: &Testbed, name: &str) -> Result<KvdbCluster, String> {
    let transfer = TRANSFER.replace("kvdb.var.from, kvdb.var.to", "p.from, p.to");
    let others =
        ["accounts", "cards", "loans", "payees", "reports", "users"].into_iter().flat_map(|kind| {
            ["GET", "PUT", "DELETE"].map(|method| {
                format!("['{method} /{kind}/:id'] = function(p) return {{id = p.id}} end,\n")
            })
        });
    let source = format!(
        "kvdb.serve({{\n{}['POST /accounts/:from/transfers/:to'] = function(p) {transfer} end,
        ['POST /login'] = function() kvdb.password.verify('guess', nil) kvdb.respond(401) end }})",
        others.collect::<String>()
    );
    let app =
        json!({"config": {"main": "api"}, "scripts": {"api": {"source": source}}, "files": {}});
    let mut ours = deploy(testbed, name, 3, &app)?;
    ours.insert(&Dataset::accounts(APP, KEYS))?;
    Ok(ours)
}

pub(super) fn transfer(testbed: &mut Testbed) -> Result<Measured, String> {
    let mut ours = bank(testbed, "app-transfer")?;
    ours.insert(&Dataset::accounts(BANK, KEYS))?;
    let (rounds, plan, urls) =
        (testbed.settings.rounds, testbed.settings.closed(CLIENTS), ours.leader_url()?);
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| Ok(load(&plan, &urls, testbed.seed(), true)?.per_second()),
        |testbed| {
            Ok(run_kvdb_load(&plan, &urls, testbed.seed(), Operation::Transfer(KEYS))?.per_second())
        },
    )?;
    Ok(rounds.into())
}

pub(super) fn file(testbed: &mut Testbed) -> Result<Measured, String> {
    let data = Dataset::values("~app", 0..KEYS);
    let files: Value = data
        .pairs(0..KEYS)
        .map(|(path, text)| (path, json!({"base64": BASE64_STANDARD.encode(text)})))
        .collect();
    let ours = deploy(testbed, "app-file", 1, &json!({"scripts": {}, "files": files}))?;
    let nginx = NginxServer::start(&testbed.run_dir.create("app-nginx")?, &data)?;
    let (rounds, plan) = (testbed.settings.rounds, testbed.settings.closed(CLIENTS));
    let get = |testbed: &mut Testbed, urls: &[String]| {
        Ok(load(&plan, urls, testbed.seed(), false)?.per_second())
    };
    let theirs = [nginx.url().to_owned()];
    Ok(testbed
        .measure_rounds(
            rounds,
            |testbed| get(testbed, &ours.urls()),
            |testbed| get(testbed, &theirs),
        )?
        .into())
}

pub(super) fn login_flood(testbed: &mut Testbed) -> Result<Measured, String> {
    let mut ours = bank(testbed, "login-flood")?;
    let (urls, leader) = (ours.leader_url()?, ours.leader_id()?);
    let (rounds, plan) = (testbed.settings.rounds, testbed.settings.open(FLOOD_RATE));
    let pid = ours.cluster.process(leader).pid();
    let (idle, mut grown, mut rejected) = (resident_bytes(pid), 0.0_f64, 0);
    let rounds = testbed.measure_rounds(
        rounds,
        |testbed| {
            let at = urls.clone();
            let flood = Background::start(async move |stop| {
                let clients =
                    futures::future::try_join_all((0..FLOOD_CLIENTS).map(|_| log_in(&at, stop)));
                Ok(clients.await?.into_iter().sum())
            });
            let report = load(&plan, &urls, testbed.seed(), true);
            grown = grown.max((resident_bytes(pid) - idle) / f64::from(1 << 20));
            rejected += flood.stop()?;
            Ok(report?.quantile_ms(0.99))
        },
        |testbed| Ok(load(&plan, &urls, testbed.seed(), true)?.quantile_ms(0.99)),
    )?;
    let note = format!("{rejected} logins got 503; the leader's memory grew by {grown:.0} MiB");
    holds(rejected > 0 && grown <= FLOOD_MIB_MAX, || note.clone())?;
    Ok(Measured { rounds, note })
}

/// Logs in again and again, and obeys `Retry-After`. Returns the number of rejections.
async fn log_in(urls: &[String], stop: &AtomicBool) -> Result<u64, String> {
    let mut connection = Connection::new(urls, 0, &[]).await?;
    let request = Request { method: "POST", path: format!("/~{APP}/login"), ..Request::default() };
    let mut rejected = 0;
    while !stop.load(Ordering::Relaxed) {
        let answer = connection.call(&request).await?;
        if answer.status != 503 {
            answer.expect(401)?;
            continue;
        }
        rejected += 1;
        // With jitter, or all would return at once.
        tokio::time::sleep(Duration::from_millis(1000 + fastrand::u64(..500))).await;
    }
    Ok(rejected)
}
