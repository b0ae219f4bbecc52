//! Compares a folder with the app in a bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use kvdb_engine::features::apps::api::{AppInfo, AppPush, PushedFile, PushedScript};
use kvdb_engine::features::apps::app_config::AppConfig;
use kvdb_engine::features::apps::file::{guess_type, is_guessed_type};
use similar::TextDiff;

use super::folder::{CONFIG, Folder, Local, PUBLIC, SCRIPTS, about, shown};
use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;

/// After this time, the diff of a file is longer than it needs to be.
pub(super) const DIFF_TIME: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Kind {
    Script,
    File,
}

/// A script or file that differs.
pub(super) struct Change<'c> {
    pub(super) kind: Kind,
    pub(super) name: &'c str,
    pub(super) local: Option<&'c Local>,
    /// The hash in the bucket.
    pub(super) stored: Option<&'c str>,
}

/// Lists the differences, scripts first.
pub(super) fn compare<'c>(folder: &'c Folder, app: &'c AppInfo) -> Vec<Change<'c>> {
    let scripts =
        app.scripts.iter().map(|(name, script)| (name.as_str(), script.sha256.as_str())).collect();
    let files =
        app.files.iter().map(|(name, file)| (name.as_str(), file.sha256.as_str())).collect();
    let both: [(_, _, BTreeMap<_, _>); 2] =
        [(Kind::Script, &folder.scripts, scripts), (Kind::File, &folder.files, files)];
    let mut changes = Vec::new();
    for (kind, local, stored) in both {
        let names: BTreeSet<_> =
            local.keys().map(String::as_str).chain(stored.keys().copied()).collect();
        let all = names.into_iter().map(|name| Change {
            kind,
            name,
            local: local.get(name),
            stored: stored.get(name).copied(),
        });
        changes.extend(
            all.filter(|change| change.local.map(|local| local.sha256.as_str()) != change.stored),
        );
    }
    changes
}

/// Describes a folder as a push. It has the content of `sent`, and the hashes of the rest.
pub(super) fn describe<'c>(
    folder: &Folder,
    stored: &AppInfo,
    sent: impl Iterator<Item = &'c Change<'c>>,
) -> AppPush {
    let mut push = AppPush {
        config: folder.config.clone(),
        scripts: folder
            .scripts
            .iter()
            .map(|(name, script)| (name.clone(), PushedScript::stored(&script.sha256)))
            .collect(),
        files: folder
            .files
            .iter()
            .map(|(path, file)| (path.clone(), PushedFile::stored(&file.sha256)))
            .collect(),
        message: String::new(),
    };
    for change in sent {
        let (name, Some(local)) = (change.name.to_owned(), change.local) else { continue };
        if change.kind == Kind::File {
            push.files.insert(name, PushedFile::new(&local.content));
        } else {
            push.scripts.insert(
                name,
                PushedScript { source: Some(local.source().to_owned()), sha256: None },
            );
        }
    }
    // A type that was set through the API outlives an edit. Any other is this version's guess.
    for ((path, file), local) in push.files.iter_mut().zip(folder.files.values()) {
        file.content_type =
            stored.files.get(path).map(|file| match is_guessed_type(path, &file.content_type) {
                true => guess_type(path, &local.content),
                false => file.content_type.clone(),
            });
    }
    push
}

impl Change<'_> {
    /// Its place in the folder.
    pub(super) fn path(&self) -> PathBuf {
        match (self.local, self.kind) {
            (Some(local), _) => local.path.clone(),
            (None, Kind::Script) => Path::new(SCRIPTS).join(format!("{}.luau", self.name)),
            (None, Kind::File) => Path::new(PUBLIC).join(self.name),
        }
    }

    /// Downloads the stored content; empty if there is none.
    pub(super) async fn download(&self, client: &Client, bucket: &str) -> Result<Bytes, CliError> {
        let Some(stored) = self.stored else { return Ok(Bytes::new()) };
        let content = match self.kind {
            Kind::Script => client.script_source(bucket, self.name).await?,
            Kind::File => client.app_file(bucket, self.name).await?,
        };
        match super::folder::sha256(&content) == stored {
            true => Ok(content),
            false => Err(about(
                &self.path(),
                "it has changed in the bucket meanwhile: run the command again",
            )),
        }
    }
}

/// The settings as `app.toml`.
pub(super) fn config_text(config: &AppConfig) -> Result<String, CliError> {
    toml::to_string(config).map_err(|error| about(Path::new(CONFIG), error))
}

/// A unified diff.
pub(super) fn diff(path: &Path, old: &[u8], new: &[u8]) -> String {
    let path = shown(path);
    match [old, new]
        .map(|content| std::str::from_utf8(content).ok().filter(|text| !text.contains('\0')))
    {
        [Some(""), Some("")] => format!("Empty file {path} is added or removed\n"),
        [Some(old), Some(new)] => {
            let diff = TextDiff::configure().timeout(DIFF_TIME).diff_lines(old, new);
            diff.unified_diff().header(&format!("a/{path}"), &format!("b/{path}")).to_string()
        }
        _ => format!("Binary file {path} differs: {} bytes become {}\n", old.len(), new.len()),
    }
}
