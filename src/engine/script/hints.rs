//! Tells the author of a script what to do about an error of Luau.
//!
//! Luau does not name what is nil, and knows nothing of `kvdb`. But the line of the source that failed does: it
//! is searched for names that do not exist. The hint is left out if more than one of them could be meant.

use std::cmp::Reverse;

use mlua::{Lua, Table, Value};

use super::luau::allowed::is_library;
use super::luau::calls::KEYWORDS;
use super::luau::fallible;
use super::luau::lexer::{line_finder, tokens};

/// Names that scripts for other systems use, and what there is here instead.
const ELSEWHERE: [(&str, &str); 7] = [
    ("bit", "bit32"),
    ("cjson", "kvdb.json"),
    ("dofile", "require"),
    ("json", "kvdb.json"),
    ("ngx", "kvdb"),
    ("redis", "kvdb"),
    ("struct", "string"),
];
/// Globals and modules of other Lua runtimes that have no replacement, with the reason.
const ABSENT: [(&str, &str); 9] = [
    (
        "load loadstring loadfile",
        "scripts cannot compile code, so upload it as a script and use `require`",
    ),
    (
        "package module",
        "modules are scripts of the bucket that return their value, and there are no search paths",
    ),
    ("io lfs", "scripts have no files, so use keys, `kvdb.say` or `kvdb.log`"),
    ("debug", "scripts cannot inspect the stack, and an error has a traceback already"),
    ("setfenv getfenv _ENV", "a function's globals cannot be replaced, so pass a table"),
    ("collectgarbage gcinfo newproxy", "the node manages the memory of a call"),
    ("ffi jit lpeg cmsgpack", "scripts cannot use C code, so choose a library in pure Lua"),
    (
        "socket",
        "scripts open no connections, so use `kvdb.fetch` or `kvdb.send`, and `kvdb.now` for the time",
    ),
    ("KEYS ARGV arg", "the arguments of a call are in `kvdb.var`"),
];
/// Other globals by which libraries detect their runtime.
const PROBED: [&str; 2] = ["love", "vim"];
/// Fields of `kvdb` that differ from call to call, and so are not in the table itself.
const OF_CALLS: [&str; 4] = ["job", "req", "status", "var"];
/// Number of letters that two names must have in common at their beginning to be taken for each other.
const ALIKE: usize = 3;

/// Adds a hint to an error message, if there is one. `code` is the line that failed. A message that has its
/// hint already, because the script raised it again, stays as it is.
pub(super) fn explain(lua: &Lua, message: &str, code: &str) -> String {
    let message = match message.strip_prefix("attempt to ") {
        Some(what) => format!("attempt to {}", what.replace("userdata", "JSON null")),
        None => message.to_owned(),
    };
    match hint(lua, &message, code) {
        Some(hint) if !message.ends_with(&hint) => format!("{message}: {hint}"),
        _ => message,
    }
}

fn hint(lua: &Lua, message: &str, code: &str) -> Option<String> {
    let missing_method = message.starts_with("attempt to call missing method '");
    if message == "attempt to call a nil value" || missing_method && message.ends_with(" of table")
    {
        // Portable libraries call `load` by other names, as in `(loadstring or load)(text)`.
        let is_load = |name: &&str| {
            matches!(name.rsplit('.').next(), Some("load" | "loadstring"))
                && !name.starts_with("kvdb.")
        };
        let load = names(code).map(|(name, _)| name).find(is_load).zip(why_absent("load"));
        let hint =
            |(name, why): (&str, &str)| match name.trim_start_matches("_G.").ends_with(".load") {
                true => format!("`{name}` is nil. If it stands for Lua's `load`: {why}"),
                false => format!("`{name}` is nil; {why}"),
            };
        load.map(hint).or_else(|| nil(lua, called(code)))
    } else if message.starts_with("attempt to call a ") {
        let is_field = |name: &String| {
            name.starts_with("kvdb.") && !matches!(lookup(lua, name), Some(Value::Function(_)))
        };
        let name = called(code).into_iter().map(|(name, _)| name).find(is_field)?;
        let field = if message.contains("table") { "[name]" } else { "" };
        Some(format!("write `{name}{field} = value`"))
    } else if let Some(field) = message.strip_prefix("attempt to index nil with '") {
        nil(lua, indexed(code, field.strip_suffix('\'')?))
    } else if let Some((name, _)) = names(code).find(|(name, _)| ["KEYS", "ARGV"].contains(name))
        && ["index nil with number", "length of a nil", "got nil"]
            .iter()
            .any(|about| message.contains(about))
    {
        Some(format!("`{name}` is nil, use `kvdb.var.NAME` for the arguments of a call"))
    } else if message == "attempt to modify a readonly table" {
        let assigns = |next: &str| next.starts_with('=') && !next.starts_with("==");
        if names(code).any(|(name, next)| name == "kvdb.scope" && assigns(next)) {
            return Some(
                "assign `kvdb.scope.prefix` and `kvdb.scope.permissions` separately".to_owned(),
            );
        }
        let mut tables = names(code).filter_map(|(name, _)| name.split(['.', ':']).next());
        let library = tables.find(|name| is_library(name) || *name == "kvdb")?;
        Some(format!("`{library}` is frozen, because all calls share it; use a local function"))
    } else if message.contains("got nil") && code.contains("tostring(") && code.contains("match") {
        Some(
            "`tostring` shows no address of a table; use a counter or `kvdb.uuid` for an identity"
                .to_owned(),
        )
    } else if message == "table index is NaN" {
        Some("a library that indexes all values of `math` must skip `math.nan`".to_owned())
    } else if message.contains("int64") {
        int64(message).map(str::to_owned)
    } else if message.contains("expected, got table") {
        let with_colon = |name: &&str| name.starts_with("kvdb") && name.contains(':');
        let method = names(code).map(|(name, _)| name).find(with_colon)?;
        Some(format!("write `{}` with a dot", method.replace(':', ".")))
    } else {
        None
    }
}

/// The built-in library that replaces a module of other systems, such as `cjson.safe`.
pub(super) fn built_in(module: &str) -> Option<&'static str> {
    let is_named = |(other, here): &&(&str, &str)| {
        module.split('.').next() == Some(other) && *here != "require"
    };
    ELSEWHERE.iter().find(is_named).map(|(_, here)| *here)
}

/// Says why a global or a module of other Lua runtimes does not exist.
pub(super) fn why_absent(name: &str) -> Option<&'static str> {
    let first = name.trim_start_matches("_G.").split('.').next()?;
    ABSENT
        .iter()
        .find(|(names, _)| names.split(' ').any(|known| known == first))
        .map(|(_, why)| *why)
}

/// Returns true for a global that portable libraries test for, so that reading it is no mistake.
pub(super) fn is_foreign(name: &str) -> bool {
    let is_switch = name.starts_with('_') && !name.contains(char::is_lowercase);
    is_switch
        || PROBED.contains(&name)
        || why_absent(name).is_some()
        || ELSEWHERE.iter().any(|(known, _)| *known == name)
}

/// The finding about a global that a script reads and never assigns.
pub(super) fn undefined(name: &str) -> String {
    match (built_in(name), why_absent(name)) {
        (Some(library), _) => format!("`{name}` is not defined: use `{library}`"),
        (_, Some(why)) => format!("`{name}` is not defined, because {why}"),
        _ => format!(
            "`{name}` is not defined: check its spelling. A module has its own globals, so it must return what others need"
        ),
    }
}

/// The hint for a syntax error, as `:LINE: text`, whose line has syntax of another version of Lua.
pub(super) fn for_syntax(source: &str, message: &str) -> Option<&'static str> {
    use super::luau::lexer::Token::{Sign, Word};
    let (line, line_of): (usize, _) =
        (message.split(':').nth(1)?.parse().ok()?, line_finder(source));
    let tokens: Vec<_> = tokens(source)
        .into_iter()
        .filter(|(at, _)| line_of(*at) == line)
        .map(|(_, token)| token)
        .collect();
    (0..tokens.len()).find_map(|at| match tokens.get(at..)? {
        [Word("goto"), Word(_), ..] | [Sign("::"), Word(_), Sign("::"), ..] => {
            Some("Luau has no `goto`; use `continue` or `break`")
        }
        [Sign("<"), Word("const" | "close"), Sign(">"), ..] => {
            Some("Luau has no attributes for variables; remove it")
        }
        [Sign("&"), Sign("&"), ..] | [Sign("|"), Sign("|"), ..] => Some("write `and` and `or`"),
        [Sign("~"), Sign("="), ..] => None,
        [Sign("<"), Sign("<"), ..] | [Sign(">"), Sign(">"), ..] | [Sign("&" | "|" | "~"), ..] => {
            Some("Luau has no bitwise operators; use `bit32.band`, `bor`, `bxor`, `bnot`, `lshift` and `rshift`")
        }
        _ => None,
    })
}

/// The hint for an error about an integer beyond 2^53.
fn int64(message: &str) -> Option<&'static str> {
    if message.starts_with("attempt to compare") {
        Some("use `kvdb.compare(a, b) < 0`")
    } else if message.starts_with("attempt to ") || message.contains("got int64") {
        Some("`tostring(n)` has all digits, `tonumber(tostring(n))` is the nearest number")
    } else {
        None
    }
}

/// The names in a line of code, such as `kvdb.get`, each with the text after it.
fn names(code: &str) -> impl Iterator<Item = (&str, &str)> {
    let in_name = |c: char| c.is_ascii_alphanumeric() || "_.:".contains(c);
    let mut rest = code.split("--").next().unwrap_or_default();
    std::iter::from_fn(move || {
        let (_, found) = rest.split_at(rest.find(in_name)?);
        let (name, after) = found.split_at(found.find(|c| !in_name(c)).unwrap_or(found.len()));
        rest = after;
        // `a..b` are two names.
        Some((name.rsplit("..").next().unwrap_or(name), after.trim_start()))
    })
}

/// A name that may be nil, and the longer name of which it is a part.
type Candidate = (String, String);

/// The functions that a line of code calls.
fn called(code: &str) -> Vec<Candidate> {
    let called = names(code)
        .filter(|(name, next)| next.starts_with(['(', '{', '"', '\'']) && !KEYWORDS.contains(name));
    called.map(|(name, _)| name.replace(':', ".")).map(|name| (name.clone(), name)).collect()
}

/// The names of which a line of code uses this field.
fn indexed(code: &str, field: &str) -> Vec<Candidate> {
    let indexed = names(code).filter_map(|(name, _)| {
        let name = name.replace(':', ".");
        let (before, after) = name.split_once(&format!(".{field}"))?;
        (after.is_empty() || after.starts_with('.')).then(|| (before.to_owned(), name.clone()))
    });
    indexed.collect()
}

/// Says which of these names is nil.
fn nil(lua: &Lua, mut candidates: Vec<Candidate>) -> Option<String> {
    candidates.retain(|(name, _)| lookup(lua, name).is_none());
    candidates.dedup();
    let certain = |(name, whole): &Candidate| {
        instead(lua, name, whole).map(|instead| format!("`{name}` is nil, {instead}"))
    };
    if let Some(hint) = candidates.iter().find_map(certain) {
        return Some(hint);
    }
    match candidates.as_slice() {
        [(name, _)] if !name.is_empty() => Some(format!("`{name}` is nil")),
        _ => None,
    }
}

/// Says what there is instead of a name that is nil.
fn instead(lua: &Lua, name: &str, whole: &str) -> Option<String> {
    if name == "kvdb.job" {
        return Some("because the script was called directly and not as a job".to_owned());
    }
    if whole == "ngx.now" {
        return Some("use `kvdb.now`, which returns milliseconds instead of seconds".to_owned());
    }
    if let Some(why) = why_absent(name) {
        return Some(format!("because {why}"));
    }
    let elsewhere = ELSEWHERE.iter().find(|(other, _)| *other == name);
    let wanted = match elsewhere {
        Some((other, here)) => whole.replacen(other, here, 1),
        None => name.to_owned(),
    };
    if lookup(lua, &wanted).is_some() {
        return Some(format!("use `{wanted}`"));
    }
    let (library, field) = wanted.rsplit_once('.')?;
    let Some(Value::Table(table)) = lookup(lua, library) else { return None };
    let mut fields: Vec<String> =
        table.pairs::<String, Value>().flatten().map(|(k, _)| k).collect();
    if library == "kvdb" {
        fields.extend(OF_CALLS.map(str::to_owned));
    }
    fields.sort();
    let alike = |other: &str| other.bytes().zip(field.bytes()).take_while(|(a, b)| a == b).count();
    let nearest = fields.iter().max_by_key(|other| (alike(other), Reverse(other.len())))?;
    if alike(nearest) >= ALIKE {
        return Some(format!("use `{library}.{nearest}`"));
    }
    Some(format!("`{library}` has {}", fields.join(", ")))
}

/// Looks up what all scripts have under a name such as `kvdb.get`.
fn lookup(lua: &Lua, name: &str) -> Option<Value> {
    let (global, fields) = name.split_once('.').unwrap_or((name, ""));
    let mut value: Value = fallible::globals(lua).ok()?.get(global).ok()?;
    for field in fields.split('.').filter(|field| !field.is_empty()) {
        let table: &Table = value.as_table()?;
        value = table.raw_get(field).ok()?;
    }
    (!value.is_nil()).then_some(value)
}
