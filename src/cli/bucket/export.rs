//! The lines of an export: reads them from a bucket, and writes them into one.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::{SystemTime, UNIX_EPOCH};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kvdb_backup::{Digest, EXPORT_FORMAT, Line, PolicyLine, default_rules};
use kvdb_engine::api::EXPORTED_SOURCE;
use kvdb_engine::api::time::moment;
use kvdb_engine::features::indexes::Rules;
use kvdb_engine::features::indexes::migration::{MigrationState, Start};
use kvdb_engine::values::json;
use kvdb_engine::values::limits::TTL_SECONDS_MAX;
use kvdb_rows::text::without_bom;
use tokio::sync::mpsc;

use super::imported_app::ImportedApp;
use super::room::RoomCheck;
use crate::cli::client::{Client, ScriptMode, retry};
use crate::cli::indexes::builds;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{StatusLine, note, print};

type Result<T> = std::result::Result<T, CliError>;

/// Lines of an export, as they are read.
pub(crate) struct Lines {
    channel: mpsc::Receiver<Result<Bytes>>,
    /// In reverse order.
    taken: Vec<Result<Bytes>>,
}

impl Lines {
    pub(crate) fn new(channel: mpsc::Receiver<Result<Bytes>>) -> Self {
        Lines { channel, taken: Vec::new() }
    }

    /// Empties the channel at once: taking each line from a full one would wake its sender each time.
    pub(super) async fn recv(&mut self) -> Option<Result<Bytes>> {
        if self.taken.is_empty() {
            self.channel.recv_many(&mut self.taken, GROUP_KEYS).await;
            self.taken.reverse();
        }
        self.taken.pop()
    }
}

/// Keys that are written together, and their bytes.
const GROUP_KEYS: usize = 1000;
const GROUP_BYTES: usize = 1 << 20;

/// Writes a bucket to standard output. Fails unless the response is a complete export.
pub(crate) async fn export(client: &Client, bucket: &str, is_quarantined: bool) -> Result<()> {
    let (mut response, progress, mut bytes) =
        (client.export(bucket, is_quarantined).await?, StatusLine::new(), 0);
    if is_quarantined
        && client.status().await.is_ok_and(|status| status.applied_index < status.last_log_index)
    {
        note(
            "warning: this node has not applied the end of its log, so the export may lack the last writes",
        );
    }
    let no_export = || CliError::Other("the response is no export: check --url".to_owned());
    let (mut pending, mut digest, mut is_complete) = (Vec::new(), Digest::default(), false);
    while let Some(piece) = response.next().await? {
        let end = memchr::memrchr(b'\n', &piece).map_or(0, |last| pending.len() + last + 1);
        pending.extend_from_slice(&piece);
        let lines: Vec<u8> = pending.drain(..end).collect();
        let mut rest = lines.as_slice();
        while let Some(line) = memchr::memchr(b'\n', rest).and_then(|end| rest.split_off(..=end)) {
            if bytes == 0 {
                read_head(line).map_err(|_| no_export())?;
            }
            is_complete = line.starts_with(b"{\"end\"")
                && serde_json::from_slice(line)
                    .is_ok_and(|line: Line| line.end == Some(digest.end()));
            digest.add(line);
            bytes += line.len();
        }
        progress.show(&format!("{} MiB", bytes >> 20));
        print(&lines)?;
    }
    match bytes {
        0 => Err(no_export()),
        _ if is_complete && pending.is_empty() => Ok(()),
        _ => Err(CliError::Other(
            "the export is incomplete or does not match its digest: run it again".to_owned(),
        )),
    }
}

/// The transaction that sets the next keys.
#[derive(Default)]
struct Group {
    /// The body without its end.
    body: String,
    keys: usize,
}

impl Group {
    /// Adds the key of a line. Base64 is faster to write and to parse than a string with escapes.
    fn add(&mut self, line: &Line, latest: u64) {
        self.body.push_str(if self.keys == 0 { r#"{"txn":[{"# } else { ",{" });
        self.keys += 1;
        for (name, text) in [("set_base64", &line.key), ("value_base64", &line.value)] {
            if let Some(text) = text {
                self.body.extend(["\"", name, "\":\""]);
                BASE64_STANDARD.encode_string(text, &mut self.body);
                self.body.push_str("\",");
            }
        }
        for (name, text) in [
            ("set_base64", &line.key_base64),
            ("value_base64", &line.value_base64),
            ("type", &line.content_type),
        ] {
            if let Some(text) = text {
                _ = write!(self.body, "\"{name}\":{},", serde_json::Value::from(text.as_str()));
            }
        }
        // An export may have later times than a node accepts. 0 means never.
        _ = write!(
            self.body,
            "\"expires_at\":{}}}",
            line.expires_at.unwrap_or_default().min(latest)
        );
    }

    fn is_full(&self) -> bool {
        self.keys >= GROUP_KEYS || self.body.len() >= GROUP_BYTES
    }

    /// It may be applied twice: nobody else uses the bucket yet.
    async fn send(&mut self, client: &Client, bucket: &str) -> Result<()> {
        if self.keys == 0 {
            return Ok(());
        }
        let operations = Bytes::from([&self.body, "]}"].concat());
        retry(async || client.bulk_transaction(bucket, operations.clone()).await).await?;
        self.body.clear();
        self.keys = 0;
        Ok(())
    }
}

fn note_omissions(expired: u64, policy: &PolicyLine) {
    if expired > 0 {
        note(&format!(
            "{expired} more keys have expired since the export, and no trigger has run for them"
        ));
    }
    if !policy.secrets.is_empty() {
        let names = policy.secrets.join(", ");
        note(&format!(
            "warning: secrets are not copied; set them with `kvdb secret set`: {}",
            names.escape_debug()
        ));
    }
}

pub(crate) fn cut() -> CliError {
    CliError::Other("the export is cut: its last line is missing".to_owned())
}

pub(crate) fn read_head(line: &[u8]) -> Result<Line> {
    let head: Line = serde_json::from_slice(without_bom(line)).unwrap_or_default();
    match head.export {
        Some(1..=EXPORT_FORMAT) => Ok(head),
        Some(format) => Err(CliError::Other(format!(
            "the export has format {format}, and this binary knows formats up to {EXPORT_FORMAT}: use a newer one"
        ))),
        None => Err(CliError::Other("this is no export of `kvdb bucket export`".to_owned())),
    }
}

/// Writes what the lines say, and returns the policy and the number of keys.
pub(crate) async fn fill(
    client: &Client,
    bucket: &str,
    first: &[u8],
    lines: &mut Lines,
) -> Result<(PolicyLine, u64)> {
    let (mut digest, mut policy, mut count) = (Digest::default(), PolicyLine::default(), 0);
    let (mut group, progress) = (Group::default(), StatusLine::alone());
    let (mut number, mut expired, mut uploads) = (1, 0, BTreeMap::new());
    let latest = (UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() + TTL_SECONDS_MAX) * 1000;
    let mut app: Option<ImportedApp<'_>> = None;
    let rules = default_rules(read_head(first)?.export.unwrap_or_default());
    let mut room = RoomCheck::new(client, bucket);
    digest.add(without_bom(first));
    while let Some(line) = lines.recv().await {
        let text = line?;
        number += 1;
        let wrong = |why: String| CliError::Other(format!("line {number} of the export: {why}"));
        let mut parsed: Line = json::parse(&text).map_err(|error| wrong(error.to_string()))?;
        if let Some(end) = parsed.end {
            if end != digest.end() {
                return Err(wrong("lines before it are missing or have changed".to_owned()));
            }
            group.send(client, bucket).await?;
            if lines.recv().await.is_some() {
                let why = "more follows behind its end: import one export at a time";
                return Err(wrong(why.to_owned()));
            }
            if let Some(app) = app {
                room.during(app.finish(rules)).await?;
            }
            note_omissions(expired, &policy);
            return Ok((policy, count));
        }
        digest.add(&text);
        room.before_line(text.len(), parsed.key.is_some() || parsed.key_base64.is_some()).await?;
        if let Some(parsed_policy) = parsed.policy {
            policy = parsed_policy;
        } else if let Some(info) = parsed.app {
            app = Some(ImportedApp::new(client, bucket, *info));
        } else if let (Some(app), Some(path)) = (&mut app, &parsed.file) {
            progress.show("uploading files");
            app.add_file(path, &parsed.value_base64.unwrap_or_default()).await?;
        } else if let (Some(app), Some(job)) = (&mut app, parsed.job.take()) {
            progress.show("creating jobs");
            app.add_job(*job).await?;
        } else if parsed.indexes.is_some() || parsed.migration.is_some() {
            group.send(client, bucket).await?;
            room.during(add_indexes(client, bucket, parsed, rules)).await?;
        } else if let (Some(name), Some(_)) = (&parsed.script, &parsed.source) {
            // It is callable until the app is pushed, so it must not run as the owner.
            parsed.run_as.take_if(|_| app.as_ref().is_some_and(|app| app.is_private(name)));
            let versions = uploads.entry(name.clone()).or_default();
            add_script(client, bucket, parsed, &policy, versions).await?;
        } else if parsed.expires_at.is_some_and(|at| moment(at) <= SystemTime::now()) {
            expired += 1;
        } else {
            group.add(&parsed, latest);
            count += 1;
            if group.is_full() {
                group.send(client, bucket).await?;

                progress.show(&format!("{count} keys"));
            }
        }
    }
    Err(cut())
}

/// Builds the indexes of a line, or stores the progress of its migration.
async fn add_indexes(client: &Client, bucket: &str, line: Line, rules: Rules) -> Result<()> {
    let mut indexes = line.indexes.unwrap_or_default();
    let rules = builds::as_default_rules(&mut indexes, rules);
    builds::create(client, bucket, &indexes, false, Some(rules)).await?;
    let Some(migration) = line.migration else { return Ok(()) };
    let (script, start) =
        (migration.script.clone(), Start { restore: Some(*migration), ..Start::default() });
    if retry(async || client.migrate(bucket, &script, Some(&start)).await).await?.state
        != MigrationState::Done
    {
        note(&format!(
            "warning: migration `{script}` is unfinished: resume it with `kvdb migrate`"
        ));
    }
    Ok(())
}

/// Uploads the next version of a script, or repeats its rollback. `versions` are its uploads so far.
async fn add_script(
    client: &Client,
    bucket: &str,
    line: Line,
    policy: &PolicyLine,
    versions: &mut Vec<u64>,
) -> Result<()> {
    let name = line.script.unwrap_or_default();
    let rollback =
        policy.rolled_back.get(&name).filter(|rollback| rollback.versions == versions.len());
    if let Some(version) = rollback.and_then(|rollback| versions.get(rollback.current)) {
        client.roll_back_script(bucket, &name, *version).await?;
        return Ok(());
    }
    let mode = ScriptMode {
        readonly: line.readonly.unwrap_or_default(),
        run_as: line.run_as.unwrap_or_else(|| "caller".to_owned()),
    };
    let source = (line.source.unwrap_or_default().into(), EXPORTED_SOURCE);
    let (version, _) = client.put_source(bucket, &name, source, &mode).await?;
    versions.push(
        version
            .trim()
            .parse()
            .map_err(|_| CliError::Other(format!("the upload of {name} returned no version")))?,
    );
    Ok(())
}
