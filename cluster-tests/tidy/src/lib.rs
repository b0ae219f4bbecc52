//! The project's sources as text, for the tests of its architecture.
//!
//! No parser: comments and the contents of strings are blanked, tests are cut out, and the rest is read as
//! words and braces. That is exact enough for rustfmt's output, and finds paths inside macros too.

use std::path::{Path, PathBuf};

pub mod imports;
mod paths;
mod text;

pub use self::paths::ItemPath;
use self::text::{blank, without_tests, words};

/// A source file.
#[derive(Clone, Debug)]
pub struct Source {
    /// Its path from the root of the checkout, with forward slashes.
    pub path: String,
    /// As it is.
    pub text: String,
    /// With comments and the contents of strings blanked; every line keeps its number.
    pub code: String,
    /// The code without what is compiled only for tests.
    pub shipped: String,
}

impl Source {
    /// Takes a text as the file of that path.
    pub fn new(path: impl Into<String>, text: impl Into<String>) -> Self {
        let text = text.into();
        let code = blank(&text);
        let path = path.into();
        let shipped = if is_test(&path) { String::new() } else { without_tests(&code) };
        Source { path, text, code, shipped }
    }

    /// Lines that are not compiled only for tests.
    pub fn shipped_lines(&self) -> usize {
        // `without_tests` marks the lines that it cuts by NUL.
        self.shipped.lines().filter(|line| !line.contains('\0')).count()
    }

    /// The modules that it declares as `mod NAME;`, those of tests too.
    pub fn declared_modules(&self) -> Vec<&str> {
        declared_modules(&self.code)
    }

    /// The modules that it declares as `mod NAME;` and that are not compiled only for tests.
    pub fn shipped_modules(&self) -> Vec<&str> {
        declared_modules(&self.shipped)
    }

    /// The directory that holds the modules that it declares. `is_root`: it is the root of a crate.
    pub fn module_dir(&self, is_root: bool) -> &str {
        match self.path.rsplit_once('/') {
            Some((dir, file)) if is_root || file == "mod.rs" => dir,
            _ => self.path.trim_end_matches(".rs"),
        }
    }

    /// The paths in shipped code.
    pub fn paths(&self) -> Vec<ItemPath<'_>> {
        paths::paths(&self.shipped)
    }

    /// The second segments of the paths in shipped code that begin with `ROOT::`, with their lines.
    pub fn paths_from(&self, root: &str) -> Vec<(String, usize)> {
        let second = |path: ItemPath<'_>| match path.segments.as_slice() {
            [first, second, ..] if *first == root => {
                Some(((*second).to_owned(), self.line_of(path.at)))
            }
            _ => None,
        };
        let mut found: Vec<_> = self.paths().into_iter().filter_map(second).collect();
        found.dedup();
        found
    }

    /// The lines on which a word stands in shipped code.
    pub fn lines_with(&self, word: &str) -> Vec<usize> {
        let all = words(&self.shipped).into_iter();
        all.filter(|(found, _)| *found == word).map(|(_, at)| self.line_of(at)).collect()
    }

    fn line_of(&self, at: usize) -> usize {
        self.text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1
    }
}

/// Returns true for a file of the product that holds only tests and their helpers.
fn is_test(path: &str) -> bool {
    let helpers = ["tests.rs", "testing.rs", "mirror.rs"];
    path.starts_with("src/")
        && (path.contains("/tests/")
            || path.contains("/golden/")
            || helpers.iter().any(|name| path.ends_with(&format!("/{name}"))))
}

/// Reads the files under a directory of the checkout, or the one file, whose names end in one of `ends`.
/// Symbolic links in a directory are left out, so that each file is read once, under its own path.
///
/// # Panics
/// When a file cannot be read.
pub fn read(root: &Path, under: &str, ends: &[&str]) -> Vec<Source> {
    let mut paths = vec![root.join(under)];
    let mut sources = Vec::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(entries(&path));
        } else if path.is_file() && ends.iter().any(|end| path.to_string_lossy().ends_with(end)) {
            let text = std::fs::read(&path);
            let text = text.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            let relative = path.strip_prefix(root).unwrap_or(&path);
            let relative = relative.to_string_lossy().replace('\\', "/");
            sources.push(Source::new(relative, String::from_utf8_lossy(&text)));
        }
    }
    sources.sort_by(|a, b| a.path.cmp(&b.path));
    sources
}

/// The names that a code declares as `mod NAME;`.
fn declared_modules(code: &str) -> Vec<&str> {
    let words = words(code);
    let declared = words.windows(2).filter_map(|pair| match pair {
        [("mod", _), (name, at)] => Some((*name, code.get(at + name.len()..)?)),
        _ => None,
    });
    declared.filter(|(_, rest)| rest.starts_with(';')).map(|(name, _)| name).collect()
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir);
    let entries = entries.unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
    entries
        .filter_map(Result::ok)
        .map(|entry| entry.path())
        .filter(|path| !path.is_symlink())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_paths_and_modules() {
        let source = Source::new(
            "a.rs",
            "mod one;\npub mod two;\nmod three {}\nuse crate::kv::Key;\n\
             use crate::{error::{Error, Result}, node};\npub(crate) fn f() { crate::raft::g() }\n\
             // crate::http\n#[cfg(test)]\nmod tests { use crate::storage; }\n",
        );
        assert_eq!(source.declared_modules(), ["one", "two"]);
        let paths: Vec<_> = source.paths_from("crate").into_iter().map(|(path, _)| path).collect();
        assert_eq!(paths, ["kv", "error", "node", "raft"]);
        assert_eq!(source.paths_from("crate")[3].1, 6);
    }

    #[test]
    fn measures() {
        let source = Source::new(
            "a.rs",
            "trait T { fn f(&self); }\nfn g() {\n    // why\n\n    h();\n}\n\
             #[cfg(test)]\nmod tests {\n\n    fn t() {}\n}\n",
        );
        assert_eq!(source.shipped_lines(), 6);
    }
}
