//! Finds mistakes that compile but fail at run time: names that `kvdb` does not have, missing modules, and routes that
//! cannot work.

use std::collections::BTreeSet;
use std::rc::Rc;

use kvdb_rows::error::{Error, Result};
use mlua::{Table, Value};

use super::finding::Finding;
use crate::features::apps::routes;
use crate::features::apps::routes::Route;
use crate::features::coordination::lua::BUILTIN_MODULES;
use crate::script::functions::relative_name;
use crate::script::host::Host;
use crate::script::limits::Limits;
use crate::script::luau::allowed::is_library;
use crate::script::luau::lexer::{Located, Token, tokens};
use crate::script::luau::sandbox::Sandbox;

/// The definitions of `kvdb` and `test` for editors.
pub const DEFINITIONS: &str = include_str!("../kvdb.d.luau");

/// The fields that are made for each call, and so cannot be listed.
pub(in crate::script) const COMPUTED: &[&str] = &[
    "kvdb.job",
    "kvdb.job.args",
    "kvdb.job.attempt",
    "kvdb.job.due",
    "kvdb.job.id",
    "kvdb.job.response",
    "kvdb.req",
    "kvdb.req.base",
    "kvdb.req.body",
    "kvdb.req.cookies",
    "kvdb.req.headers",
    "kvdb.req.json",
    "kvdb.req.method",
    "kvdb.req.path",
    "kvdb.req.query",
    "kvdb.req.raw_path",
    "kvdb.scope.permissions",
    "kvdb.scope.prefix",
    "kvdb.status",
    "kvdb.var",
];
/// Minimum Jaro-Winkler similarity of a suggestion.
const SIMILARITY_MIN: f64 = 0.8;

/// Checks sources against the functions that scripts really have.
pub struct Linter {
    /// Such as `kvdb.json.encode`.
    pub(in crate::script) names: BTreeSet<String>,
}

impl Linter {
    /// Lists the names in a sandbox.
    pub fn new() -> Result<Self> {
        let mut names = COMPUTED.iter().map(|name| (*name).to_owned()).collect();
        let sandbox = Sandbox::new(&Rc::new(Host::new(Limits::TOOLS)), None);
        sandbox
            .and_then(|sandbox| list("kvdb", &sandbox.globals.kvdb, &mut names))
            .map_err(|error| Error::Internal(format!("script machine: {error}")))?;
        Ok(Linter { names })
    }

    /// Checks a source that compiles. `scripts` are the names that it may require.
    pub fn lint(&self, name: &str, source: &str, scripts: &BTreeSet<String>) -> Vec<Finding> {
        let tokens = tokens(source);
        let is_global = |name| {
            let declares = |pair: &[Located<'_>]| matches!(pair, [(_, Token::Word("local" | "function")), (_, Token::Word(word))] if *word == name);
            !tokens.windows(2).any(declares)
        };
        let (has_kvdb, has_require) = (is_global("kvdb"), is_global("require"));
        let (mut findings, mut rest, mut is_field) = (Vec::new(), &tokens[..], false);
        while let Some(((at, token), after)) = rest.split_first() {
            findings.extend(match token {
                Token::Word("kvdb") if has_kvdb && !is_field => self.check_fields(*at, after),
                Token::Word("require") if has_require && !is_field => {
                    check_module(name, after, scripts)
                }
                _ => None,
            });
            (rest, is_field) = (after, matches!(token, Token::Sign("." | ":")));
        }
        findings.extend(check_routes(&tokens));
        findings
    }

    fn check_fields(&self, start: usize, mut rest: &[Located<'_>]) -> Option<Finding> {
        let mut table = "kvdb".to_owned();
        while let [(_, Token::Sign(sign @ ("." | ":"))), (at, Token::Word(field)), after @ ..] =
            rest
        {
            let prefix = format!("{table}.");
            let fields = self.names.iter().filter_map(|name| name.strip_prefix(&prefix));
            let fields: Vec<_> = fields.filter(|field| !field.contains('.')).collect();
            let message = match (*sign, fields.contains(field)) {
                // `kvdb.var` and its like take any name.
                _ if fields.is_empty() => return None,
                (".", true) => {
                    (table, rest) = (prefix + field, after);
                    continue;
                }
                (_, true) => format!("write `{table}.{field}` with a dot"),
                (_, false) => match nearest(field, fields.iter().copied()) {
                    Some(meant) => {
                        format!("`{table}.{field}` does not exist: did you mean `{table}.{meant}`?")
                    }
                    None => format!(
                        "`{table}.{field}` does not exist: `{table}` has {}",
                        fields.join(", ")
                    ),
                },
            };
            return Some(Finding { span: start..at + field.len(), message });
        }
        None
    }
}

/// Finds each literal `kvdb.index("NAME")` whose name is not among `known`.
pub fn unknown_indexes(source: &str, known: &BTreeSet<String>) -> Vec<Finding> {
    use crate::script::luau::lexer::Token::{Sign, Text, Word};
    let tokens = tokens(source);
    let check = |start: usize| {
        let [(_, Word("kvdb")), (_, Sign(".")), (_, Word("index")), rest @ ..] =
            tokens.get(start..)?
        else {
            return None;
        };
        let ([(_, Sign("(")), (at, Text(name)), (_, Sign(")")), ..] | [(at, Text(name)), ..]) =
            rest
        else {
            return None;
        };
        let remedy = match nearest(name, known.iter().map(String::as_str)) {
            _ if known.contains(*name) => return None,
            Some(meant) => format!("did you mean `{meant}`?"),
            None => format!("declare it in app.toml, under [indexes.{name}]"),
        };
        Some(Finding {
            span: *at..at + name.len(),
            message: format!("there is no index `{name}`: {remedy}"),
        })
    };
    (0..tokens.len()).filter_map(check).collect()
}

fn list(path: &str, table: &Table, names: &mut BTreeSet<String>) -> mlua::Result<()> {
    table.for_each(|name: String, value: Value| {
        let name = format!("{path}.{name}");
        value.as_table().map_or(Ok(()), |inner| list(&name, inner, names))?;
        names.insert(name);
        Ok(())
    })
}

/// Checks the literal keys of the table in `kvdb.serve({…})`, and keys elsewhere that are given a function and look like
/// routes.
fn check_routes(mut rest: &[Located<'_>]) -> Vec<Finding> {
    use crate::script::luau::lexer::Token::{Sign, Word};
    // The depth of braces within the table of routes; 0 outside of it.
    let (mut findings, mut depth) = (Vec::new(), 0_usize);
    // The earlier routes of that table.
    let mut entries = Vec::new();
    while let Some((_, after)) = rest.split_first() {
        match rest {
            [(_, Word("kvdb")), (_, Sign(".")), (_, Word("serve")), (_, Sign("{")), table @ ..]
            | [
                (_, Word("kvdb")),
                (_, Sign(".")),
                (_, Word("serve")),
                (_, Sign("(")),
                (_, Sign("{")),
                table @ ..,
            ] => {
                (rest, depth) = (table, 1);
                entries.clear();
                findings.extend(check_route(rest, Some(&mut entries)));
                continue;
            }
            [(_, Sign("{")), ..] if depth > 0 => depth += 1,
            [(_, Sign("}")), ..] => depth = depth.saturating_sub(1),
            _ => {}
        }
        let is_entry = depth == 1 && matches!(rest, [(_, Sign("," | ";")), ..]);
        findings.extend(check_route(after, is_entry.then_some(&mut entries)));
        rest = after;
    }
    findings
}

/// Checks `["ROUTE"] =` at the beginning of the tokens. In a table of routes, `entries` has the earlier routes.
fn check_route<'s>(
    tokens: &[Located<'s>],
    entries: Option<&mut Vec<Route<'s>>>,
) -> Option<Finding> {
    use crate::script::luau::lexer::Token::{Sign, Text, Word};
    let [(_, Sign("[")), (at, Text(text)), (_, Sign("]")), (_, Sign("=")), (_, value), ..] = tokens
    else {
        return None;
    };
    let methods = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "ALL", "ANY"];
    let has_method = text.split_once(' ').is_some_and(|(method, path)| {
        methods.iter().any(|known| known.eq_ignore_ascii_case(method))
            && path.trim_start().starts_with('/')
    });
    let is_route = entries.is_some() || (has_method && *value == Word("function"));
    let conflict = entries.and_then(|entries| {
        let route = Route::parse(text.as_bytes())?;
        let is_ambiguous = entries.iter().any(|other| route.is_ambiguous_with(*other));
        entries.push(route);
        is_ambiguous.then_some("another route differs from it only in the names of its parameters")
    });
    let remedy = routes::problem(text).or(conflict).filter(|_| is_route && !text.contains('\\'))?;
    Some(Finding {
        span: *at..at + text.len(),
        message: format!("the route `{text}` cannot work: {remedy}"),
    })
}

/// Checks the argument of a `require`, if it is one literal.
fn check_module(
    script: &str,
    after: &[Located<'_>],
    scripts: &BTreeSet<String>,
) -> Option<Finding> {
    let (at, text) = match after {
        [(_, Token::Sign("(")), (at, Token::Text(text)), (_, Token::Sign(")")), ..]
        | [(at, Token::Text(text)), ..] => (*at, *text),
        _ => return None,
    };
    let exists = |name: &str| scripts.contains(name) || scripts.contains(&format!("{name}/init"));
    let finding = |message| Some(Finding { span: at..at + text.len(), message });
    let name = match text.starts_with("./") || text.starts_with("../") {
        true => match relative_name(script, text) {
            Some(name) => name,
            None => return finding(format!("`{text}` is outside of scripts/")),
        },
        false if is_library(text) || exists(&text.replace('.', "/")) => return None,
        false => text.to_owned(),
    };
    if exists(&name) || BUILTIN_MODULES.contains(&text) {
        return None;
    }
    let remedy =
        match nearest(&name, scripts.iter().map(String::as_str).filter(|other| *other != script)) {
            _ if name.ends_with(".lua") || name.ends_with(".luau") => {
                "leave out the extension".to_owned()
            }
            Some(meant) => format!("did you mean `{meant}`?"),
            None => "create it, or correct the name".to_owned(),
        };
    finding(format!("there is no module `{name}`: {remedy}"))
}

pub(super) fn nearest<'n>(name: &str, known: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let name = name.to_ascii_lowercase();
    let similar = known.map(|other| (strsim::jaro_winkler(&name, other), other));
    similar
        .filter(|(score, _)| *score >= SIMILARITY_MIN)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, other)| other)
}
