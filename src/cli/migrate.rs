//! `kvdb migrate`: starts a migration on the leader and waits for it, or tries its script on each key.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use clap::Args;
use futures::stream::{self, StreamExt};
use kvdb_core::api::app::DryRunRequest;
use kvdb_core::api::{DryRun, KeyValue, paths, time};
use kvdb_core::clock::random_name;
use kvdb_core::kv::migration::{self, Migration, MigrationState, Start};

use super::index::builds::POLL;
use super::terminal::error::CliError;
use super::terminal::io::{note, print_lines, report, unless_stopped};
use super::terminal::key_encoding::bucket_name;
use super::terminal::progress::ProgressLine;
use super::terminal::table::print_rows;
use crate::cli::client::{Client, Entry, ListFormat, ListOptions, retry};

type Result<T> = std::result::Result<T, CliError>;

/// Dry runs that are in flight at once.
const DRY_RUNS_AT_A_TIME: usize = 4;
/// The number of keys whose writes a dry run prints, and of those whose failures it prints.
const SHOWN_MAX: u64 = 5;

pub(crate) const EXAMPLES: &str = "\
Examples:
  kvdb migrate shop migrations/add_priority --prefix issue: --dry-run --key S
  kvdb migrate shop migrations/add_priority --prefix issue: --key S
  kvdb migrate shop --key S        list the migrations and their progress

The script must be in the bucket. It runs as the owner, and finds each key in kvdb.var.key. \
The leader runs it, even if this command is interrupted. After a failure, the command without --again resumes at the failing key. \
Once the migration is done, the command changes nothing.";

#[derive(Debug, Args)]
pub(crate) struct Migrate {
    /// Name of the bucket.
    #[arg(value_parser = bucket_name)]
    bucket: String,
    /// Name of the script. Without it, the migrations are listed.
    script: Option<String>,
    /// Migrate the keys that begin with this.
    #[arg(long, requires = "script")]
    prefix: Option<String>,
    /// Try the script on each remaining key, and keep nothing.
    #[arg(long, requires = "prefix")]
    dry_run: bool,
    /// Start from the first key, even if this script has migrated keys before.
    #[arg(long, requires = "prefix")]
    again: bool,
    /// Stop the migration. It can be resumed.
    #[arg(long, requires = "script", conflicts_with = "prefix")]
    stop: bool,
}

impl Migrate {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        let bucket = &self.bucket;
        let (script, prefix) = match (&self.script, &self.prefix) {
            (None, _) => {
                let rows: Vec<_> = client.migrations(bucket).await?.into_iter().map(row).collect();
                return print_rows(&["script", "state", "migrated", "prefix", "error"], &rows);
            }
            (Some(script), None) if self.stop => {
                let Migration { state, migrated, .. } =
                    retry(async || client.migrate(bucket, script, None).await).await?;
                return report(&format!(
                    "migration `{script}` is {state}; keys migrated: {migrated}"
                ));
            }
            (Some(_), None) => {
                return Err(CliError::Usage(
                    "name the keys with --prefix; --prefix '' means all".to_owned(),
                ));
            }
            (Some(script), Some(prefix)) => (script, prefix.clone()),
        };
        let earlier = retry(async || client.migrations(bucket).await).await?;
        let earlier = earlier.into_iter().find(|own| own.script == *script && own.prefix == prefix);
        if let Some(own) = earlier
            .as_ref()
            .filter(|own| self.again && own.state != MigrationState::Done && own.migrated > 0)
        {
            note(&format!(
                "warning: --again also repeats the {} keys of an unfinished run",
                own.migrated
            ));
        }
        let earlier = earlier.filter(|_| !self.again);
        if let Some(Migration { migrated, sha256, .. }) =
            earlier.as_ref().filter(|own| own.state == MigrationState::Done)
        {
            // Not every credential that may migrate may also list scripts.
            let scripts = client.scripts(bucket).await.unwrap_or_default();
            if scripts.iter().any(|own| own.name == *script && own.sha256 != *sha256) {
                note(&format!(
                    "warning: `{script}` has changed since it ran, and its new code has not run"
                ));
            }
            return report(&format!(
                "migration `{script}` was done before, for {migrated} keys: --again repeats it"
            ));
        }
        check_script(client, bucket, script).await?;
        if self.dry_run {
            let start = earlier.and_then(|own| BASE64_URL_SAFE_NO_PAD.decode(own.cursor).ok());
            return dry_run(
                client,
                bucket,
                script,
                ListOptions { prefix: prefix.into(), start, ..ListOptions::default() },
            )
            .await;
        }
        let (once, start) = (
            client.with_idempotency_key(Some(random_name())),
            Start { prefix, again: self.again, restore: None },
        );
        let started = retry(async || once.migrate(bucket, script, Some(&start)).await).await?;
        follow(client, bucket, started).await
    }
}

/// Repeats the node's checks of a migration's script, which a dry run would never reach.
async fn check_script(client: &Client, bucket: &str, script: &str) -> Result<()> {
    let scripts = retry(async || client.scripts(bucket).await).await?;
    let found = scripts.iter().find(|own| own.name == script).ok_or_else(|| {
        CliError::Other(format!(
            "no such script: {script}. Push the app first, and write the path below scripts/ without the extension"
        ))
    })?;
    let app = retry(async || client.app(bucket).await).await?;
    let is_main = app.and_then(|app| app.config.main).is_some_and(|main| main == script);
    migration::check_role(script, is_main, found.readonly)
        .map_err(|error| CliError::Other(error.to_string()))
}

/// Waits for the end of a migration, and reports it.
async fn follow(client: &Client, bucket: &str, started: Migration) -> Result<()> {
    let script = started.script.clone();
    let ended = unless_stopped(wait(client, bucket, started)).await.inspect_err(|_| {
            note(&format!("the migration was not stopped: `kvdb migrate {bucket}` shows its state, and `kvdb migrate {bucket} {script} --stop` stops it"));
        })?;
    let Migration { state, migrated, error, prefix, .. } = ended;
    if state == MigrationState::Done && migrated == 0 {
        note(&format!("warning: no key begins with {prefix:?}"));
    }
    match state {
        MigrationState::Done => {
            report(&format!("migration `{script}` is done; keys migrated: {migrated}"))
        }
        _ => Err(CliError::Other(format!(
            "migration `{script}` has {state} after {migrated} keys{}\nRun this command without --again to resume there",
            error.map(|error| format!(", at {error}")).unwrap_or_default()
        ))),
    }
}

fn row(Migration { script, state, migrated, prefix, error, .. }: Migration) -> Vec<String> {
    vec![
        script,
        state.to_string(),
        migrated.to_string(),
        prefix,
        kvdb_core::api::logs::one_line(&error.unwrap_or_default()),
    ]
}

async fn wait(client: &Client, bucket: &str, mut migration: Migration) -> Result<Migration> {
    let progress = ProgressLine::new();
    while migration.state == MigrationState::Running {
        progress.show_count("migrating", migration.migrated, "keys");
        tokio::time::sleep(POLL).await;
        migration = retry(async || client.migration(bucket, &migration.script).await).await?;
    }
    Ok(migration)
}

/// A write of a dry run.
struct Write {
    entry: Entry,
    /// Describes the change of an existing key's expiry.
    expiry: Option<String>,
}

impl Write {
    fn decode(fields: KeyValue) -> serde_json::Result<Self> {
        let (is_changed, expires_at) = (fields.expiry_changed, fields.expires_at);
        let entry = Entry::decode(fields)?;
        let key = String::from_utf8_lossy(&entry.key).escape_debug().to_string();
        let expiry = is_changed.then(|| match expires_at {
            Some(at) => format!("`{key}` would expire at {}", time::show(at)),
            None => format!("`{key}` would no longer expire"),
        });
        Ok(Write { entry, expiry })
    }
}

/// The result of the script for one key: its writes, or its error.
type Trial = std::result::Result<Vec<Write>, String>;

async fn dry_run(client: &Client, bucket: &str, script: &str, keys: ListOptions) -> Result<()> {
    let source = String::from_utf8_lossy(&client.script_source(bucket, script).await?).into_owned();
    let request = DryRunRequest {
        source,
        name: Some(script.to_owned()),
        migration: true,
        ..DryRunRequest::default()
    };
    let mut options = ListOptions { limit: Some(1000), format: ListFormat::JsonLines, ..keys };
    let (progress, mut tried, mut changing, mut failing) = (ProgressLine::new(), 0, 0, 0);
    let (prefix, mut expiries) = (options.prefix.clone(), 0);
    loop {
        let (lines, cursor) = retry(async || client.list(bucket, &options).await).await?;
        let lines = lines.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
        let mut trials = stream::iter(lines)
            .map(|line| try_key(client, bucket, &request, &prefix, line))
            .buffered(DRY_RUNS_AT_A_TIME);
        while let Some((key, trial)) = trials.next().await.transpose()? {
            match &trial {
                Err(error) if failing < SHOWN_MAX => {
                    note(&format!("key `{key}` would fail: {error}"))
                }
                Ok(writes) if changing < SHOWN_MAX => writes.iter().try_for_each(print_write)?,
                _ => {}
            }
            for change in trial.iter().flatten().filter_map(|write| write.expiry.as_ref()) {
                if expiries < SHOWN_MAX {
                    note(change);
                }
                expiries += 1;
            }
            failing += u64::from(trial.is_err());
            changing += u64::from(trial.is_ok_and(|writes| !writes.is_empty()));
            tried += 1;
            progress.show_count("trying", tried, "keys");
        }
        if cursor.is_none() {
            break;
        }
        options.cursor = cursor;
    }
    drop(progress);
    if expiries > 0 {
        note(&format!("writes that would change a key's expiry: {expiries}"));
    }
    if tried == 0 {
        note(&format!(
            "warning: no key that is left to migrate begins with {:?}",
            String::from_utf8_lossy(&options.prefix)
        ));
    }
    let summary = format!(
        "of {tried} keys, {changing} would write and {failing} would fail; nothing was kept"
    );
    if failing == 0 { report(&summary) } else { Err(CliError::Other(summary)) }
}

fn print_write(Write { entry: Entry { key, value }, .. }: &Write) -> Result<()> {
    let line = match value {
        Some(value) => [b"would set ", &key[..], b" to ", value].concat(),
        None => [b"would delete ", &key[..]].concat(),
    };
    print_lines(&[&line[..], b"\n"].concat())
}

/// Applies the rule of [`Migration::check_writes`] to the writes for the key `current`, and returns its error.
async fn find_created_ahead(
    client: &Client,
    bucket: &str,
    prefix: &[u8],
    current: &[u8],
    writes: &[Write],
) -> Result<Option<String>> {
    for Write { entry, .. } in writes {
        let key: &[u8] = &entry.key;
        if entry.value.is_none() || !key.starts_with(prefix) || key <= current {
            continue;
        }
        // A list, because the caller may lack the permission to read.
        let options = ListOptions {
            prefix: key.into(),
            limit: Some(1),
            format: ListFormat::JsonLines,
            ..ListOptions::default()
        };
        let (line, _) = retry(async || client.list(bucket, &options).await).await?;
        if !Entry::parse(&line).is_ok_and(|first| first.key == entry.key) {
            return Ok(Some(migration::created_ahead(key).to_string()));
        }
    }
    Ok(None)
}

async fn try_key(
    client: &Client,
    bucket: &str,
    request: &DryRunRequest,
    prefix: &[u8],
    line: &[u8],
) -> Result<(String, Trial)> {
    let malformed =
        |error: serde_json::Error| CliError::Other(format!("the response cannot be read: {error}"));
    let key = Entry::parse(line).map_err(malformed)?.key;
    // In the query, a node would take `key` for a credential.
    let request = DryRunRequest {
        headers: [("content-type".to_owned(), "application/x-www-form-urlencoded".to_owned())]
            .into(),
        body_base64: base64::prelude::BASE64_STANDARD
            .encode(format!("key={}", paths::parameter(&key))),
        ..request.clone()
    };
    let report = retry(async || client.try_request(bucket, &request).await).await?;
    let ran: DryRun<'_> = serde_json::from_slice(&report).map_err(malformed)?;
    let status = (ran.status >= 400).then(|| {
        format!("the script ended with status {} {}", ran.status, ran.output.unwrap_or_default())
    });
    let mut trial: Trial = match ran.error.or(status).or(ran.refused_writes.into_iter().next()) {
        Some(error) => Err(error),
        None => Ok(ran
            .writes
            .into_iter()
            .map(Write::decode)
            .collect::<serde_json::Result<_>>()
            .map_err(malformed)?),
    };
    let writes = trial.as_deref().unwrap_or_default();
    let problem = find_created_ahead(client, bucket, prefix, &key, writes).await?;
    if let Some(problem) = problem {
        trial = Err(problem);
    }
    Ok((String::from_utf8_lossy(&key).escape_debug().to_string(), trial))
}
