//! `kvdb init` and `kvdb types`.

use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use kvdb_engine::script::tools::lint::DEFINITIONS;

use super::folder::{Folder, about, shown};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, report};
use crate::cli::terminal::shell::quoted;

type Result<T> = std::result::Result<T, CliError>;

const DEFINITIONS_FILE: &str = "kvdb.d.luau";

/// Pairs each path with the content of that file in the example.
macro_rules! example {
    ($($path:literal),*) => {
        [$(($path, include_str!(concat!("../../../deploy/examples/board/", $path)))),*]
    };
}

const APP: &[(&str, &str)] = &example![
    "app.toml",
    "scripts/api.luau",
    "scripts/accounts.luau",
    "public/index.html",
    "public/board.js",
    "public/style.css",
    "public/icon.svg",
    "tests/board_test.luau"
];
/// A project may have its own already.
const SETTINGS: &[(&str, &str)] = &[
    (DEFINITIONS_FILE, DEFINITIONS),
    (".gitignore", ".kvdb/\n.env\n"),
    (".vscode/extensions.json", "{\n  \"recommendations\": [\"johnnymorganz.luau-lsp\"]\n}\n"),
    (
        ".vscode/settings.json",
        r#"{
  "luau-lsp.platform.type": "standard",
  "luau-lsp.sourcemap.enabled": false,
  "luau-lsp.types.definitionFiles": { "@kvdb": "kvdb.d.luau" }
}
"#,
    ),
];

pub(super) const INIT_EXAMPLES: &str = "\
Examples:
  kvdb init board && cd board && kvdb dev

It overwrites nothing.";

pub(super) const TYPES_EXAMPLES: &str = "\
Examples:
  kvdb types             write kvdb.d.luau; repeat it after an upgrade
  kvdb types -           print it

Point luau-lsp at the file with the setting luau-lsp.types.definitionFiles.";

#[derive(Debug, Args)]
pub(crate) struct Init {
    /// The folder; it is created if it is missing.
    #[arg(default_value = ".")]
    dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct Types {
    /// The folder of the app; `-` prints the definitions instead.
    #[arg(default_value = ".")]
    dir: PathBuf,
}

impl Init {
    pub(super) fn run(self) -> Result<()> {
        let differs = |(path, content): &&(&str, &str)| {
            let path = self.dir.join(path);
            path.symlink_metadata().is_ok()
                && fs::read(path).ok().as_deref() != Some(content.as_bytes())
        };
        if let Some((path, _)) = APP.iter().find(differs) {
            return Err(about(
                &self.dir.join(path),
                "it exists already, so nothing was written: choose a new folder",
            ));
        }
        for file @ (path, content) in APP.iter().chain(SETTINGS) {
            if differs(&file) && *path == DEFINITIONS_FILE {
                note(&format!("kept {path}: `kvdb types` updates it"));
            } else if differs(&file) {
                note(&format!("kept {path}: add this to it\n{}", content.trim_end()));
            } else if create(&self.dir.join(path), content)
                .map_err(|error| about(&self.dir.join(path), error))?
            {
                report(&format!("create  {path}"))?;
            }
        }
        let enter = if self.dir == Path::new(".") {
            String::new()
        } else {
            format!("  cd {}\n", quoted(&shown(&self.dir)))
        };
        report(&format!(
            "\nNext:\n{enter}  kvdb dev      run the app, and reload it on each save\n  kvdb test     run its tests"
        ))
    }
}

/// Creates a whole file or none. Returns false if it exists.
fn create(path: &Path, content: &str) -> std::io::Result<bool> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    match fs::File::create_new(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
        file => file?
            .write_all(content.as_bytes())
            .map(|()| true)
            .inspect_err(|_| drop(fs::remove_file(path))),
    }
}

impl Types {
    pub(super) fn run(self) -> Result<()> {
        if self.dir == Path::new("-") {
            return report(DEFINITIONS.trim_end());
        }
        Folder::of_app(&self.dir)?;
        let path = self.dir.join(DEFINITIONS_FILE);
        fs::write(&path, DEFINITIONS).map_err(|error| about(&path, error))?;
        report(&format!("write  {DEFINITIONS_FILE}"))
    }
}
