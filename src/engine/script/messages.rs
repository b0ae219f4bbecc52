//! Error messages for the author of a script: name of the script, line, and what went wrong. They never
//! contain an address, a path of this machine, or a name from KVdb's own sources.

use kvdb_rows::error::Error;
use mlua::Lua;

use super::hints::explain;
use super::luau::budget::is_out_of_memory;
use super::luau::stack::LIBRARY;
use crate::secrets::mask::Secrets;

/// The text that mlua puts between a message and the stack.
const TRACEBACK: &str = "\nstack traceback:";
/// Maximum size of a message or a traceback, in bytes.
const TEXT_BYTES_MAX: usize = 4096;

/// Name and source of a script.
pub(super) type Source<'s> = (&'s str, &'s str);

/// Masks the end of an error message if Luau may have cut it within a secret, and then returns true. Its position stays.
pub(super) fn mask_if_cut(secrets: &Secrets, message: &mut String) -> bool {
    /// Luau cuts the messages that it formats, such as that of `assert`, to this many bytes.
    const LUAU_MESSAGE_BYTES: usize = 511;
    let ends_position = |at: &usize| {
        message.get(..*at).is_some_and(|text| text.ends_with(|c: char| c.is_ascii_digit()))
    };
    let start = message.find(": ").filter(ends_position).map_or(0, |at| at + 2);
    // The replacement of invalid UTF-8 makes a text longer.
    let is_cut = [message.len(), message.len() - start].contains(&LUAU_MESSAGE_BYTES)
        || (message.len() > LUAU_MESSAGE_BYTES && message.contains('\u{fffd}'));
    if secrets.longest() == 0 || !is_cut {
        return false;
    }
    *message = String::from_utf8_lossy(&secrets.mask_cut(message.as_bytes(), start)).into_owned();
    true
}

/// The error of a call that ended with a Lua error. `scripts` are those of the call, the called one first: the
/// message begins with the script whose line it names.
pub(super) fn script_error<'s>(
    lua: &Lua,
    scripts: impl Iterator<Item = Source<'s>> + Clone,
    error: &mlua::Error,
    secrets: &Secrets,
    table_error: Option<&str>,
) -> Error {
    let (mut text, mut traceback) = split_traceback(error);
    mask_if_cut(secrets, &mut text);
    let text = without_library_position(&text);
    let mut text = match (without_address(text), table_error) {
        (kind, _) if kind == text => kind,
        (_, Some(described)) if text.starts_with("table") => described.to_owned(),
        (kind, _) => format!("{kind}: pass a string to `error`, or call `kvdb.abort(400, text)`"),
    };
    // Before they are cut.
    [&mut text, &mut traceback].into_iter().for_each(|text| secrets.mask_text(text));
    let traceback = lines_of_scripts(&traceback);
    // Without a position in the message, take the innermost line of a script from the stack.
    let innermost = || {
        let (script, line) = innermost_line(scripts.clone(), &traceback)?;
        Some((script, line, text.as_str()))
    };
    let message = match positioned(scripts.clone(), &text).or_else(innermost) {
        Some(((name, source), line, text)) => {
            let text = explain(lua, text, code(source, line));
            format!("script `{name}` line {line}: {text}")
        }
        None => {
            let called = scripts.clone().next().map(|(name, _)| name);
            with_line(called.unwrap_or_default(), &explain(lua, &text, ""))
        }
    };
    Error::Script { message: cut(message), traceback: Some(cut(traceback)) }
}

/// Splits a message with a position into script, line and text.
fn positioned<'s, 't>(
    mut scripts: impl Iterator<Item = Source<'s>>,
    message: &'t str,
) -> Option<(Source<'s>, &'t str, &'t str)> {
    scripts.find_map(|script| {
        let (line, text) = split_position(script.0, message)?;
        Some((script, line, text))
    })
}

/// A line of a source, by its number.
fn code<'s>(source: &'s str, line: &str) -> &'s str {
    let index = line.parse().ok().and_then(|line: usize| line.checked_sub(1));
    index.and_then(|index| source.lines().nth(index)).unwrap_or_default()
}

/// Turns `NAME:LINE: text` into ``script `NAME` line LINE: text``.
pub(super) fn with_line(name: &str, text: &str) -> String {
    match split_position(name, text) {
        Some((line, text)) => format!("script `{name}` line {line}: {text}"),
        None => format!("script `{name}`: {text}"),
    }
}

/// The message of an error of the compiler, as `:LINE: text`.
pub(super) fn compiler_message(error: &mlua::Error) -> String {
    match error {
        // Positions elsewhere begin with a colon after the name; the compiler leaves out both.
        mlua::Error::SyntaxError { message, .. } => format!(":{}", message.trim_start_matches(':')),
        other => binding_message(other),
    }
}

/// The message that a script gets if it catches an error of a host function.
pub(super) fn caught_message(error: &mlua::Error) -> String {
    without_address(without_library_position(&split_traceback(error).0))
}

/// The text of an error that has ended a call, with its secrets. `table_error` is that of the last table that was raised.
pub(super) fn uncaught_text(error: &mlua::Error, table_error: Option<&str>) -> String {
    let (text, _) = split_traceback(error);
    table_error.filter(|_| text.starts_with("table: ")).map_or(text, str::to_owned)
}

/// Adds a hint to a message that a script has caught, and removes a position in our own Lua code.
pub(super) fn caught_text<'s>(
    lua: &Lua,
    scripts: impl Iterator<Item = Source<'s>>,
    message: &str,
) -> String {
    let message = without_library_position(message);
    let Some(((_, source), line, text)) = positioned(scripts, message) else {
        return explain(lua, message, "");
    };
    let position = message.strip_suffix(text).unwrap_or_default();
    format!("{position}{}", explain(lua, text, code(source, line)))
}

/// Splits `NAME:LINE: text` or `:LINE: text` into line and text.
fn split_position<'t>(name: &str, text: &'t str) -> Option<(&'t str, &'t str)> {
    let rest = text.strip_prefix(name).unwrap_or(text);
    let (line, text) = rest.strip_prefix(':')?.split_once(": ")?;
    is_number(line).then_some((line, text))
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

/// Removes the position that Luau adds if the caller of a library function is our own Lua code.
fn without_library_position(text: &str) -> &str {
    let position = split_position(LIBRARY, text).filter(|_| text.starts_with(LIBRARY));
    position.map_or(text, |(_, text)| text)
}

fn split_traceback(error: &mlua::Error) -> (String, String) {
    match error {
        mlua::Error::CallbackError { traceback, cause } => {
            let (text, inner) = split_traceback(cause);
            // An error in a module has a stack of its own, which says more than that of the `require` around
            // it.
            let outer = traceback.trim_start_matches("stack traceback:");
            (text, if inner.is_empty() { outer.to_owned() } else { inner })
        }
        mlua::Error::RuntimeError(text) => match text.rsplit_once(TRACEBACK) {
            Some((text, traceback)) => (text.to_owned(), traceback.to_owned()),
            None => (text.clone(), String::new()),
        },
        other => (compiler_message(other), String::new()),
    }
}

/// The message of an error of mlua itself. Scripts should not be able to cause the last kind.
fn binding_message(error: &mlua::Error) -> String {
    match error {
        error if is_out_of_memory(error) => "not enough memory".to_owned(),
        _ => "the call failed".to_owned(),
    }
}

/// Replaces texts like `table: 0x…`, which Lua makes of an error value that is no string.
fn without_address(text: &str) -> String {
    let kinds = ["table", "function", "userdata", "thread", "buffer"];
    for kind in kinds {
        for form in ["0x", "(nil)"] {
            if text.strip_prefix(kind).is_some_and(|rest| {
                rest.strip_prefix(": ").is_some_and(|rest| rest.starts_with(form))
            }) {
                return format!("the error is a {kind}, not a message");
            }
        }
    }
    text.to_owned()
}

/// Removes lines of host functions and of our own Lua code from a traceback.
fn lines_of_scripts(traceback: &str) -> String {
    let of_script = |line: &&str| !["[C]", LIBRARY].iter().any(|prefix| line.starts_with(prefix));
    let lines: Vec<&str> =
        traceback.lines().map(str::trim).filter(|l| !l.is_empty()).filter(of_script).collect();
    lines.join("\n")
}

fn innermost_line<'s, 't>(
    scripts: impl Iterator<Item = Source<'s>> + Clone,
    traceback: &'t str,
) -> Option<(Source<'s>, &'t str)> {
    let (script, rest) = traceback.lines().find_map(|line| {
        let mut scripts = scripts.clone();
        scripts.find_map(|script| Some((script, line.strip_prefix(script.0)?.strip_prefix(':')?)))
    })?;
    let (line, _) = rest.split_once(':')?;
    is_number(line).then_some((script, line))
}

fn cut(mut text: String) -> String {
    if text.len() > TEXT_BYTES_MAX {
        let end = (0..=TEXT_BYTES_MAX).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
        text.push('…');
    }
    text
}
