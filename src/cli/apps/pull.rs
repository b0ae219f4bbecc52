//! `kvdb pull`.

use std::io::Write;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Args;
use kvdb_engine::clock::random_name;
use kvdb_engine::features::apps::file::{FilePath, is_guessed_type};
use kvdb_rows::kv::ScriptName;

use super::changes::{Kind, compare, config_text};
use super::folder::{CONFIG, Folder, about, shown};
use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{StatusLine, confirm, note, print_lines};
use crate::cli::terminal::key_encoding::bucket_name;

#[derive(Debug, Args)]
pub(crate) struct Pull {
    /// Name of the bucket.
    #[arg(value_parser = bucket_name)]
    bucket: String,
    /// The folder; it is created if it is missing.
    #[arg(default_value = ".")]
    dir: PathBuf,
    /// Do not ask before overwriting files.
    #[arg(long)]
    yes: bool,
}

impl Pull {
    pub(crate) async fn run(self, client: &Client) -> Result<(), CliError> {
        let none = || {
            CliError::Other(format!("`{}` has no app: deploy one with `kvdb push`", self.bucket))
        };
        let app = client.app(&self.bucket).await?.ok_or_else(none)?;
        let folder = if self.dir.exists() { Folder::read(&self.dir)? } else { None };
        let folder = folder.unwrap_or_default();
        let (mut writes, progress) = (Vec::new(), StatusLine::alone());
        // An equal file keeps its comments.
        if folder.config != app.config || !self.dir.join(CONFIG).exists() {
            writes.push((PathBuf::from(CONFIG), Bytes::from(config_text(&app.config)?)));
        }
        for change in compare(&folder, &app) {
            // The server's names must not lead out of the folder.
            match change.kind {
                Kind::Script => drop(ScriptName::parse(change.name)?),
                Kind::File => drop(FilePath::parse(change.name)?),
            }
            if change.stored.is_none() {
                note(&format!("kept {}, which is not in the app", shown(&change.path())));
                continue;
            }
            progress.show(&format!("downloading {}", shown(&change.path())));
            writes.push((change.path(), change.download(client, &self.bucket).await?));
        }
        drop(progress);
        for (path, file) in
            app.files.iter().filter(|(path, file)| !is_guessed_type(path, &file.content_type))
        {
            note(&format!(
                "warning: {} has the type {}, which a folder cannot hold: a push to another bucket loses it",
                shown(Path::new(path)),
                file.content_type.escape_debug()
            ));
        }
        self.check_targets(&writes)?;
        for (path, content) in &writes {
            write(&self.dir.join(path), content).map_err(|error| about(path, error))?;
        }
        let lines: String =
            writes.iter().map(|(path, _)| format!("write  {}\n", shown(path))).collect();
        let message =
            if app.message.is_empty() { String::new() } else { format!(": {}", app.message) };
        print_lines(format!("{lines}version {}{message}\n", app.version).as_bytes())
    }

    fn check_targets(&self, writes: &[(PathBuf, Bytes)]) -> Result<(), CliError> {
        let mut existing = 0;
        for (path, _) in writes {
            let mut parts = path.ancestors().filter(|part| !part.as_os_str().is_empty());
            if let Some(link) = parts.find(|part| self.dir.join(part).is_symlink()) {
                return Err(about(
                    link,
                    "it is a symbolic link, so nothing was written: remove it",
                ));
            }
            if self.dir.join(path).exists() {
                note(&format!("warning: {} differs from the app", shown(path)));
                existing += 1;
            }
        }
        if existing == 0 || self.yes { Ok(()) } else { confirm("Overwrite?") }
    }
}

/// Writes a file whole or not at all. A push skips the temporary one.
fn write(path: &Path, content: &[u8]) -> std::io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let temporary = path.with_file_name(format!(".kvdb-{}", random_name()));
    let written = std::fs::File::create_new(&temporary)?
        .write_all(content)
        .and_then(|()| std::fs::rename(&temporary, path));
    written.inspect_err(|_| drop(std::fs::remove_file(&temporary)))
}
