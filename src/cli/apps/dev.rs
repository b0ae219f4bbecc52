//! `kvdb dev`: runs a folder on a node of its own, and pushes it on each save.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use annotate_snippets::Level;
use clap::Args;
use kvdb_engine::api::logs::LogKind;
use kvdb_engine::api::{NewBucket, PolicyChange};
use kvdb_engine::clock::random_name;
use kvdb_engine::operations::hosts::HostName;
use kvdb_engine::secrets::SecretName;
use kvdb_node::config::Options;
use kvdb_node::member::Environment;
use tokio::runtime::Handle;

use super::embedded::{Embedded, Runtimes, private_bucket};
use super::folder::{Folder, about, shown, text};
use super::problem::Problem;
use super::watcher::{ENV, Watcher};
use super::{check, upload};
use crate::cli::client::{Client, ClientError, LogQuery};
use crate::cli::console::Console;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, report};
use crate::cli::terminal::shell::quoted;
use crate::cli::terminal::signals::Stop;

type Result<T> = std::result::Result<T, CliError>;

const BUCKET: &str = "app";
const HOST: &str = "app.localhost";
/// Within the app's folder.
const STATE: &str = ".kvdb/dev";
const LOG_POLL: Duration = Duration::from_millis(100);
/// Maximum paths that are named after a push.
const PATHS_SHOWN_MAX: usize = 3;

pub(super) const EXAMPLES: &str = "\
Examples:
  kvdb dev
  kvdb dev ./shop --listen 127.0.0.1:8000 --reset

The data stays in .kvdb/dev between runs. The lines NAME=VALUE of .env are the app's secrets. \
After a save with an error, the last good version keeps running.";

#[derive(Debug, Args)]
pub(crate) struct Dev {
    /// The folder of the app.
    #[arg(default_value = ".")]
    dir: PathBuf,
    /// The address to serve on; port 0 chooses a free one.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7400")]
    listen: String,
    /// Also serve the app at this host name, such as a tunnel's. May be repeated.
    #[arg(long, value_name = "NAME")]
    host: Vec<String>,
    /// Delete the data of earlier runs first.
    #[arg(long)]
    reset: bool,
    /// Addresses to which jobs may send, as for `kvdb start`: `127.0.0.1`, `public`, or networks. Default: none.
    #[arg(long, value_name = "CIDR,CIDR,…")]
    outbound_allow: Option<String>,
}

/// The app on the node.
struct Session<'s> {
    dir: &'s Path,
    client: Client,
    /// The sources that the node runs.
    pushed: Folder,
    pub secrets: Option<BTreeMap<String, String>>,
    /// The errors of the last save.
    problems: Vec<Problem>,
    logs: LogQuery,
    /// True until the warning that nothing is sent.
    lacks_outbound: bool,
}

impl Dev {
    pub(super) fn run(self) -> Result<()> {
        // A broken app may start, but the wrong folder must not get a data directory.
        if !self.dir.is_dir() || matches!(Folder::read(&self.dir), Ok(None)) {
            Folder::of_app(&self.dir)?;
        }
        let state = self.dir.join(STATE);
        let (_lock, key) = self.open_state(&state).map_err(|error| about(&state, error))?;
        Runtimes::new()?.run(async |raft| self.serve(&state, &key, raft).await)
    }

    /// Locks the state, and returns the bucket's secret key. It is random, because any web page can call a local port.
    fn open_state(&self, state: &Path) -> std::io::Result<(File, String)> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(state)?;
        let lock = File::create(state.join("lock"))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                std::io::Error::other("another `kvdb dev` is running in this folder")
            }
            TryLockError::Error(error) => error,
        })?;
        fs::write(state.join(".gitignore"), "*\n")?;
        if self.reset && state.join("data").exists() {
            fs::remove_dir_all(state.join("data"))?;
        }
        let key = fs::read_to_string(state.join("key"))
            .ok()
            .filter(|key| !key.is_empty())
            .unwrap_or_else(random_name);
        fs::write(state.join("key"), &key)?;
        Ok((lock, key))
    }

    /// Creates the bucket, unless an earlier run has, and binds exactly this run's hosts to it.
    async fn prepare_bucket(&self, client: &Client, key: &str) -> Result<()> {
        let bucket = private_bucket(BUCKET, key);
        match client.create_bucket(&bucket).await {
            // The admin key can replace the secret key, if its file was lost.
            Err(ClientError::Refused { status: 409, .. }) => {
                let policy = NewBucket { secret_key: bucket.secret_key, ..Default::default() };
                client
                    .change_bucket(BUCKET, &PolicyChange { policy, ..Default::default() })
                    .await?;
            }
            created => drop(created?),
        }
        for earlier in client.hosts().await?.iter().filter(|bound| bound.host != HOST) {
            client.bind_host(&earlier.host, None).await?;
        }
        for host in self.host.iter().map(String::as_str).chain([HOST]) {
            client.bind_host(host, Some(BUCKET)).await?;
        }
        Ok(())
    }

    async fn serve(&self, state: &Path, key: &str, raft: &Handle) -> Result<()> {
        let (mut stop, mut watcher) = (Stop::listen()?, Watcher::start(&self.dir)?);
        let outbound_allow = self
            .outbound_allow
            .as_deref()
            .map(str::parse)
            .transpose()
            .map_err(|error| CliError::Usage(format!("--outbound-allow: {error}")))?;
        let options =
            Options { listen: Some(self.listen.clone()), outbound_allow, ..Options::default() };
        let environment =
            Environment { default_host: HostName::of_header(HOST), ..Environment::default() };
        let node = Embedded::start(&state.join("data"), options, environment, raft).await?;
        let client = node.client.with_key(key);
        self.prepare_bucket(&client, key).await?;
        let logs = LogQuery::default();
        let mut session = Session {
            dir: &self.dir,
            client,
            pushed: Folder::default(),
            secrets: None,
            problems: Vec::new(),
            logs,
            lacks_outbound: self.outbound_allow.is_none(),
        };
        session.update().await?;
        session.pushed.skipped.iter().for_each(|remark| note(remark));
        let console = Console::bind(
            (Ipv4Addr::LOCALHOST, 0).into(),
            session.client.clone(),
            Some(BUCKET.to_owned()),
        )
        .await;
        let console = console.map_err(|error| CliError::Other(format!("the console: {error}")))?;
        print_addresses(&node.address, &console, state)?;
        tokio::spawn(console.serve());
        loop {
            session.print_logs().await?;
            tokio::select! {
                () = stop.received() => return node.stop().await,
                reason = node.node.failed() => return Err(CliError::Other(reason)),
                () = watcher.changed() => {
                    watcher.settle().await?;
                    // Their lines refer to the sources before this save.
                    session.print_logs().await?;
                    session.update().await?;
                }
                () = tokio::time::sleep(LOG_POLL) => {}
            }
        }
    }
}

fn print_addresses(address: &str, console: &Console, state: &Path) -> Result<()> {
    let port = address.rsplit(':').next().unwrap_or_default();
    let key_file = quoted(&shown(&std::path::absolute(state.join("key")).unwrap_or_default()));
    report(&format!(
        "
  App      http://{HOST}:{port}/
  Console  {}
  Data     export KVDB_URL={address} KVDB_KEY=$(cat {key_file}); kvdb list {BUCKET}

watching for changes; Ctrl-C stops",
        console.url()
    ))
}

impl Session<'_> {
    /// Pushes the folder, or shows why not.
    async fn update(&mut self) -> Result<()> {
        let begun = Instant::now();
        let (paths, problems) = match self.push().await {
            Ok(result) => result,
            Err(failure) => (Vec::new(), vec![Problem::of_lines(&failure.to_string())]),
        };
        if !paths.is_empty() {
            let more = paths.len().saturating_sub(PATHS_SHOWN_MAX);
            let more = if more > 0 { format!(" and {more} more") } else { String::new() };
            let named: Vec<_> = paths.into_iter().take(PATHS_SHOWN_MAX).collect();
            report(&format!(
                "pushed {}{more} in {} ms",
                named.join(", "),
                begun.elapsed().as_millis()
            ))?;
        } else if problems.is_empty() && !self.problems.is_empty() {
            report("no errors: the running version is up to date")?;
        }
        if !problems.is_empty() && problems != self.problems {
            problems.iter().for_each(|problem| problem.print(Level::ERROR));
            let is_running = self.client.app(BUCKET).await.is_ok_and(|app| app.is_some());
            note(if is_running {
                "not pushed: the last good version keeps running"
            } else {
                "not pushed: fix the error and save"
            });
        }
        if !self.pushed.config.endpoints.is_empty() && std::mem::take(&mut self.lacks_outbound) {
            note(
                "warning: the app has endpoints, but nothing is sent without --outbound-allow, such as `public` or `127.0.0.1`",
            );
        }
        self.problems = problems;
        Ok(())
    }

    /// Returns the paths that changed, or the mistakes that prevented it.
    async fn push(&mut self) -> Result<(Vec<String>, Vec<Problem>)> {
        let (folder, secrets) = (Folder::of_app(self.dir)?, read_secrets(self.dir)?);
        let problems = check::all_problems(&folder)?;
        if !problems.is_empty() {
            return Ok((Vec::new(), problems));
        }
        check::warn_of_mistakes(&folder);
        let mut paths = Vec::new();
        if self.secrets.as_ref() != Some(&secrets) {
            for name in self
                .client
                .secrets(BUCKET)
                .await?
                .iter()
                .filter(|name| !secrets.contains_key(*name))
            {
                self.client.set_secret(BUCKET, name, None).await?;
            }
            for (name, value) in &secrets {
                self.client.set_secret(BUCKET, name, Some(value.clone().into())).await?;
            }
            paths.extend((self.secrets.is_some() || !secrets.is_empty()).then(|| ENV.to_owned()));
            self.secrets = Some(secrets);
        }
        paths.extend(upload::synchronize(&self.client, BUCKET, &folder).await?);
        self.pushed = folder;
        Ok((paths, problems))
    }

    async fn print_logs(&mut self) -> Result<()> {
        for entry in self.client.logs(BUCKET, &mut self.logs).await?.0 {
            match entry.kind {
                LogKind::Log => report(&format!("{}: {}", entry.script, entry.message))?,
                LogKind::Slow => note(&format!("slow call: {} {}", entry.script, entry.message)),
                LogKind::Gap => note(&entry.message),
                LogKind::Error => Problem::of_script(&entry.message, &entry.traceback, |name| {
                    self.pushed.scripts.get(name)
                })
                .with_note(&if entry.job.is_empty() {
                    format!("request {}", entry.request)
                } else {
                    format!("job {}", entry.job)
                })
                .print(Level::ERROR),
            }
        }
        Ok(())
    }
}

/// Reads `.env`. A name without a value counts as unset. Errors quote no value.
fn read_secrets(dir: &Path) -> Result<BTreeMap<String, String>> {
    let path = Path::new(ENV);
    let content = match fs::read(dir.join(path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        read => read.map_err(|error| about(path, error))?,
    };
    let mut secrets = BTreeMap::new();
    let whole = text(path, &content)?.replace("\r\n", "\n");
    let mut rest = whole.trim_start();
    while !rest.is_empty() {
        if rest.starts_with('#') {
            rest = rest.split_once('\n').unwrap_or_default().1.trim_start();
            continue;
        }
        let number = whole.strip_suffix(rest).unwrap_or_default().matches('\n').count() + 1;
        let wrong = |why: &str| about(path, format!("line {number}: {why}"));
        let (name, value, after) = parse_entry(rest).ok_or_else(|| {
            wrong("write NAME=VALUE, with quotes around a value that has spaces or several lines")
        })?;
        rest = after.trim_start();
        SecretName::parse(name).map_err(|error| wrong(&error.to_string()))?;
        if secrets.insert(name.to_owned(), value.to_owned()).is_some() {
            return Err(wrong(&format!("{name} is set twice")));
        }
    }
    secrets.retain(|_, value| !value.is_empty());
    Ok(secrets)
}

/// Returns the first name and value of a text, and the lines after them. Nothing is expanded or unescaped, unlike in dotenv
/// libraries: that would change a secret with `$` in it.
fn parse_entry(text: &str) -> Option<(&str, &str, &str)> {
    let (name, spaced) = text.strip_prefix("export ").unwrap_or(text).split_once('=')?;
    let value = spaced.trim_start_matches([' ', '\t']);
    let (value, rest) = match value.chars().next() {
        Some(quote @ ('"' | '\'')) => value.get(1..)?.split_once(quote)?,
        Some('#') if value.len() < spaced.len() => ("", value),
        _ => value.split_at(value.find(char::is_whitespace).unwrap_or(value.len())),
    };
    let (end, after) = rest.split_once('\n').unwrap_or((rest, ""));
    let is_valid =
        matches!(end.trim_start().chars().next(), None | Some('#')) && !name.contains('\n');
    is_valid.then_some((name.trim(), value, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_taken_literally() {
        for (line, value) in [
            ("A=$2b$10$x", Some("$2b$10$x")),
            (r#"A={"a":"b\n"}"#, Some(r#"{"a":"b\n"}"#)),
            ("export A = \"pa$s #1\" # mine", Some("pa$s #1")),
            ("A=a#b # mine", Some("a#b")),
            ("A='open", None),
            ("A= #todo", Some("")),
            ("A= # set me", Some("")),
            ("A=#fff", Some("#fff")),
            ("A=\n", Some("")),
            ("A=\"BEGIN\n # x\nEND\" # a key\n", Some("BEGIN\n # x\nEND")),
            ("A='open\nB='b'", None),
            ("A=two words", None),
        ] {
            assert_eq!(parse_entry(line), value.map(|value| ("A", value, "")), "{line}");
        }
    }
}
