//! The bucket that a benchmark works in: creates and fills it, checks its contents afterwards, and deletes
//! it.

use std::fmt::Write;
use std::sync::Arc;

use futures::stream::{StreamExt, TryStreamExt};
use kvdb_engine::api::{NewBucket, paths};
use kvdb_replica::tls::ClientTls;

use super::calls::{self, CallKind, CallSettings, PREFIX};
use super::options::{Bench, Nodes, Work};
use crate::cli::bench::generator::http::{Connection, Request};
use crate::cli::bench::generator::{Random, Report};
use crate::cli::client::{self, Client, ClientError, ListOptions, ScriptMode};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::{connection, io};

/// The script that moves amounts between accounts.
const TRANSFER: &str = include_str!("transfer.lua");
/// The script that counts.
const COUNTER: &str = include_str!("../../../deploy/examples/counter.lua");
/// Initial balance of each account.
const BALANCE: u64 = 1_000_000;
/// Approximate size of the keys and values in one transaction.
const BATCH_BYTES: u64 = 64 * 1024;
/// Maximum number of keys in one transaction.
const BATCH_KEYS: u64 = 200;
/// Number of concurrent transactions while keys are written.
const LOADERS: usize = 8;
/// Number of keys in each page of a list.
const PAGE: usize = 1_000;
/// Exit status that a shell reports for a process that SIGINT ended.
const INTERRUPTED: i32 = 130;

/// The expected sum of all keys at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpectedSum {
    Unknown,
    /// Transfers keep the sum.
    Exactly(u64),
    /// Each successful call adds one.
    OnePerCall,
}

/// The bucket of a benchmark, and how clients reach it.
pub(super) struct BenchBucket {
    pub(super) urls: Vec<String>,
    pub(super) tls: ClientTls,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) calls: CallSettings,
    name: String,
    /// The benchmark created the bucket, and deletes it at the end.
    created: bool,
    /// Name and source of the script to upload.
    script: Option<(&'static str, &'static str)>,
    sum: ExpectedSum,
    client: Client,
}

/// Stops the thread of [`BenchBucket::delete_when_interrupted`] when it is dropped.
pub(super) struct InterruptGuard {
    _alive: tokio::sync::oneshot::Sender<()>,
}

impl BenchBucket {
    /// Finds the nodes, and creates a bucket unless one was named.
    pub(super) async fn prepare(
        connection: &connection::Connection,
        bench: &Bench,
    ) -> Result<Self, CliError> {
        let given = client::parse_urls(&connection.url)?;
        let admin_key = connection.admin_key.as_ref().map(|key| key.expose().to_owned());
        // The new bucket has no keys, and refuses calls with a wrong one.
        let key = connection.bucket_key.clone().filter(|_| bench.bucket.is_some());
        let tls = connection.tls()?;
        let client = Client::with_tls(&connection.url, key.clone(), admin_key, &tls)?;
        let urls = nodes(&client, bench.nodes, given).await?;
        let (kind, script, sum) = work(bench)?;
        let name = match &bench.bucket {
            Some(name) => name.clone(),
            None => client.create_bucket(&NewBucket::default()).await?,
        };
        let value_size = usize::try_from(bench.value_size).unwrap_or_default();
        let calls = CallSettings {
            kind: in_bucket(kind, &name),
            bucket: paths::keys(&name),
            keys: bench.keys,
            value_size,
            seed: bench.seed,
            pool: calls::pool(value_size, bench.seed),
            stages: bench.trace.then(Arc::default),
        };
        let mut headers = vec![("content-type", "text/plain".to_owned())];
        if bench.script.is_some() {
            headers = vec![("content-type", "application/x-www-form-urlencoded".to_owned())];
        }
        if bench.trace {
            headers.push((paths::TRACE, "1".to_owned()));
        }
        if let Some(key) = &key {
            headers.push(("authorization", format!("Bearer {key}")));
        }
        let created = bench.bucket.is_none();
        Ok(BenchBucket { urls, tls, headers, calls, name, created, script, sum, client })
    }

    /// Uploads the script, and writes the keys that the calls need.
    pub(super) async fn fill(&self, bench: &Bench) -> Result<(), CliError> {
        if let Some((name, source)) = self.script {
            let mode = ScriptMode::default();
            self.client.put_script(&self.name, name, source.into(), &mode).await?;
        }
        let reads = matches!(bench.work, Work::Get | Work::StaleGet | Work::Mixed);
        let plain = bench.script.is_none() && bench.work != Work::Incr;
        let accounts = matches!(self.sum, ExpectedSum::Exactly(_));
        if accounts || (plain && (reads || self.created)) {
            self.write_keys(accounts).await.map_err(CliError::Other)?;
        }
        Ok(())
    }

    /// Writes all keys, many in each transaction.
    async fn write_keys(&self, accounts: bool) -> Result<(), String> {
        let value = if accounts { 10 } else { self.calls.value_size as u64 };
        let batch = (BATCH_BYTES / (value + 64)).clamp(1, BATCH_KEYS);
        let batches = self.calls.keys.div_ceil(batch);
        futures::stream::iter(0..LOADERS as u64)
            .map(|loader| async move {
                let json = [("content-type", "application/json"), self.authorization()];
                let headers = json.get(..1 + usize::from(!self.authorization().1.is_empty()));
                let first = usize::try_from(loader).unwrap_or_default();
                let (headers, tls) = (headers.unwrap_or_default(), self.tls.clone());
                let mut connection = Connection::with_tls(&self.urls, first, headers, tls).await?;
                for index in (loader..batches).step_by(LOADERS) {
                    let keys = index * batch..self.calls.keys.min((index + 1) * batch);
                    let request = self.transaction(keys, accounts);
                    connection.call(&request).await?.expect(200)?;
                }
                Ok::<(), String>(())
            })
            .buffer_unordered(LOADERS)
            .try_collect::<()>()
            .await
            .map_err(|why| format!("the keys could not be loaded: {why}"))
    }

    fn authorization(&self) -> (&'static str, &str) {
        let found = self.headers.iter().find(|(name, _)| *name == "authorization");
        ("authorization", found.map(|(_, value)| value.as_str()).unwrap_or_default())
    }

    fn transaction(&self, keys: std::ops::Range<u64>, accounts: bool) -> Request {
        let mut random = Random::new(self.calls.seed, keys.start);
        let mut text = "{\"txn\":[".to_owned();
        for (index, number) in keys.enumerate() {
            text.push_str(if index == 0 { "{\"set\":\"" } else { ",{\"set\":\"" });
            calls::push_key(&mut text, number);
            // Neither keys nor values contain characters that JSON escapes. Writing to memory cannot fail.
            let _ = if accounts {
                write!(text, "\",\"value\":{BALANCE}}}")
            } else {
                let value = String::from_utf8_lossy(self.calls.value(&mut random));
                write!(text, "\",\"value\":\"{value}\"}}")
            };
        }
        text.push_str("]}");
        let path = paths::keys(&self.name).trim_end_matches('/').to_owned();
        Request { method: "POST", path, body: text.into_bytes(), ..Request::default() }
    }

    /// The path that takes many calls in one request.
    pub(super) fn scripts_path(&self) -> String {
        paths::scripts(&self.name)
    }

    /// Describes the bucket and the nodes.
    pub(super) fn note(&self) -> String {
        let label = if self.created { "a bucket of its own, " } else { "bucket " };
        format!("{label}{}, at {}", self.name, self.urls.join(", "))
    }

    /// Checks the sum of all keys.
    pub(super) async fn check(&self, report: &Report) -> Result<(), CliError> {
        let (least, most) = match self.sum {
            ExpectedSum::Unknown => return Ok(()),
            ExpectedSum::Exactly(sum) => (sum, sum),
            ExpectedSum::OnePerCall => (report.done, u64::MAX),
        };
        let sum = self.sum_of_keys().await?;
        if (least..=most).contains(&sum) {
            return Ok(());
        }
        let want = if least == most { "must be" } else { "must be at least" };
        let message = format!("WRONG: the sum of all keys is {sum}, and {want} {least}");
        Err(CliError::Other(message))
    }

    async fn sum_of_keys(&self) -> Result<u64, CliError> {
        let mut options = ListOptions {
            prefix: PREFIX.into(),
            values: true,
            limit: Some(PAGE),
            ..ListOptions::default()
        };
        let mut sum: u64 = 0;
        loop {
            let (lines, cursor) = self.client.list(&self.name, &options).await?;
            for line in String::from_utf8_lossy(&lines).lines() {
                let value = line.rsplit_once('=').and_then(|(_, value)| value.parse::<u64>().ok());
                let value = value
                    .ok_or_else(|| CliError::Other(format!("WRONG: not an amount: {line}")))?;
                sum = sum.saturating_add(value);
            }
            options.cursor = cursor;
            if options.cursor.is_none() {
                return Ok(sum);
            }
        }
    }

    /// Deletes the bucket if the benchmark created it.
    pub(super) async fn delete(&self) -> Result<(), CliError> {
        if !self.created {
            return Ok(());
        }
        match self.client.delete_bucket(&self.name).await {
            // A node may have closed the connection meanwhile. The bucket has no other owner: ask again.
            Err(ClientError::Broken { .. }) => match self.client.delete_bucket(&self.name).await {
                Err(ClientError::Refused { code, .. }) if code == "bucket_not_found" => Ok(()),
                again => Ok(again?),
            },
            deleted => Ok(deleted?),
        }
    }

    /// On SIGINT, deletes the bucket if the benchmark created it, and ends the process. Dropping the guard
    /// stops this.
    pub(super) fn delete_when_interrupted(&self) -> Option<InterruptGuard> {
        if !self.created {
            return None;
        }
        let (alive, over) = tokio::sync::oneshot::channel();
        let (client, bucket) = (self.client.clone(), self.name.clone());
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let Ok(runtime) = runtime else { return };
            let interrupted = runtime.block_on(async {
                tokio::select! {
                    signal = tokio::signal::ctrl_c() => signal.is_ok(),
                    _ = over => false,
                }
            });
            if interrupted {
                if let Err(error) = runtime.block_on(client.delete_bucket(&bucket)) {
                    io::note(&format!("the bucket {bucket} is still there: {error}"));
                }
                std::process::exit(INTERRUPTED);
            }
        });
        Some(InterruptGuard { _alive: alive })
    }
}

/// Returns the URLs of the nodes that clients connect to.
async fn nodes(client: &Client, nodes: Nodes, given: Vec<String>) -> Result<Vec<String>, CliError> {
    match nodes {
        Nodes::Given => Ok(given),
        Nodes::Leader => {
            let leader = client.status().await?.leader_url;
            let leader = leader.ok_or_else(|| CliError::Other("nobody leads now".to_owned()))?;
            Ok(vec![leader])
        }
        Nodes::All => {
            let members = client.status().await?.members;
            Ok(members.into_iter().map(|member| member.url).collect())
        }
    }
}

/// The kind of the calls, the script to upload, and the expected sum.
type BenchWork = (CallKind, Option<(&'static str, &'static str)>, ExpectedSum);

fn work(bench: &Bench) -> Result<BenchWork, CliError> {
    let Some(name) = bench.script.as_deref() else {
        let own_counters = bench.work == Work::Incr && bench.bucket.is_none();
        let sum = if own_counters { ExpectedSum::OnePerCall } else { ExpectedSum::Unknown };
        return Ok((CallKind::Plain(bench.work, bench.reads), None, sum));
    };
    let mut args =
        bench.args.iter().map(|arg| io::name_and_value(arg)).collect::<Result<Vec<_>, _>>()?;
    let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let (source, defaults, sum) = match (&bench.bucket, name) {
        (Some(_), _) => (None, vec![], ExpectedSum::Unknown),
        (None, "transfer") if bench.keys < 2 => {
            return Err(CliError::Usage("a transfer needs two accounts: --keys 2".to_owned()));
        }
        (None, "transfer") => (
            Some(("transfer", TRANSFER)),
            vec![pair("from", "{key}"), pair("to", "{key2}"), pair("n", "{number}")],
            ExpectedSum::Exactly(bench.keys * BALANCE),
        ),
        (None, "counter") => {
            (Some(("counter", COUNTER)), vec![pair("counter", "{key}")], ExpectedSum::OnePerCall)
        }
        (None, other) => {
            let message = format!(
                "`{other}` is no built-in script (transfer, counter): name the bucket that has it with --bucket"
            );
            return Err(CliError::Usage(message));
        }
    };
    if args.is_empty() {
        args = defaults;
    }
    let parts = match bench.in_flight {
        1 => calls::template(&args),
        _ => calls::line_template(name, &args),
    };
    Ok((CallKind::Script(name.to_owned(), parts), source, sum))
}

/// Replaces a script's name by its path.
fn in_bucket(kind: CallKind, bucket: &str) -> CallKind {
    match kind {
        CallKind::Script(name, parts) => CallKind::Script(paths::script(bucket, &name), parts),
        plain @ CallKind::Plain(..) => plain,
    }
}
