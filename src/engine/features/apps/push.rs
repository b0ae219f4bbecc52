//! A push: replaces the scripts, files and settings of an app in one transaction.
//!
//! It removes what only the previous push had. Keys, secrets and scripts that were uploaded singly stay.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::name::ScriptName;
use kvdb_rows::kv::record::ScriptMode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::app_config::{AppConfig, Callable};
use super::file::{File, FilePath};
use super::web::Web;
use super::{cache_rules, retired, strict};
use crate::features::apps::{App, Callers};
use crate::features::{indexes, jobs, triggers};
use crate::operations::script_versions;
use crate::outbound::endpoint::OutboundEndpoint;
use crate::secrets;
use crate::transaction::Transaction;
use crate::values::limits::{FILES_BYTES_MAX, FILES_MAX, TRANSACTION_BYTES_MAX};
use crate::values::response::Response;

/// The content of a script or file.
#[derive(Clone, Debug, PartialEq)]
pub struct Content<T> {
    /// Its SHA-256.
    pub sha256: [u8; 32],
    /// `None` if it is stored under the same name already.
    pub data: Option<T>,
}

/// A whole app.
#[derive(Clone, Debug, PartialEq)]
pub struct Push {
    /// The settings.
    pub config: AppConfig,
    /// The sources.
    pub scripts: BTreeMap<ScriptName, Content<String>>,
    /// The files with their media types. A stored file without one keeps its own.
    pub files: BTreeMap<FilePath, (Content<Bytes>, Option<String>)>,
    /// A description, such as the commit.
    pub message: String,
    /// The version that the app must have; 0 if there must be none.
    pub replaces: Option<u64>,
    /// The ID of this cluster, in which the app's jobs may run.
    pub cluster: String,
}

/// The stored index of an app.
#[derive(Default, Serialize, Deserialize)]
struct Manifest {
    time: u64,
    message: String,
    scripts: BTreeSet<ScriptName>,
    files: BTreeMap<String, FileInfo>,
}

/// An app without the contents of its scripts and files.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AppInfo {
    /// The bucket's revision after the push.
    pub version: u64,
    /// The time of the push, in Unix milliseconds.
    pub time: u64,
    /// The message of the push.
    pub message: String,
    /// The settings.
    pub config: AppConfig,
    /// The scripts by name.
    pub scripts: BTreeMap<String, ScriptHash>,
    /// The files by path.
    pub files: BTreeMap<String, FileInfo>,
}

/// A script of an app.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScriptHash {
    /// The SHA-256 of the current source, in hex.
    pub sha256: String,
}

/// A file of an app.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FileInfo {
    /// The SHA-256 of the content, in hex.
    pub sha256: String,
    /// The media type.
    #[serde(rename = "type")]
    pub content_type: String,
    /// The size.
    pub bytes: u64,
}

impl Manifest {
    fn row() -> Row {
        Row::named(Table::App, "manifest")
    }

    fn read(txn: &mut Transaction) -> Result<Self> {
        txn.row(&Manifest::row())?
            .map_or(Ok(Manifest::default()), |row| encoding::decode("manifest", &row))
    }
}

/// Describes the app with its scripts as they are now: a single upload may have changed one.
pub fn describe(txn: &mut Transaction) -> Result<Option<AppInfo>> {
    let Some(App { version, main, fallback, immutable, get_writes, origins }) = App::read(txn)?
    else {
        return Ok(None);
    };
    let Manifest { time, message, scripts: names, files } = Manifest::read(txn)?;
    let (mut scripts, mut callable) = (BTreeMap::new(), BTreeMap::new());
    for name in names {
        let Some(script) = txn.script(&name)? else { continue };
        scripts.insert(name.to_string(), ScriptHash { sha256: hex::encode(script.sha256) });
        let mode = match Callers::of(txn, &name)? {
            Callers::Owner => continue,
            Callers::Anyone => script.mode.into(),
            Callers::Tokens(names) => Callable {
                readonly: script.mode.readonly,
                tokens: Some(names),
                ..Callable::default()
            },
        };
        callable.insert(name.to_string(), mode);
    }
    let main = main.map(|name| name.to_string());
    let (jobs, endpoints) = (jobs::declared(txn)?, OutboundEndpoint::all(txn)?);
    let endpoints = endpoints.into_iter().map(|(name, endpoint)| (name, endpoint.into())).collect();
    let indexes = indexes::declared(txn, true)?;
    let Web { cross_site_posts, keep_immutable, headers } = Web::read(txn)?;
    let config = AppConfig {
        strict: strict::read(txn)?,
        cache: cache_rules::read(txn)?.as_deref().cloned().unwrap_or_default(),
        cross_site_posts,
        keep_immutable,
        headers,
        main,
        fallback,
        immutable,
        get_writes,
        origins,
        callable,
        jobs,
        endpoints,
        indexes,
        triggers: triggers::declared(txn)?,
    };
    Ok(Some(AppInfo { version, time, message, config, scripts, files }))
}

impl Push {
    /// Writes what differs. A push that changes nothing keeps the version and the message.
    pub(crate) fn run(&self, txn: &mut Transaction) -> Result<Response> {
        secrets::check_secret_key(txn)?;
        let (old_app, old) = (App::read(txn)?, Manifest::read(txn)?);
        let old_version = old_app.as_ref().map_or(0, |app| app.version);
        if self.replaces.is_some_and(|expected| expected != old_version) {
            return Err(Error::PreconditionFailed(format!(
                "the app has changed meanwhile, and has version {old_version}: push again"
            )));
        }
        let (mut app, new) = (self.app(old_version)?, self.manifest(&old, txn.now())?);
        self.write_scripts(txn, &old)?;
        self.write_files(txn, &old, &new)?;
        if old_app.as_ref().is_some_and(|old| old.main != app.main) {
            // The former `main` may be the script of a job now.
            txn.put_row(App::row(), None)?;
        }
        jobs::declare(txn, &self.config.jobs, &self.config.endpoints, &self.cluster)?;
        indexes::switch(txn, &self.config.indexes)?;
        triggers::declare(txn, &self.config.triggers)?;
        let AppConfig { cross_site_posts, keep_immutable, headers, .. } = self.config.clone();
        Web { cross_site_posts, keep_immutable, headers }.write(txn)?;
        cache_rules::write(txn, &self.config.cache)?;
        strict::write(txn, self.config.strict)?;
        if txn.writes().next().is_some()
            || old.files != new.files
            || old_app.as_ref() != Some(&app)
            || old.scripts != new.scripts
        {
            let is_current = |path: &str| new.files.contains_key(path);
            let removed = old.files.iter().filter(|(path, _)| !is_current(path));
            let removed = removed.map(|(path, file)| (path.clone(), file.bytes));
            retired::update(txn, (&app, keep_immutable), removed, is_current)?;
            app.version = txn.revision();
            for (row, value) in
                [(App::row(), encoding::encode(&app)?), (Manifest::row(), encoding::encode(&new)?)]
            {
                txn.put_row(row, Some(value.into()))
                    .map_err(|error| oversized(error, "the list of files"))?;
            }
        }
        Ok(Response {
            version: Some(app.version),
            ..Response::json(&serde_json::json!({"version": app.version}))?
        })
    }

    fn app(&self, version: u64) -> Result<App> {
        let has_script =
            |name: &str| ScriptName::parse(name).is_ok_and(|name| self.scripts.contains_key(&name));
        let has_file =
            |path: &str| FilePath::parse(path).is_ok_and(|path| self.files.contains_key(&path));
        self.config.check(has_script, has_file)?;
        let AppConfig { main, fallback, immutable, get_writes, origins, .. } = self.config.clone();
        let main = main.as_deref().map(ScriptName::parse).transpose()?;
        let fallback =
            fallback.as_deref().map(FilePath::parse).transpose()?.map(|path| path.to_string());
        Ok(App { version, main, fallback, immutable, get_writes, origins })
    }

    fn manifest(&self, old: &Manifest, time: u64) -> Result<Manifest> {
        if self.files.len() > FILES_MAX {
            return Err(Error::Quota { what: "files", max: FILES_MAX as u64 });
        }
        let mut files = BTreeMap::new();
        for (path, (content, content_type)) in &self.files {
            let sha256 = hex::encode(content.sha256);
            let stored = old.files.get(path.as_str()).filter(|stored| stored.sha256 == sha256);
            let bytes = content
                .data
                .as_ref()
                .map(|data| data.len() as u64)
                .or(stored.map(|stored| stored.bytes));
            let content_type = content_type.clone().or_else(|| Some(stored?.content_type.clone()));
            let (bytes, content_type) =
                bytes.zip(content_type).ok_or_else(|| not_stored("file", path.as_str()))?;
            files.insert(path.to_string(), FileInfo { sha256, content_type, bytes });
        }
        if files.values().map(|file| file.bytes).sum::<u64>() > FILES_BYTES_MAX {
            return Err(Error::Quota { what: "bytes of files", max: FILES_BYTES_MAX });
        }
        Ok(Manifest {
            time,
            message: self.message.clone(),
            scripts: self.scripts.keys().cloned().collect(),
            files,
        })
    }

    fn write_scripts(&self, txn: &mut Transaction, old: &Manifest) -> Result<()> {
        for name in old.scripts.iter().filter(|name| !self.scripts.contains_key(name)) {
            Callers::Anyone.write(txn, name)?;
            if txn.script(name)?.is_some() {
                script_versions::delete(txn, name)?;
            }
        }
        for (name, content) in &self.scripts {
            let callable = self.config.callable.get(name.as_str());
            let mode = callable.map(ScriptMode::from).unwrap_or_default();
            callable
                .map_or(Callers::Owner, |callable| {
                    callable.tokens.clone().map_or(Callers::Anyone, Callers::Tokens)
                })
                .write(txn, name)?;
            let stored = txn.script(name)?.filter(|stored| stored.sha256 == content.sha256);
            if stored.as_ref().is_none_or(|stored| stored.mode != mode) {
                let source = content.data.as_ref().or(stored.as_ref().map(|stored| &stored.source));
                let source = source.ok_or_else(|| not_stored("script", name.as_str()))?;
                script_versions::upload(txn, name, source, mode)
                    .map_err(|error| oversized(error, &format!("script `{name}`")))?;
            }
        }
        Ok(())
    }

    fn write_files(&self, txn: &mut Transaction, old: &Manifest, new: &Manifest) -> Result<()> {
        // Both maps have the same keys.
        for ((path, info), (content, _)) in new.files.iter().zip(self.files.values()) {
            if old.files.get(path) == Some(info) {
                continue;
            }
            let data = match &content.data {
                Some(data) => data.clone(),
                None => File::read(txn, path)?.ok_or_else(|| not_stored("file", path))?.content,
            };
            let file = File {
                sha256: content.sha256,
                content_type: info.content_type.clone().into(),
                content: data,
            };
            txn.put_row(Row::named(Table::File, path), Some(encoding::encode(&file)?.into()))
                .map_err(|error| oversized(error, &format!("file `{path}`")))?;
        }
        Ok(())
    }
}

fn not_stored(kind: &str, name: &str) -> Error {
    Error::Conflict(format!("{kind} `{name}` is not stored with this sha256: send its content"))
}

/// Names the part at which a push exceeds the size of a log entry.
fn oversized(error: Error, part: &str) -> Error {
    match error {
        Error::TooLarge { .. } => Error::Oversized(format!(
            "{part}: the changes of a push are limited to {} MiB, and sources count twice: push new files ahead with \
             `kvdb push --files-first`, or change fewer at once",
            TRANSACTION_BYTES_MAX >> 20
        )),
        other => other,
    }
}
