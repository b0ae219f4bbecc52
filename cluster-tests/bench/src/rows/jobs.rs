//! Rows about jobs: their cost while pending, their delay, their rate, and an endpoint that hangs.

use std::time::{Duration, Instant};

use cluster_tests::launch::Launch;
use cluster_tests::receiver::Receiver;
use cluster_tests::wait::{self, holds};
use kvdb::bench::http::{Answer, Connection, HttpClient, Request, RequestGenerator};
use serde_json::json;

use super::row::Measured;
use crate::databases::DatabaseCluster as _;
use crate::databases::kvdb::KvdbCluster;
use crate::load::run_load;
use crate::machine::cpu_seconds;
use crate::settings::CLIENTS;
use crate::testbed::Testbed;

const IDLE_PERCENT_MAX: f64 = 0.5;
const DELAY_MS_MAX: f64 = 50.0;
const TIMEOUT: Duration = Duration::from_secs(300);
/// Jobs that one call schedules.
const GROUP: usize = 1000;

const COUNT: &str = "kvdb.incr(`count:{math.random(10000)}`)";
const LATE: &str = "kvdb.set(`late:{kvdb.job.args}`, kvdb.now() - kvdb.job.due)";
const API: &str = "
local v = kvdb.var
for i = 1, tonumber(v.n) do
  if v.script then kvdb.schedule(v.script, i, {delay = v.delay + i * (v.gap or 0)}) else kvdb.send(v.endpoint) end
end";

/// Three nodes with an app, and a leader that runs its jobs without a rate limit.
struct App<'t> {
    ours: KvdbCluster,
    leader: u64,
    runtime: &'t tokio::runtime::Handle,
}

impl<'t> App<'t> {
    fn start(
        testbed: &Testbed,
        runtime: &'t tokio::runtime::Handle,
        name: &str,
        receiver: &str,
    ) -> Result<Self, String> {
        let launch =
            Launch::of(3).flag("--bucket-jobs-per-second", 0).flag("--outbound-allow", "127.0.0.1");
        let mut ours = testbed.start_kvdb(name, &launch)?;
        runtime.block_on(ours.cluster.create_bucket(1, "app", "secret_key=s"));
        let app = App { leader: ours.leader_id()?, ours, runtime };
        let endpoint = |path: &str| json!({"url": format!("{receiver}/{path}"), "concurrency": 32, "timeout": 300});
        let config = json!({"main": "api", "callable": {"direct": {"run_as": "owner"}}, "endpoints": {"hang": endpoint("hang"), "quick": endpoint("quick")}});
        let scripts = json!({"api": {"source": API}, "count": {"source": COUNT}, "direct": {"source": COUNT}, "late": {"source": LATE}});
        app.call(
            "PUT",
            "/-/buckets/app/app",
            &json!({"config": config, "scripts": scripts, "files": {}}).to_string(),
        );
        Ok(app)
    }

    fn call(&self, method: &str, path: &str, body: &str) -> String {
        let cluster = &self.ours.cluster;
        self.runtime
            .block_on(
                cluster
                    .http
                    .call(method, cluster.at(self.leader, path))
                    .bearer("s")
                    .body(body)
                    .must(TIMEOUT),
            )
            .text()
    }

    fn schedule(&self, count: usize, query: &str) {
        for done in (0..count).step_by(GROUP) {
            self.call("POST", &format!("/~app/?n={}&{query}", GROUP.min(count - done)), "");
        }
    }

    fn pause(&self, paused: bool) {
        self.call("PUT", "/-/buckets/app/scheduler", &json!({"paused": paused}).to_string());
    }

    fn wait_until_done(&self) -> Result<(), String> {
        let begun = Instant::now();
        while !self.call("GET", "/-/buckets/app/scheduler", "").contains("\"jobs\":0,") {
            holds(begun.elapsed() < TIMEOUT, || "the jobs do not end".to_owned())?;
            std::thread::sleep(Duration::from_millis(10));
        }
        Ok(())
    }

    fn values(&self, prefix: &str) -> Vec<f64> {
        let text = self.call("GET", &format!("/app/?values&prefix={prefix}"), "");
        text.lines().filter_map(|line| line.split_once('=')?.1.parse().ok()).collect()
    }
}

/// No row sends to it.
const NO_RECEIVER: &str = "http://127.0.0.1:1";

fn p99(mut values: Vec<f64>) -> Result<f64, String> {
    values.sort_by(f64::total_cmp);
    values.get(values.len() * 99 / 100).copied().ok_or("there are no values".to_owned())
}

pub(super) fn idle(testbed: &mut Testbed) -> Result<Measured, String> {
    let (jobs, seconds) = testbed.settings.scaled((100_000, 20), (2000, 2));
    let runtime = testbed.runtime.handle().clone();
    let mut app = App::start(testbed, &runtime, "jobs-idle", NO_RECEIVER)?;
    let percent = |app: &mut App<'_>| {
        app.ours.settle()?;
        let pid = app.ours.cluster.process(app.leader).pid();
        let before = cpu_seconds(pid);
        std::thread::sleep(Duration::from_secs(seconds));
        Ok::<_, String>(100.0 * (cpu_seconds(pid) - before) / seconds as f64)
    };
    let without = percent(&mut app)?;
    app.schedule(jobs, "script=count&delay=86400&gap=1");
    let with = percent(&mut app)?;
    let rounds = testbed.measure_rounds(
        1,
        |_| Ok((with - without).abs().max(0.01)),
        |_| Ok(IDLE_PERCENT_MAX),
    )?;
    Ok(Measured {
        rounds,
        note: format!("{with:.2} % of a core with {jobs} jobs, and {without:.2} % without"),
    })
}

pub(super) fn start(testbed: &mut Testbed) -> Result<Measured, String> {
    let (runtime, rounds) = (testbed.runtime.handle().clone(), testbed.settings.rounds);
    let app = App::start(testbed, &runtime, "job-start", NO_RECEIVER)?;
    let delay = |_: &mut Testbed| {
        app.schedule(200, "script=late&delay=0.2&gap=0.011");
        app.wait_until_done()?;
        // The clock has whole milliseconds.
        Ok(p99(app.values("late:"))? + 1.0)
    };
    Ok(testbed.measure_rounds(rounds, delay, |_| Ok(DELAY_MS_MAX))?.into())
}

struct DirectCalls;

impl RequestGenerator for DirectCalls {
    fn next_request(&mut self, _serial: u64, request: &mut Request) {
        request.method = "POST";
        request.path.push_str("/app/scripts/direct");
    }

    fn check_answer(&mut self, answer: &Answer<'_>) -> Result<(), String> {
        answer.expect(200)
    }
}

pub(super) fn rate(testbed: &mut Testbed) -> Result<Measured, String> {
    let (runtime, jobs) = (testbed.runtime.handle().clone(), testbed.settings.scaled(40_000, 2000));
    let mut app = App::start(testbed, &runtime, "job-rate", NO_RECEIVER)?;
    let (rounds, plan, urls) =
        (testbed.settings.rounds, testbed.settings.closed(CLIENTS), app.ours.leader_url()?);
    let of_jobs = |_: &mut Testbed| {
        app.pause(true);
        app.schedule(jobs, "script=count&delay=0");
        let sum = || app.values("count:").iter().sum::<f64>();
        let (before, begun) = (sum(), Instant::now());
        app.pause(false);
        app.wait_until_done()?;
        let rate = jobs as f64 / begun.elapsed().as_secs_f64();
        holds((sum() - before) as usize == jobs, || {
            format!("{jobs} jobs counted {}", sum() - before)
        })
        .map(|()| rate)
    };
    let direct = |_: &mut Testbed| {
        Ok(run_load(&plan, async |index| {
            Ok(HttpClient::new(Connection::new(&urls, index, &[]).await?, DirectCalls))
        })?
        .per_second())
    };
    Ok(testbed.measure_rounds(rounds, of_jobs, direct)?.into())
}

pub(super) fn beside_hanging(testbed: &mut Testbed) -> Result<Measured, String> {
    let (runtime, rounds) = (testbed.runtime.handle().clone(), testbed.settings.rounds);
    let receiver = runtime
        .block_on(Receiver::start("127.0.0.1", |request| (request.path != "/hang").then_some(200)));
    let app = App::start(testbed, &runtime, "send-hanging", &receiver.url)?;
    let arrival = |path: &str, index: usize| {
        let arrived = async || {
            receiver
                .requests(path)
                .get(index)
                .map(|request| request.at)
                .ok_or(format!("{path} got no request {index}"))
        };
        runtime.block_on(wait::try_until(TIMEOUT, arrived))
    };
    app.schedule(GROUP, "endpoint=hang");
    arrival("/hang", 31)?;
    let delay = |_: &mut Testbed| {
        let (first, mut sent) = (receiver.requests("/quick").len(), Vec::new());
        for _ in 0..100 {
            sent.push(Instant::now());
            app.schedule(1, "endpoint=quick");
            std::thread::sleep(Duration::from_millis(20));
        }
        p99((first..)
            .zip(sent)
            .map(|(index, sent)| Ok((arrival("/quick", index)? - sent).as_secs_f64() * 1000.0))
            .collect::<Result<_, String>>()?)
    };
    Ok(testbed.measure_rounds(rounds, delay, |_| Ok(DELAY_MS_MAX))?.into())
}
