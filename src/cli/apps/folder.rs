//! Reads the folder of an app: `app.toml`, `scripts/` and `public/`.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kvdb_engine::api::logs::one_line;
use kvdb_engine::features::apps::app_config::AppConfig;
use kvdb_engine::features::apps::file::FilePath;
use kvdb_engine::features::apps::lists::check_lists;
use kvdb_engine::features::jobs::Json;
use kvdb_engine::values::limits::{FILE_BYTES_MAX, FILES_BYTES_MAX, FILES_MAX};
use kvdb_rows::kv::ScriptName;
use kvdb_rows::kv::limits::SCRIPT_SOURCE_BYTES_MAX;
use kvdb_rows::text;
use kvdb_rows::text::NOT_TEXT;
use sha2::{Digest, Sha256};
use walkdir::{DirEntry, WalkDir};

use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::note;

pub(super) const CONFIG: &str = "app.toml";
pub(super) const SCRIPTS: &str = "scripts";
pub(super) const PUBLIC: &str = "public";
pub(super) const TESTS: &str = "tests";

/// A script or a static file on disk.
#[derive(Clone)]
pub(super) struct Local {
    /// Relative to the folder.
    pub(super) path: PathBuf,
    pub(super) content: Bytes,
    pub(super) sha256: String,
}

impl Local {
    /// The content of a script, which is UTF-8.
    pub(super) fn source(&self) -> &str {
        std::str::from_utf8(&self.content).unwrap_or_default()
    }
}

/// An app on disk.
#[derive(Clone, Default)]
pub(super) struct Folder {
    pub(super) config: AppConfig,
    /// The text of `app.toml`.
    pub(super) config_text: String,
    pub(super) scripts: BTreeMap<String, Local>,
    pub(super) files: BTreeMap<String, Local>,
    /// Remarks about files that are not part of the app.
    pub(super) skipped: Vec<String>,
}

pub(super) fn sha256(content: &[u8]) -> String {
    hex::encode(Sha256::digest(content))
}

/// An error that names its file.
pub(super) fn about(path: &Path, problem: impl Display) -> CliError {
    CliError::Other(format!("{}: {problem}", shown(path)))
}

/// A path that cannot steer a terminal.
pub(super) fn shown(path: &Path) -> String {
    one_line(&path.to_string_lossy())
}

/// Decodes a text file.
pub(super) fn text<'c>(path: &Path, content: &'c [u8]) -> Result<Cow<'c, str>, CliError> {
    text::decode(content).ok_or_else(|| about(path, NOT_TEXT))
}

impl Folder {
    /// Returns `None` for a folder without any part of an app.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>, CliError> {
        for entry in std::fs::read_dir(dir).map_err(|error| about(dir, error))?.flatten() {
            let is_meant = |expected: &&str| {
                entry.file_name().eq_ignore_ascii_case(expected) && !dir.join(expected).exists()
            };
            if let Some(meant) = [CONFIG, SCRIPTS, PUBLIC, TESTS].into_iter().find(is_meant) {
                return Err(about(&entry.path(), format!("rename it to {meant}")));
            }
        }
        let mut folder = Folder::default();
        let config = read_config(dir)?;
        folder.scripts = folder.read_scripts(dir, SCRIPTS)?;
        let mut bytes = 0;
        for path in folder.walk(dir, PUBLIC)? {
            let name =
                FilePath::parse(name_below(&path, PUBLIC)?).map_err(|error| about(&path, error))?;
            let file = read_local(dir, path, FILE_BYTES_MAX)?;
            bytes += file.content.len() as u64;
            if bytes > FILES_BYTES_MAX {
                return Err(about(
                    &file.path,
                    format!("all files together are limited to {} MiB", FILES_BYTES_MAX >> 20),
                ));
            }
            insert(&mut folder.files, name.to_string(), file)?;
        }
        if config.is_none() && folder.scripts.is_empty() && folder.files.is_empty() {
            return Ok(None);
        }
        (folder.config, folder.config_text) = config.unwrap_or_default();
        Ok(Some(folder))
    }

    /// Reads a folder that must have an app.
    pub(super) fn of_app(dir: &Path) -> Result<Self, CliError> {
        let problem = "this is no app: it has no app.toml, and nothing in scripts/ or public/. `kvdb init` creates one";
        Folder::read(dir)?.ok_or_else(|| about(dir, problem))
    }

    /// Reads the Luau files of a subfolder, by their names without the extension.
    pub(super) fn read_scripts(
        &mut self,
        dir: &Path,
        below: &str,
    ) -> Result<BTreeMap<String, Local>, CliError> {
        let mut scripts = BTreeMap::new();
        for path in self.walk(dir, below)? {
            let file_name = name_below(&path, below)?;
            let name =
                [".luau", ".lua"].iter().find_map(|extension| file_name.strip_suffix(extension));
            let Some(name) = name.filter(|name| !name.ends_with(".d")) else {
                self.skipped
                    .push(format!("skipped {}: scripts end in .luau or .lua", shown(&path)));
                continue;
            };
            let name = ScriptName::parse(name).map_err(|error| about(&path, error))?.to_string();
            let local = read_local(dir, path, SCRIPT_SOURCE_BYTES_MAX)?;
            // The bytes are uploaded, and line numbers and hashes refer to them.
            if std::str::from_utf8(&local.content).is_err() || local.content.contains(&0) {
                return Err(about(&local.path, NOT_TEXT));
            }
            insert(&mut scripts, name, local)?;
        }
        Ok(scripts)
    }

    /// Lists the regular files of a subfolder, without hidden ones and editors' backups.
    fn walk(&mut self, dir: &Path, below: &str) -> Result<Vec<PathBuf>, CliError> {
        match dir.join(below).symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            Ok(found) if !found.is_dir() => {
                return Err(about(Path::new(below), "must be a folder, and no symbolic link"));
            }
            _ => {}
        }
        let mut hidden = Vec::new();
        let is_visible = |entry: &DirEntry| {
            let name = entry.file_name().as_encoded_bytes();
            let is_hidden = name.starts_with(b".") && name != b".well-known";
            // Bundlers make such names, and pages link to them.
            let is_asset = entry
                .path()
                .extension()
                .is_some_and(|end| ["js", "mjs", "css"].iter().any(|extension| end == *extension));
            if is_hidden
                && below == PUBLIC
                && !name.starts_with(b".#")
                && !name.starts_with(b"._")
                && (is_asset || (entry.file_type().is_dir() && name != b".git"))
            {
                hidden.push(format!(
                    "skipped {}: its name begins with a dot",
                    shown(entry.path().strip_prefix(dir).unwrap_or(entry.path()))
                ));
            }
            !is_hidden && !matches!(name, [.., b'~'] | [b'#', .., b'#'])
        };
        let mut paths = Vec::new();
        for entry in
            WalkDir::new(dir.join(below)).sort_by_file_name().into_iter().filter_entry(is_visible)
        {
            let entry = entry.map_err(|error| CliError::Other(error.to_string()))?;
            let path = entry.path().strip_prefix(dir).unwrap_or(entry.path());
            if entry.file_type().is_file() {
                paths.push(path.to_owned());
            } else if !entry.file_type().is_dir() {
                self.skipped.push(format!(
                    "skipped {}: it is a symbolic link or a special file",
                    shown(path)
                ));
            }
            if paths.len() > FILES_MAX {
                return Err(about(
                    Path::new(below),
                    format!("an app is limited to {FILES_MAX} files"),
                ));
            }
        }
        self.skipped.extend(hidden);
        Ok(paths)
    }
}

fn read_config(dir: &Path) -> Result<Option<(AppConfig, String)>, CliError> {
    let path = Path::new(CONFIG);
    match std::fs::read(dir.join(path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(about(path, error)),
        Ok(content) => {
            let text = &*text(path, &content)?;
            // The typed parser reports a wrong syntax.
            let warnings = check_lists(&toml::from_str(text).unwrap_or_default());
            for warning in warnings.map_err(|error| about(path, error))? {
                note(&format!("warning: {CONFIG}: {warning}"));
            }
            let mut config: AppConfig =
                toml::from_str(text).map_err(|error| about(path, error.to_string().trim_end()))?;
            config.jobs.values_mut().flat_map(|job| &mut job.args).for_each(dates_as_text);
            Ok(Some((config, text.to_owned())))
        }
    }
}

/// Replaces the objects that the toml crate makes of dates and times, which JSON lacks, with their text.
fn dates_as_text(value: &mut Json) {
    if let Some(text) = value.get_mut("$__toml_private_datetime").map(Json::take) {
        *value = text;
    }
    value.as_array_mut().into_iter().flatten().for_each(dates_as_text);
    value
        .as_object_mut()
        .into_iter()
        .flat_map(|fields| fields.values_mut())
        .for_each(dates_as_text);
}

fn name_below<'p>(path: &'p Path, below: &str) -> Result<&'p str, CliError> {
    path.strip_prefix(below)
        .ok()
        .and_then(Path::to_str)
        .ok_or_else(|| about(path, "the name is not UTF-8: rename it"))
}

fn read_local(dir: &Path, path: PathBuf, bytes_max: usize) -> Result<Local, CliError> {
    let bytes = dir.join(&path).metadata().map_err(|error| about(&path, error))?.len();
    if bytes > bytes_max as u64 {
        return Err(about(
            &path,
            format!("it has {bytes} bytes, and the limit is {} KiB", bytes_max >> 10),
        ));
    }
    let content = std::fs::read(dir.join(&path)).map_err(|error| about(&path, error))?;
    Ok(Local { path, sha256: sha256(&content), content: content.into() })
}

fn insert(all: &mut BTreeMap<String, Local>, name: String, local: Local) -> Result<(), CliError> {
    if let Some(other) = all.get(&name) {
        return Err(about(
            &local.path,
            format!("{} has the same name in the app: remove one", shown(&other.path)),
        ));
    }
    all.insert(name, local);
    Ok(())
}
