//! `kvdb migrate`: starts a migration on the leader and waits for it, or tries its script on each key.

use clap::Args;
use kvdb_engine::api::time;
use kvdb_engine::clock::random_name;
use kvdb_engine::features::indexes::api::{EXAMPLES_MAX, TriedCounts, TriedKey, TryMigration};
use kvdb_engine::features::indexes::migration::{Migration, MigrationState, Start, requested};
use kvdb_rows::kv::ScriptName;

use crate::cli::client::{Client, Entry, retry};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print_lines, report, unless_stopped};
use crate::cli::terminal::key_encoding::bucket_name;
use crate::cli::terminal::progress::{POLL, ProgressLine};
use crate::cli::terminal::table::print_rows;

type Result<T> = std::result::Result<T, CliError>;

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
        let earlier = earlier.into_iter().find(|migration| migration.script == *script);
        let start = Start { prefix: prefix.clone(), again: self.again, restore: None };
        if self.dry_run
            && let Err(error) =
                requested(&ScriptName::parse(script)?, Some(&start), earlier.clone())
        {
            note(&format!("warning: without --dry-run, this command would fail: {error}"));
        }
        let earlier = earlier.filter(|migration| migration.prefix == prefix);
        if let Some(migration) = earlier.as_ref().filter(|migration| {
            self.again && migration.state != MigrationState::Done && migration.migrated > 0
        }) {
            note(&format!(
                "warning: --again also repeats the {} keys of an unfinished run",
                migration.migrated
            ));
        }
        let earlier = earlier.filter(|_| !self.again);
        if let Some(Migration { migrated, sha256, .. }) =
            earlier.as_ref().filter(|migration| migration.state == MigrationState::Done)
        {
            // Not every credential that may migrate may also list scripts.
            let scripts = client.scripts(bucket).await.unwrap_or_default();
            if scripts.iter().any(|stored| stored.name == *script && stored.sha256 != *sha256) {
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
            let cursor = earlier.map(|migration| migration.cursor).unwrap_or_default();
            return dry_run(client, bucket, script, TryMigration { prefix, cursor }).await;
        }
        let once = client.with_idempotency_key(Some(random_name()));
        let started = retry(async || once.migrate(bucket, script, Some(&start)).await).await?;
        follow(client, bucket, started).await
    }
}

/// Explains the usual reason for a missing script.
async fn check_script(client: &Client, bucket: &str, script: &str) -> Result<()> {
    let scripts = retry(async || client.scripts(bucket).await).await?;
    scripts.iter().find(|stored| stored.name == script).map(drop).ok_or_else(|| {
        CliError::Other(format!(
            "no such script: {script}. Upload it with `kvdb script put`, or push the app and write the path below scripts/ without the extension"
        ))
    })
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
        kvdb_engine::api::logs::one_line(&error.unwrap_or_default()),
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

async fn dry_run(
    client: &Client,
    bucket: &str,
    script: &str,
    mut request: TryMigration,
) -> Result<()> {
    let (progress, mut counts, mut shown) =
        (ProgressLine::new(), TriedCounts::default(), TriedCounts::default());
    loop {
        let page = retry(async || client.try_migration(bucket, script, &request).await).await?;
        page.examples.into_iter().try_for_each(|example| show(example, &mut shown))?;
        counts += page.counts;
        progress.show_count("trying", counts.tried, "keys");
        let Some(cursor) = page.cursor else { break };
        request.cursor = cursor;
    }
    drop(progress);
    let TriedCounts { tried, writing, failing, expiry_changes } = counts;
    if expiry_changes > 0 {
        note(&format!("writes that would change a key's expiry: {expiry_changes}"));
    }
    if tried == 0 {
        note(&format!("warning: no key that is left to migrate begins with {:?}", request.prefix));
    }
    let summary = format!(
        "of {tried} keys, {writing} would write and {failing} would fail; nothing was kept"
    );
    if failing == 0 { report(&summary) } else { Err(CliError::Other(summary)) }
}

/// Prints the first failures, writes and changes of an expiry. Each page brings its own examples.
fn show(TriedKey { key, error, writes }: TriedKey, shown: &mut TriedCounts) -> Result<()> {
    let is_early = |count: &mut u64| {
        *count += 1;
        *count <= EXAMPLES_MAX
    };
    if let Some(error) = error.filter(|_| is_early(&mut shown.failing)) {
        note(&format!("key `{}` would fail: {error}", key.escape_debug()));
    }
    let prints_writes = !writes.is_empty() && is_early(&mut shown.writing);
    for write in writes {
        let expiry = write.expiry_changed.then_some(write.expires_at);
        let Entry { key, value } = Entry::decode(write)
            .map_err(|error| CliError::Other(format!("the response cannot be read: {error}")))?;
        if prints_writes {
            print_lines(&match value {
                Some(value) => [b"would set ", &key[..], b" to ", &value, b"\n"].concat(),
                None => [b"would delete ", &key[..], b"\n"].concat(),
            })?;
        }
        if let Some(expiry) = expiry.filter(|_| is_early(&mut shown.expiry_changes)) {
            let key = String::from_utf8_lossy(&key);
            note(&match expiry {
                Some(at) => format!("`{}` would expire at {}", key.escape_debug(), time::show(at)),
                None => format!("`{}` would no longer expire", key.escape_debug()),
            });
        }
    }
    Ok(())
}
