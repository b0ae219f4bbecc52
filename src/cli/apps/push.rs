//! `kvdb push`.

use std::path::{Path, PathBuf};
use std::process::Command;

use annotate_snippets::Level;
use clap::Args;
use kvdb_engine::api::{ErrorReason, ScriptInfo};
use kvdb_engine::features::apps::api::{AppInfo, AppPush, MESSAGE_BYTES_MAX};
use kvdb_engine::features::apps::app_config::{AppConfig, Callable, RunAs};
use kvdb_engine::features::indexes::{IndexInfo, IndexState};
use kvdb_engine::values::limits::TRANSACTION_BYTES_MAX;

use super::changes::{Change, Kind, compare, config_text, describe, diff};
use super::check;
use super::folder::{CONFIG, Folder, Local, about, shown};
use super::upload::Upload;
use crate::cli::client::{Client, ClientError};
use crate::cli::jobs::note_standstill;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{StatusLine, confirm, note, print_lines};
use crate::cli::terminal::key_encoding::bucket_name;

type Result<T> = std::result::Result<T, CliError>;

/// Maximum characters that are kept of a commit's subject.
const SUBJECT_CHARS_MAX: usize = 200;

#[derive(Debug, Args)]
pub(crate) struct Push {
    /// Name of the bucket. It needs a secret key.
    #[arg(value_parser = bucket_name)]
    bucket: String,
    /// The folder of the app.
    #[arg(default_value = ".")]
    dir: PathBuf,
    /// Print the changes as a diff, and push nothing.
    #[arg(long)]
    diff: bool,
    /// Confirm a risky push: one that fails `kvdb check`, removes a script, an endpoint, an index, `main` or all files, changes a mode, or goes to
    /// an open bucket.
    #[arg(long)]
    yes: bool,
    /// Push new files ahead of the rest, if the changes exceed 8 MiB.
    #[arg(long)]
    files_first: bool,
    /// Describe the push. Default: the Git commit of the folder.
    #[arg(long, value_name = "TEXT")]
    message: Option<String>,
}

impl Push {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        let folder = Folder::of_app(&self.dir)?;
        folder.skipped.iter().for_each(|remark| note(remark));
        check::fail_on(&check::errors(&folder)?)?;
        check::warn_of_mistakes(&folder);
        check::fail_on(&check::lint_schedules(&folder))?;
        let stored = client.app(&self.bucket).await.map_err(|error| match error {
            // More roles may read an app than push one.
            ClientError::Refused { reason: Some(ErrorReason::RoleMissing), .. } => {
                CliError::Other("a push needs the secret key, or a token with `deploy`".to_owned())
            }
            other => other.into(),
        })?;
        let version = stored.as_ref().map(|app| app.version);
        let stored = stored.unwrap_or_default();
        let changes = compare(&folder, &stored);
        let url = match folder.config.main.is_none() && folder.files.is_empty() {
            true => client.scripts_url(&self.bucket),
            false => client.app_url(&self.bucket),
        };
        if version.is_some() && changes.is_empty() && folder.config == stored.config {
            note(&format!("no changes: version {} is at {url}", stored.version));
            return Ok(());
        }
        if self.diff {
            return self.print_diff(client, &folder, &stored, &changes).await;
        }
        self.check_size(&changes)?;
        if self.message.as_ref().is_some_and(|message| message.len() > MESSAGE_BYTES_MAX) {
            return Err(CliError::Usage(format!(
                "--message is limited to {MESSAGE_BYTES_MAX} bytes"
            )));
        }
        match print_lines(summary(&changes, &folder.config, &stored).as_bytes()) {
            // Behind `| head`, the push is still to be done.
            Err(CliError::Closed) => {}
            printed => printed?,
        }
        self.confirm_risks(client, &folder, &stored).await?;
        if folder.config.main.is_none()
            && folder.config.callable.is_empty()
            && folder.config.jobs.is_empty()
            && folder.config.triggers.is_empty()
            && !folder.scripts.is_empty()
        {
            note("no script handles requests: set `main` in app.toml");
        }
        let mut upload = Upload::new(client, &self.bucket, version, AppPush::from(&stored));
        let progress = StatusLine::alone();
        for (change, local) in
            changes.iter().filter_map(|change| Some((change, self.goes_ahead(change)?)))
        {
            progress.show(&format!("uploading {}", shown(&local.path)));
            upload.add(change.name, &local.content, None).await?;
        }
        let sent = changes.iter().filter(|change| self.goes_ahead(change).is_none());
        let message = self.message.clone().or_else(|| commit(&self.dir)).unwrap_or_default();
        let version =
            upload.finish(&AppPush { message, ..describe(&folder, &stored, sent) }, None).await?;
        drop(progress);
        note_standstill(client, &self.bucket).await;
        print_lines(format!("version {version} is at {url}\n").as_bytes())
    }

    /// Returns a file that no page of the stored app can link to yet.
    fn goes_ahead<'c>(&self, change: &Change<'c>) -> Option<&'c Local> {
        change
            .local
            .filter(|_| self.files_first && change.kind == Kind::File && change.stored.is_none())
    }

    fn check_size(&self, changes: &[Change<'_>]) -> Result<()> {
        let sent = changes.iter().filter(|change| self.goes_ahead(change).is_none());
        let weight = |kind| if kind == Kind::Script { 2 } else { 1 };
        let sizes: Vec<_> = sent
            .filter_map(|change| {
                change.local.map(|local| (local.content.len() * weight(change.kind), &local.path))
            })
            .collect();
        let total: usize = sizes.iter().map(|(bytes, _)| bytes).sum();
        let Some((_, largest)) = sizes.iter().max().filter(|_| total > TRANSACTION_BYTES_MAX)
        else {
            return Ok(());
        };
        let is_new_file =
            |change: &&Change<'_>| change.kind == Kind::File && change.stored.is_none();
        let new: usize = changes
            .iter()
            .filter(is_new_file)
            .flat_map(|change| change.local)
            .map(|local| local.content.len())
            .sum();
        let would_fit = !self.files_first && total - new <= TRANSACTION_BYTES_MAX;
        let remedy = if would_fit { "add --files-first" } else { "change fewer at once" };
        let (total, max) = (total.div_ceil(1 << 20), TRANSACTION_BYTES_MAX >> 20);
        Err(about(
            largest,
            format!(
                "this is the largest of {total} MiB of changes, and a push is limited to {max} MiB: {remedy}"
            ),
        ))
    }

    async fn print_diff(
        &self,
        client: &Client,
        folder: &Folder,
        stored: &AppInfo,
        changes: &[Change<'_>],
    ) -> Result<()> {
        if folder.config != stored.config {
            let (old, new) = (config_text(&stored.config)?, config_text(&folder.config)?);
            print_lines(diff(Path::new(CONFIG), old.as_bytes(), new.as_bytes()).as_bytes())?;
        }
        for change in changes {
            let (old, new) = (
                change.download(client, &self.bucket).await?,
                change.local.map(|local| &local.content[..]),
            );
            print_lines(diff(&change.path(), &old, new.unwrap_or_default()).as_bytes())?;
        }
        note("nothing was pushed: run it without --diff");
        Ok(())
    }

    /// The ready indexes that were created outside of the app. Scripts may use them too.
    async fn other_indexes(&self, client: &Client, folder: &Folder) -> Result<Vec<IndexInfo>> {
        // An app without indexes needs no request.
        if folder.config.indexes.is_empty() && check::lint_indexes(folder, Vec::new()).is_empty() {
            return Ok(Vec::new());
        }
        let mut indexes = client.indexes(&self.bucket).await?;
        indexes.retain(|index| !index.in_app && index.state == IndexState::Ready);
        Ok(indexes)
    }

    /// Asks before a push that may break callers, or expose the app's data.
    async fn confirm_risks(
        &self,
        client: &Client,
        folder: &Folder,
        stored: &AppInfo,
    ) -> Result<()> {
        let mut risks = Vec::new();
        let bucket = client.bucket(&self.bucket).await?;
        if bucket.strict && !folder.config.strict && !stored.config.strict {
            note(
                "warning: the bucket is strict, but `kvdb dev` and `kvdb test` are not: add `strict = true` to app.toml",
            );
        }

        // Without a secret key, the node rejects the push and says why.
        if bucket.has_secret_key && !(bucket.has_read_key && bucket.has_write_key) {
            risks.push(format!(
                "anyone can use the keys of `{0}` through the data API, such as to read or forge sessions: run \
                 `kvdb bucket change {0} --open-reads=false --open-writes=false`",
                self.bucket
            ));
        }
        if stored.config.main.is_some() && folder.config.main.is_none() {
            risks.push("app.toml no longer sets `main`".to_owned());
        }
        if !stored.files.is_empty()
            && !stored.files.keys().any(|path| folder.files.contains_key(path))
        {
            risks.push(
                "every file of the deployed app is removed: is this the right folder?".to_owned(),
            );
        }
        let removed = stored
            .config
            .endpoints
            .keys()
            .filter(|name| !folder.config.endpoints.contains_key(*name));
        risks
            .extend(removed.map(|name| {
                format!("endpoint `{name}` is removed, so its pending jobs will fail")
            }));
        risks.extend(trigger_risks(folder, stored));
        let scripts = client.scripts(&self.bucket).await?;
        let single = scripts
            .iter()
            .map(|script| &script.name)
            .filter(|name| !stored.scripts.contains_key(*name));
        let problems =
            check::lint(&folder.scripts, &single.chain(folder.scripts.keys()).cloned().collect())?;
        let others = self.other_indexes(client, folder).await?;
        risks.extend(index_risks(folder, stored, &others));
        let unknown =
            check::lint_indexes(folder, others.into_iter().map(|index| index.name).collect());
        let problems = [check::lint_config(folder), problems, unknown].concat();
        problems.iter().for_each(|problem| problem.print(Level::WARNING));
        if !problems.is_empty() {
            risks.push("these lines will fail when they run".to_owned());
        }
        risks.extend(script_risks(folder, stored, &scripts));
        risks.iter().for_each(|risk| note(&format!("warning: {risk}")));
        if risks.is_empty() || self.yes { Ok(()) } else { confirm("Push anyway?") }
    }
}

fn trigger_risks(folder: &Folder, stored: &AppInfo) -> Vec<String> {
    let mut risks = Vec::new();
    for (name, old) in &stored.config.triggers {
        match folder.config.triggers.get(name) {
            None => {
                risks.push(format!("trigger `{name}` is removed, so it sees no further changes"))
            }
            Some(new) if old.prefix.starts_with(&new.prefix) && new.on.is_superset(&old.on) => {}
            // This is no risk to confirm, because a new question would stop scripted pushes.
            Some(_) => note(&format!(
                "warning: trigger `{name}` no longer sees all the changes that it saw before: check its `prefix` and `on`"
            )),
        }
    }
    risks
}

fn script_risks(folder: &Folder, stored: &AppInfo, scripts: &[ScriptInfo]) -> Vec<String> {
    let mut risks = Vec::new();
    for script in scripts {
        let (name, run_as) =
            (&script.name, if script.run_as == "owner" { RunAs::Owner } else { RunAs::Caller });
        let old = match stored.scripts.contains_key(name) {
            true => stored.config.callable.get(name).cloned(),
            false => Some(Callable { run_as, readonly: script.readonly, tokens: None }),
        };
        let new = folder.config.callable.get(name).cloned();
        match folder.scripts.contains_key(name) {
            true if old != new => {
                risks.push(format!("script `{name}` was {}, and becomes {}", mode(old), mode(new)))
            }
            false if stored.scripts.contains_key(name) => {
                risks.push(format!("script `{name}` is removed"))
            }
            _ => {}
        }
    }
    risks
}

fn index_risks(folder: &Folder, stored: &AppInfo, others: &[IndexInfo]) -> Vec<String> {
    let declared = &folder.config.indexes;
    let dropped = stored.config.indexes.keys().filter(|name| !declared.contains_key(*name));
    let replaced = others.iter().filter(|other| {
        declared.get(&other.name).is_some_and(|definition| !definition.is_like(&other.definition))
    });
    let replaced = replaced.map(|IndexInfo { name, definition, .. }| {
        format!("index `{name}` ({definition}) was created outside of the app, and is replaced")
    });
    dropped.map(|name| format!("index `{name}` is dropped")).chain(replaced).collect()
}

fn mode(callable: Option<Callable>) -> String {
    let Some(Callable { run_as, readonly, tokens }) = callable else { return "private".to_owned() };
    let who = if run_as == RunAs::Owner { "owner" } else { "caller" };
    let how = tokens.map_or(format!("as the {who}"), |names| {
        format!("by the tokens {:?}", Vec::from_iter(names))
    });
    format!("callable {how}{}", if readonly { ", read-only" } else { "" })
}

fn summary(changes: &[Change<'_>], config: &AppConfig, stored: &AppInfo) -> String {
    let line = |change: &Change<'_>| {
        let verb = match (change.stored, change.local) {
            (None, _) => "add   ",
            (_, None) => "remove",
            _ => "change",
        };
        format!("{verb}  {}\n", shown(&change.path()))
    };
    let verb = if stored.version == 0 { "add   " } else { "change" };
    (*config != stored.config)
        .then(|| format!("{verb}  {CONFIG}\n"))
        .into_iter()
        .chain(changes.iter().map(line))
        .collect()
}

/// The commit that a folder is at, if it is in a Git repository.
fn commit(dir: &Path) -> Option<String> {
    let git = |args: &[&str]| {
        let output = Command::new("git").args(args).current_dir(dir).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let subject: String =
        git(&["log", "-1", "--format=%h %s"])?.chars().take(SUBJECT_CHARS_MAX).collect();
    let is_clean = git(&["status", "--porcelain", "."])?.is_empty();
    Some(if is_clean { subject } else { subject + " (with uncommitted changes)" })
}
