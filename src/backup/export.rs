//! A bucket as lines of JSON that lose nothing, for people and programs.
//!
//! ```text
//! {"export":7,"bucket":"shop","revision":812,"time":1797973200000}
//! {"policy":{"default_ttl":0,"max_keys":0,"max_bytes":0,"keys":["secret_key"]}}
//! {"script":"hello","source":"…","readonly":false,"run_as":"caller"}
//! {"key":"apples","value":"3","expires_at":1797976800000}
//! {"key_base64":"/w==","value_base64":"iVBORw==","type":"image/png"}
//! {"end":{"lines":4,"digest":"…"}}
//! ```
//!
//! An app has `{"app":{…}}` before the scripts, and `{"file":PATH,"value_base64":…}` after them. `{"job":{…}}` follows the keys,
//! and `{"indexes":{…}}` and `{"migration":{…}}` come last. Earlier formats have a subset of these lines and fields.
//!
//! A value is a text or base64, never a number: tools would write `1.10` as `1.1`. The versions of a script come oldest
//! first. The last line has the number of those before it and their digest, so a file that was cut shows.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kvdb_engine::clock::random_name;
use kvdb_engine::features::apps::file::File;
use kvdb_engine::features::apps::push;
use kvdb_engine::features::apps::push::AppInfo;
use kvdb_engine::features::coordination::queue_keys::expand;
use kvdb_engine::features::indexes::migration::Migration;
use kvdb_engine::features::indexes::{Catalog, Definition, Rules};
use kvdb_engine::features::jobs::{JobInfo, references};
use kvdb_engine::features::{indexes, jobs};
use kvdb_engine::policy::Policy;
use kvdb_engine::transaction::Transaction;
use kvdb_engine::{secrets, transaction};
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::{BucketId, Record, Script, SharedView, Table, store};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use super::parts::ROWS_BYTES;

/// The format that is written. All earlier ones are imported.
pub const EXPORT_FORMAT: u32 = 7;

/// One line. Each has only the fields of its kind.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Line {
    /// [`EXPORT_FORMAT`], on the first line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub export: Option<u32>,
    /// The bucket's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// The revision that the export shows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Its time, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<u64>,
    /// The policy, without its keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<PolicyLine>,
    /// The app, without the contents of its scripts and files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app: Option<Box<AppInfo>>,
    /// The path of a static file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    /// The name of a script.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub script: Option<String>,
    /// Its source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// True if it may not write.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub readonly: Option<bool>,
    /// `caller` or `owner`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_as: Option<String>,
    /// A key that is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Any other key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_base64: Option<String>,
    /// A value that is UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Any other value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The media type with which it is served.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The time at which the key expires, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<u64>,
    /// A job. Those of a queue come in its order.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job: Option<Box<JobInfo>>,
    /// The indexes that the app does not declare, by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub indexes: Option<BTreeMap<String, Definition>>,
    /// The progress of a migration.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration: Option<Box<Migration>>,
    /// The last line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub end: Option<End>,
}

/// A policy without its keys: nobody can read them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PolicyLine {
    /// Time to live of a key, in seconds; 0: keys do not expire.
    pub default_ttl: u64,
    /// Maximum number of keys; 0: the limit of the node.
    pub max_keys: u64,
    /// Maximum size of all keys and values, in bytes; 0: the limit of the node.
    pub max_bytes: u64,
    /// E-mail address of the owner.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// 1 for a strict bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strict: Option<u32>,
    /// The names of the keys that it had.
    pub keys: Vec<String>,
    /// The names of the secrets that it had.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// Scripts that are rolled back.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub rolled_back: BTreeMap<String, Rollback>,
}

/// A script whose last line repeats an earlier version, which calls run.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rollback {
    /// The number of its versions.
    pub versions: usize,
    /// The position of the current one among them, from 0.
    pub current: usize,
}

/// The last line: it proves that all others are there.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct End {
    /// The number of lines before it.
    pub lines: u64,
    /// Their digest.
    pub digest: String,
}

/// Computes the [`End`] of an export while its lines go by.
#[derive(Clone, Default)]
pub struct Digest {
    lines: u64,
    hash: Xxh3,
}

impl Digest {
    /// Adds a line. How it ends does not count: editors and mail change that.
    pub fn add(&mut self, line: &[u8]) {
        self.lines += 1;
        self.hash.update(line.trim_ascii());
        self.hash.update(b"\n");
    }

    /// The last line of an export with these lines.
    pub fn end(&self) -> End {
        End { lines: self.lines, digest: format!("{:032x}", self.hash.digest128()) }
    }
}

/// Hands over the lines of a bucket, many at a time, until `send` returns false. Keys that have expired are left out; of
/// the others, the time of expiry is moved by `later` milliseconds.
pub fn export(
    view: &SharedView,
    bucket: BucketId,
    now: u64,
    later: u64,
    send: &mut dyn FnMut(Bytes) -> bool,
) -> Result<()> {
    let (mut text, mut digest, mut goes_on) = (Vec::new(), Digest::default(), true);
    // Without a line, writes the last one.
    let mut write = |line: Option<Line>| -> Result<bool> {
        let (begin, is_last) = (text.len(), line.is_none());
        let line = line.unwrap_or_else(|| Line { end: Some(digest.end()), ..Line::default() });
        serde_json::to_writer(&mut text, &line)
            .map_err(|error| Error::Internal(format!("JSON: {error}")))?;
        kvdb_engine::values::json::end_line(&mut text, begin);
        digest.add(text.get(begin..).unwrap_or_default());
        if is_last || text.len() >= ROWS_BYTES {
            goes_on = send(std::mem::take(&mut text).into());
        }
        Ok(goes_on)
    };
    let missing = || Error::not_found(Missing::Bucket, bucket.0.to_string());
    let meta = store::meta(&**view, bucket)?.ok_or_else(missing)?;
    // A backup may have a bucket that was closed for a move.
    if !meta.placement().is_complete() {
        meta.check_serving()?;
    }
    let mut txn = transaction::in_any_state(view.clone(), bucket, &meta, now);
    let mut app = push::describe(&mut txn)?.map(Box::new);
    let (mut last, policy) = (index_lines(&mut txn)?, txn.policy()?);
    let catalog = txn.catalog()?.unwrap_or_default();
    name_rules(&catalog, app.as_deref_mut(), &mut last);
    let head = Line {
        export: Some(EXPORT_FORMAT),
        bucket: Some(meta.name.into()),
        revision: Some(meta.revision),
        time: Some(now),
        ..Line::default()
    };
    write(Some(head))?;

    let mut policy = PolicyLine { secrets: secrets::names(&mut txn)?, ..PolicyLine::of(&policy) };
    let scripts = script_lines(view, bucket, &mut policy)?;
    write(Some(Line { policy: Some(policy), ..Line::default() }))?;
    let paths: Vec<_> = app.iter().flat_map(|app| app.files.keys().cloned()).collect();
    let files = paths.into_iter().map(|path| Line::of_file(path, &mut txn));
    let app = app.map(|app| Line { app: Some(app), ..Line::default() });
    for line in app.into_iter().chain(scripts).map(Ok).chain(files) {
        if !write(Some(line?))? {
            return Ok(());
        }
    }
    for row in store::rows(&**view, bucket, Table::Key, &[], None, false) {
        let (key, bytes) = row?;
        let record: Record = encoding::decode("record", &bytes)?;
        for line in Line::of_row(&key, record, now, later) {
            if !write(Some(line))? {
                return Ok(());
            }
        }
    }
    for line in job_lines(&mut txn)?.chain(last.into_iter().map(Ok)) {
        if !write(Some(line?))? {
            return Ok(());
        }
    }
    write(None).map(drop)
}

/// The rules of the indexes in an export whose definitions name none.
pub fn default_rules(format: u32) -> Rules {
    if format >= 4 { Rules::Second } else { Rules::First }
}

/// Names the rules of each index that has others than the format's default.
fn name_rules(catalog: &Catalog, app: Option<&mut AppInfo>, index_lines: &mut [Line]) {
    let declared = app.into_iter().flat_map(|app| &mut app.config.indexes);
    let others = index_lines.iter_mut().flat_map(|line| &mut line.indexes).flatten();
    for (name, index) in declared.chain(others) {
        let rules = catalog.rules_of(name);
        if rules != Some(default_rules(EXPORT_FORMAT)) {
            index.rules = rules;
        }
    }
}

fn job_lines(txn: &mut Transaction) -> Result<impl Iterator<Item = Result<Line>>> {
    let (secrets, marker) = (secrets::distinct(txn)?, random_name());
    Ok(jobs::in_order(txn)?.into_iter().map(move |id| {
        let job =
            jobs::read(txn, &id)?.map(|job| references::describe(&id, job, &secrets, &marker));
        // The request that created a job belongs to this cluster's logs, not to a copy.
        let job = job.transpose()?.map(|job| JobInfo {
            request_id: None,
            route: None,
            trace_id: None,
            ..job
        });
        Ok(Line { job: job.map(Box::new), ..Line::default() })
    }))
}

/// The lines of the indexes and the migrations.
fn index_lines(txn: &mut Transaction) -> Result<Vec<Line>> {
    let indexes = Some(indexes::declared(txn, false)?).filter(|indexes| !indexes.is_empty());
    let indexes = indexes.map(|indexes| Line { indexes: Some(indexes), ..Line::default() });
    let migrations = Migration::list(txn)?
        .into_iter()
        .map(|own| Line { migration: Some(Box::new(own)), ..Line::default() });
    Ok(indexes.into_iter().chain(migrations).collect())
}

/// The lines of all scripts. Notes rollbacks in the policy.
fn script_lines(view: &SharedView, bucket: BucketId, policy: &mut PolicyLine) -> Result<Vec<Line>> {
    let (mut lines, mut stored) = (Vec::new(), BTreeMap::<Vec<u8>, Vec<u64>>::new());
    for row in store::rows(&**view, bucket, Table::ScriptVersion, &[], None, false) {
        let (name, bytes) = row?;
        let script: Script = encoding::decode("script", &bytes)?;
        let name = name.split(|byte| *byte == 0).next().unwrap_or_default();
        stored.entry(name.to_vec()).or_default().push(script.version);
        lines.push(Line::of_script(name, script));
    }
    for row in store::rows(&**view, bucket, Table::Script, &[], None, false) {
        let (name, bytes) = row?;
        let script: Script = encoding::decode("script", &bytes)?;
        let versions = stored.remove(&name[..]).unwrap_or_default();
        if versions.last() == Some(&script.version) {
            continue;
        }
        if let Some(current) = versions.iter().position(|version| *version == script.version) {
            policy.rolled_back.insert(
                String::from_utf8_lossy(&name).into_owned(),
                Rollback { versions: versions.len(), current },
            );
        }
        lines.push(Line::of_script(&name, script));
    }
    Ok(lines)
}

/// The bytes as text, or else in base64.
fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(BASE64_STANDARD.encode(bytes))),
    }
}

impl Line {
    fn of_script(name: &[u8], script: Script) -> Self {
        let run_as = if script.mode.as_owner { "owner" } else { "caller" };
        Line {
            script: Some(String::from_utf8_lossy(name).into_owned()),
            source: Some(script.source),
            readonly: Some(script.mode.readonly),
            run_as: Some(run_as.to_owned()),
            ..Line::default()
        }
    }

    fn of_file(path: String, txn: &mut Transaction) -> Result<Self> {
        let file = File::read(txn, &path)?.ok_or_else(|| Error::not_found(Missing::File, &path))?;
        Ok(Line {
            file: Some(path),
            value_base64: Some(BASE64_STANDARD.encode(file.content)),
            ..Line::default()
        })
    }

    /// An expired key has no line, and a compact job has three.
    fn of_row(key: &[u8], record: Record, now: u64, later: u64) -> Vec<Self> {
        match expand(key, &record.value) {
            _ if record.expires_at.is_some_and(|at| at <= now) => Vec::new(),
            Some(keys) => keys
                .map(|(key, value)| {
                    Line::of_key(key.as_bytes(), Record { value, ..record.clone() }, later)
                })
                .into(),
            None => vec![Line::of_key(key, record, later)],
        }
    }

    fn of_key(key: &[u8], record: Record, later: u64) -> Self {
        let ((key, key_base64), (value, value_base64)) =
            (text_or_base64(key), text_or_base64(&record.value));
        Line {
            key,
            key_base64,
            value,
            value_base64,
            content_type: record.content_type,
            expires_at: record.expires_at.map(|at| at.saturating_add(later)),
            ..Line::default()
        }
    }
}

impl PolicyLine {
    fn of(policy: &Policy) -> Self {
        let keys = [
            ("secret_key", policy.secret_key.is_some()),
            ("write_key", policy.write_key.is_some()),
            ("read_key", policy.read_key.is_some()),
            ("signing_key", policy.signing_key.is_some()),
        ];
        let keys = keys.into_iter().filter(|(_, is_set)| *is_set);
        PolicyLine {
            default_ttl: policy.default_ttl,
            max_keys: policy.max_keys,
            max_bytes: policy.max_bytes,
            email: policy.email.clone(),
            strict: policy.strict.then_some(1),
            keys: keys.map(|(name, _)| name.to_owned()).collect(),
            secrets: Vec::new(),
            rolled_back: BTreeMap::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_line_does_not_count() {
        let digest = |lines: &[&[u8]]| {
            let mut digest = Digest::default();
            lines.iter().for_each(|line| digest.add(line));
            digest.end()
        };
        assert_eq!(digest(&[b"{}\n", b"{1}"]), digest(&[b"{}\r\n", b" {1}"]));
        assert_ne!(digest(&[b"{}", b"{1}"]).digest, digest(&[b"{}{1}"]).digest);
    }

    #[test]
    fn a_line_has_only_its_own_fields_and_unknown_ones_are_refused() {
        let record = Record {
            version: 7,
            expires_at: Some(100),
            content_type: None,
            value: Bytes::from_static(b"1.10"),
        };
        let line = serde_json::to_string(&Line::of_key(b"\xff", record, 5)).unwrap();
        assert_eq!(line, r#"{"key_base64":"/w==","value":"1.10","expires_at":105}"#);
        assert!(serde_json::from_str::<Line>(r#"{"key":"a","value":"1","ttl":3}"#).is_err());
    }
}
