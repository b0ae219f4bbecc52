//! Tests of the interface that users see. They run on a cluster, from the files in `tests/contract/`.

pub mod examples;
pub mod hosted;
pub mod sessions;

use std::collections::BTreeMap;
use std::path::Path;

/// Reads the files of a folder that have this extension, by their names without it.
///
/// # Panics
/// When one cannot be read.
pub fn read_texts(dir: &Path, extension: &str) -> BTreeMap<String, String> {
    let entries = std::fs::read_dir(dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
    let paths = entries.map(|entry| entry.expect("a folder can be read").path());
    paths
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .map(|path| {
            let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            let text = std::fs::read_to_string(&path);
            (name, text.unwrap_or_else(|e| panic!("{}: {e}", path.display())))
        })
        .collect()
}
