//! Connects tests with their node: a bucket for each, requests over loopback, and a clock that stands still.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::{Either, select};
use http::header::{ACCEPT, HOST};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use kvdb_engine::api::logs::LogKind;
use kvdb_engine::clock::{Clock, ClockAndRandom, ClockSource, random_name};
use kvdb_engine::features::apps::file::FilePath;
use kvdb_engine::features::jobs::JobId;
use kvdb_engine::outbound::endpoint::OutboundEndpoint;
use kvdb_engine::outbound::exchange::{Response, Send};
use kvdb_engine::script::WARNING_PREFIX;
use kvdb_engine::script::suspension::password::HashCost;
use kvdb_engine::script::tools::test_file::{TestHost, TestRequest, TestResponse};
use kvdb_engine::secrets::mask::Secrets;
use kvdb_engine::values::limits::TTL_SECONDS_MAX;
use kvdb_node::config::{Options, Toggle};
use kvdb_node::database::describe_response;
use kvdb_node::member::{Environment, Node};
use kvdb_rows::kv::BucketName;
use kvdb_server::features::jobs::Stepped;
use kvdb_server::features::state::Features;
use percent_encoding::percent_decode_str;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, mpsc, oneshot};

use super::outcome::Failed;
use crate::cli::apps::embedded::{derived_key, private_bucket};
use crate::cli::apps::folder::{Folder, sha256};
use crate::cli::apps::problem::Problem;
use crate::cli::apps::upload::synchronize;
use crate::cli::client::{Client, LogQuery};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::note;

/// Every test starts at 2030-01-01T00:00:00Z.
pub(super) const START_MS: u64 = 1_893_456_000_000;
const APP_HOST: &str = "app.test";
/// Maximum characters that are shown of the last response.
const BODY_SHOWN_MAX: usize = 200;
/// Maximum errors of the app that are shown with a failure.
const CAUSES_MAX: usize = 3;
/// Maximum steps of jobs in one `t:advance`.
const STEPS_MAX: usize = 20_000;

/// The options of a node for tests.
pub(super) fn options() -> Options {
    Options {
        listen: Some("127.0.0.1:0".to_owned()),
        // A test may choose its client's address.
        trusted_proxies: "127.0.0.1".parse().ok(),
        // Time varies with the machine's load. Fuel still ends an endless loop.
        script_time_ms: Some(60_000),
        script_slow_ms: Some(60_000),
        // `advance` runs them, each at its time.
        jobs: Some(Toggle::Off),
        // A sweep would draw a seed at an unforeseeable moment, so `advance` sweeps instead.
        task_intervals: Some("expiry=10y".to_owned()),
        ..Options::default()
    }
}

/// The wall clock of the node.
#[derive(Clone)]
struct Wall(Arc<AtomicU64>);

impl ClockSource for Wall {
    fn wall_ms(&self) -> i64 {
        i64::try_from(self.0.load(Ordering::Relaxed)).unwrap_or(i64::MAX)
    }

    fn monotonic_ms(&self) -> i64 {
        0
    }
}

pub(super) struct TestClock {
    wall: Wall,
    node: Arc<ClockAndRandom>,
}

impl TestClock {
    pub(super) fn new() -> Self {
        let wall = Wall(Arc::new(AtomicU64::new(START_MS)));
        TestClock { node: Arc::new(ClockAndRandom::new(Clock::new(wall.clone()))), wall }
    }

    pub(super) fn environment(&self) -> Environment {
        Environment {
            clock: Arc::clone(&self.node),
            hash_cost: HashCost::Lowest,
            ..Environment::default()
        }
    }

    fn set(&self, ms: u64) {
        self.wall.0.store(ms, Ordering::Relaxed);
        self.node.clock().follow();
    }
}

/// The requests of `kvdb.fetch`, each with the way back for its mock's response.
pub(super) struct Fetches(Mutex<mpsc::UnboundedReceiver<(Send, oneshot::Sender<Response>)>>);

impl Fetches {
    /// Makes a node hand them over instead of sending them. A test waits for each, so they cannot pile up.
    pub(super) fn intercept(environment: &mut Environment) -> Self {
        let (sender, receiver) = mpsc::unbounded_channel();
        environment.fetcher = Some(Arc::new(move |_, fetch, _| {
            let (reply, response) = oneshot::channel();
            // If the test has ended, `reply` is dropped.
            let _ = sender.send((fetch.send.clone(), reply));
            Box::pin(async move {
                describe_response(
                    &fetch.send.endpoint,
                    response.await.unwrap_or_default(),
                    &fetch.masked,
                )
            })
        }));
        Fetches(Mutex::new(receiver))
    }
}

/// The node, and the app that each bucket gets.
pub(super) struct App {
    pub(super) client: Client,
    pub(super) node: Node,
    pub(super) features: Arc<Features>,
    pub(super) runtime: Handle,
    pub(super) clock: TestClock,
    pub(super) fetches: Fetches,
    pub(super) folder: Folder,
}

pub(super) struct TestNode {
    app: App,
    secret_key: String,
    state: RefCell<State>,
    /// The warnings that have been printed.
    warned: RefCell<BTreeSet<String>>,
}

/// The state of one run of a file.
#[derive(Default)]
struct State {
    /// The test to run, and its bucket.
    test: Option<(String, String)>,
    names: Vec<String>,
    /// The part of the app that the bucket has.
    pushed: Folder,
    mismatch: Option<(String, String)>,
    last_request: Option<String>,
    /// The time to which the clock is advancing, and the steps so far.
    advancing: (u64, usize),
    /// The job whose mock is responding, its version and its endpoint.
    claimed: Option<(JobId, u64, String)>,
}

impl TestNode {
    pub(super) fn new(app: App) -> Self {
        TestNode {
            app,
            secret_key: random_name(),
            state: RefCell::default(),
            warned: RefCell::default(),
        }
    }

    /// Prepares a run that only declares tests.
    pub(super) fn begin_listing(&self) {
        self.state.take();
    }

    /// The tests that the last run declared.
    pub(super) fn names(&self) -> Vec<String> {
        self.state.borrow().names.clone()
    }

    /// Creates a bucket with the app. Earlier buckets stay, because deleting one would carry its time over to later ones.
    pub(super) fn begin_test(&self, name: &str, seed: &str) -> Result<(), CliError> {
        let App { runtime, clock, folder, .. } = &self.app;
        let (client, bucket) = (self.owner(), sha256(seed.as_bytes()));
        // Other files are pushed when a test requests them: there may be many.
        let fallback =
            folder.config.fallback.as_deref().and_then(|path| FilePath::parse(path).ok());
        let files = fallback
            .and_then(|path| folder.files.get_key_value(path.as_str()))
            .map(|(path, local)| (path.clone(), local.clone()));
        let pushed = Folder {
            config: folder.config.clone(),
            scripts: folder.scripts.clone(),
            files: files.into_iter().collect(),
            ..Folder::default()
        };
        clock.set(START_MS);
        runtime.block_on(async {
            client.create_bucket(&private_bucket(&bucket, &self.secret_key)).await?;
            if !client.hosts().await?.is_empty() {
                client.bind_host(APP_HOST, None).await?;
            }
            client.bind_host(APP_HOST, Some(&bucket)).await?;
            // A push needs them, although no request is sent.
            for endpoint in folder.config.endpoints.values() {
                let endpoint = OutboundEndpoint::from(endpoint.clone());
                for name in endpoint.secrets()? {
                    let value = endpoint.placeholder(&name);
                    client.set_secret(&bucket, &name, Some(value.into())).await?;
                }
            }
            synchronize(&client, &bucket, &pushed).await
        })?;
        clock.node.reseed(seed.as_bytes());
        self.state.replace(State {
            test: Some((name.to_owned(), bucket)),
            pushed,
            ..State::default()
        });
        Ok(())
    }

    fn warn_once(&self, warning: &str) {
        if self.warned.borrow_mut().insert(warning.to_owned()) {
            note(warning);
        }
    }

    /// Prints the warnings of a test.
    pub(super) fn print_warnings(&self) -> Result<(), CliError> {
        let (owner, bucket, mut query) = (self.owner(), self.bucket(), LogQuery::default());
        let (entries, _) = self.app.runtime.block_on(owner.logs(&bucket, &mut query))?;
        let messages = entries.iter().map(|entry| &entry.message);
        messages
            .filter(|text| text.starts_with(WARNING_PREFIX))
            .for_each(|text| self.warn_once(text));
        Ok(())
    }

    /// Adds what the node knows to the failure of a test.
    pub(super) fn explain(&self, mut failed: Failed) -> Result<Failed, CliError> {
        let State { test, mismatch, last_request, .. } = self.state.take();
        // The test may have caught that error.
        failed.mismatch =
            mismatch.filter(|_| failed.problem.message.ends_with("the values differ"));
        failed.problem =
            last_request.iter().fold(failed.problem, |problem, request| problem.with_note(request));
        let bucket = test.unwrap_or_default().1;
        for entry in
            self.app.runtime.block_on(self.owner().logs(&bucket, &mut LogQuery::default()))?.0
        {
            match entry.kind {
                LogKind::Error => failed.causes.push(Problem::of_script(
                    &entry.message,
                    &entry.traceback,
                    |name| self.app.folder.scripts.get(name),
                )),
                _ => failed.log.push(format!("{}: {}", entry.script, entry.message)),
            }
        }
        failed.causes.dedup();
        failed.causes.drain(..failed.causes.len().saturating_sub(CAUSES_MAX));
        Ok(failed)
    }

    fn bucket(&self) -> String {
        self.state.borrow().test.clone().unwrap_or_default().1
    }

    fn owner(&self) -> Client {
        self.app.client.with_key(&self.secret_key)
    }

    /// Pushes the files that a path may name.
    async fn push_files(&self, bucket: &str, path: &str) -> Result<(), CliError> {
        let path = percent_decode_str(path.split(['?', '#']).next().unwrap_or_default())
            .decode_utf8_lossy();
        let path = path.trim_matches('/');
        for name in
            [path, &format!("{path}/index.html"), &format!("{path}.html"), "index.html", "404.html"]
                .map(FilePath::parse)
                .into_iter()
                .flatten()
        {
            let Some(local) = self.app.folder.files.get(name.as_str()) else { continue };
            if self
                .state
                .borrow_mut()
                .pushed
                .files
                .insert(name.to_string(), local.clone())
                .is_none()
            {
                let pushed = self.state.borrow().pushed.clone();
                synchronize(&self.owner(), bucket, &pushed).await?;
            }
        }
        Ok(())
    }

    async fn request(&self, bucket: &str, request: &TestRequest) -> Result<TestResponse, CliError> {
        let invalid = |what: &str| CliError::Usage(format!("{what:?} is not valid in HTTP"));
        let method: Method = request.method.parse().map_err(|_| invalid(&request.method))?;
        let mut headers = HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static("*/*"))]);
        let (client, path) = match request.caller.as_deref() {
            None => {
                if matches!(method, Method::GET | Method::HEAD) {
                    self.push_files(bucket, &request.path).await?;
                }
                headers.insert(HOST, HeaderValue::from_static(APP_HOST));
                headers.insert("x-forwarded-proto", HeaderValue::from_static("https"));
                (self.app.client.clone(), request.path.clone())
            }
            Some(caller) => (self.client_of(caller)?, request.path.replacen("{bucket}", bucket, 1)),
        };
        for (name, value) in &request.headers {
            headers.insert(
                HeaderName::try_from(name).map_err(|_| invalid(name))?,
                HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid(value))?,
            );
        }
        let response = client.send_raw(method, &path, headers, request.body.clone()).await?;
        let headers = response.headers.iter().map(|(name, value)| {
            (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned())
        });
        Ok(TestResponse {
            status: response.status.as_u16(),
            headers: headers.collect(),
            body: response.body,
        })
    }

    /// Settles the last send, and runs jobs until the next one or until the end of `t:advance`.
    async fn run_jobs(&self, response: Option<Response>) -> Result<Option<Send>, CliError> {
        let bucket = BucketName::parse(&self.bucket())?;
        let (scheduler, claimed) =
            (&self.app.features.jobs, self.state.borrow_mut().claimed.take());
        if let Some(((id, version, endpoint), response)) = claimed.zip(response) {
            scheduler
                .settle_job(
                    &bucket,
                    id,
                    version,
                    describe_response(&endpoint, response, &Secrets::default()),
                )
                .await?;
        }
        let (end, steps) = self.state.borrow().advancing;
        for step in steps + 1..=STEPS_MAX {
            self.state.borrow_mut().advancing.1 = step;
            match scheduler.step_next_job(&bucket).await? {
                Stepped::Ran => {}
                Stepped::Idle(Some(wake)) if wake <= end => self.app.clock.set(wake),
                Stepped::Idle(_) => {
                    self.app.clock.set(end.max(self.now()));
                    return Ok(self.app.node.database().sweep_now(&bucket).await.map(|()| None)?);
                }
                Stepped::Claimed(id, version, send) => {
                    self.state.borrow_mut().claimed = Some((id, version, send.endpoint.clone()));
                    return Ok(Some(*send));
                }
            }
        }
        Err(CliError::Other(format!(
            "the jobs took more than {STEPS_MAX} steps: advance by less, or end the job that schedules itself"
        )))
    }

    fn client_of(&self, caller: &str) -> Result<Client, CliError> {
        Ok(match caller {
            "owner" => self.owner(),
            "anonymous" | "stranger" => self.app.client.clone(),
            "read" | "write" => self.app.client.with_key(&derived_key(&self.secret_key, caller)),
            token if token.contains('.') => self.app.client.with_key(token),
            other => {
                return Err(CliError::Usage(format!(
                    "`as` is \"owner\", \"write\", \"read\", \"anonymous\" or a token, not {other:?}"
                )));
            }
        })
    }
}

impl TestHost for TestNode {
    fn select(&self, names: Vec<String>) -> Option<usize> {
        let state = &mut *self.state.borrow_mut();
        state.names = names;
        let (wanted, _) = state.test.as_ref()?;
        state.names.iter().position(|name| name == wanted)
    }

    fn send(
        &self,
        request: TestRequest,
        mock: &mut dyn FnMut(Send) -> Option<Response>,
    ) -> Result<TestResponse, String> {
        let bucket = self.bucket();
        // The 404 for a misspelt name would pass for that of a private script.
        let script =
            request.path.strip_prefix("/{bucket}/scripts/").and_then(|rest| rest.split('?').next());
        if let Some(name) = script.filter(|name| !self.app.folder.scripts.contains_key(*name)) {
            return Err(format!("the app has no script {name:?}"));
        }
        let mut pending = std::pin::pin!(self.request(&bucket, &request));
        let response = loop {
            let fetch = async { self.app.fetches.0.lock().await.recv().await };
            // A mock may use the node, so it runs outside the runtime.
            match self.app.runtime.block_on(select(pending.as_mut(), Box::pin(fetch))) {
                Either::Left((response, _)) => {
                    break response.map_err(|failure| failure.to_string())?;
                }
                Either::Right((fetch, _)) => {
                    let (send, reply) = fetch.ok_or("the node has stopped")?;
                    drop(reply.send(mock(send).ok_or("a mock has failed")?));
                }
            }
        };
        let path = if request.caller.is_none() {
            Some(&*request.path)
        } else {
            request.path.strip_prefix("/{bucket}/scripts/")
        };

        if let Some(path) = path {
            let body: String = String::from_utf8_lossy(&response.body)
                .trim_end()
                .chars()
                .take(BODY_SHOWN_MAX)
                .collect();
            let line =
                format!("last request: {} {path} → {} {body}", request.method, response.status);
            self.state.borrow_mut().last_request = Some(line.trim_end().to_owned());
        }
        Ok(response)
    }

    fn now(&self) -> u64 {
        self.app.clock.node.now_ms()
    }

    fn advance(&self, duration: &str) -> Result<(), String> {
        let seconds = duration
            .parse()
            .ok()
            .and_then(|seconds| std::time::Duration::try_from_secs_f64(seconds).ok());
        let by = seconds
            .or_else(|| humantime::parse_duration(duration).ok())
            .filter(|by| by.as_secs() <= 10 * TTL_SECONDS_MAX);
        let by = by.ok_or_else(|| format!("t:advance takes seconds or a duration such as \"90m\", up to 100 years, not {duration:?}"))?;
        let state = &mut *self.state.borrow_mut();
        (state.advancing, state.claimed) =
            ((self.now() + (by.as_micros() as u64 + 500) / 1000, 0), None);
        Ok(())
    }

    fn proceed(&self, response: Option<Response>) -> Result<Option<Send>, String> {
        self.app.runtime.block_on(self.run_jobs(response)).map_err(|failure| failure.to_string())
    }

    fn mismatch(&self, expected: String, actual: String) {
        self.state.borrow_mut().mismatch = Some((expected + "\n", actual + "\n"));
    }
}
