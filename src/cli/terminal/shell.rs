//! Quotes the arguments of commands that are printed for the user to run.

use std::borrow::Cow;
use std::path::Path;

/// Quotes a word for a shell, if it needs that.
pub(crate) fn quoted(word: &str) -> String {
    // Only a NUL byte fails, which no argument or path can have.
    shlex::try_quote(word).map_or_else(|_| format!("{word:?}"), Cow::into_owned)
}

/// Quotes a path for a printed command, and makes it absolute because that command may run in another directory.
pub(crate) fn quoted_path(path: &Path) -> String {
    quoted(&std::path::absolute(path).as_deref().unwrap_or(path).to_string_lossy())
}

/// Returns an option with its path after a space, or nothing if there is no path.
pub(crate) fn path_option(name: &str, path: Option<&Path>) -> String {
    path.map_or_else(String::new, |path| format!(" {name} {}", quoted_path(path)))
}
