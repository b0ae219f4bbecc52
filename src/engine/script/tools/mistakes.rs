//! Finds likely mistakes that only reading a source shows: misspelled globals, and results that end up in the wrong place.

use std::collections::{BTreeMap, BTreeSet};

use super::lint::{Finding, nearest};
use super::parameters::Inputs;
use crate::script::hints;
use crate::script::luau::allowed::global_names;
use crate::script::luau::bytecode::{GlobalUse, global_uses};
use crate::script::luau::calls::{Call, callee, calls, probed_names};
use crate::script::luau::compile;
use crate::script::luau::lexer::Token::{Sign, Word};
use crate::script::luau::lexer::{Located, line_finder, tokens};

/// Maximum globals of a source that are reported. Each costs a search for a similar name.
const GLOBALS_MAX: usize = 50;
/// Longer names get no suggestion, because comparing two takes quadratic time.
const NAME_BYTES_MAX: usize = 64;
/// The standard functions whose result changes with a further argument.
const TAKE_MORE: [&str; 10] =
    ["char", "date", "find", "gsub", "insert", "match", "max", "min", "split", "tonumber"];
/// The standard functions that want a value and not an error.
const TAKE_VALUES: [&str; 4] = ["assert", "format", "insert", "tostring"];

const GET: &str = "`kvdb.get` also returns an `info` table, which becomes a further argument or item here: write `(kvdb.get(key))`";
const INCR: &str = "the first result of `kvdb.incr` is its error, and the sum is the second: write `local _, sum = kvdb.incr(key)`";

/// Checks a source. `provided` are further globals that it may read. A line `--!nolint` turns the checks off, as it does for Luau's
/// own linter.
pub fn likely_mistakes(source: &str, provided: &[&str]) -> Vec<Finding> {
    let Some(bytecode) = compile::checked("", source).ok().filter(|_| !is_exempt(source)) else {
        return Vec::new();
    };
    let tokens = tokens(source);
    let mut findings =
        check_globals(source, &tokens, global_uses(&bytecode).unwrap_or_default(), provided);
    let (names, inputs) = (Names::of(&tokens), Inputs::of(&tokens));
    findings.extend(calls(&tokens).into_iter().filter_map(|call| {
        check_call(&tokens, &names, call).or_else(|| inputs.optional_filter(&tokens, call))
    }));
    findings.sort_by_key(|finding| finding.span.start);
    findings
}

fn check_globals(
    source: &str,
    tokens: &[Located<'_>],
    mut uses: Vec<GlobalUse<'_>>,
    provided: &[&str],
) -> Vec<Finding> {
    let line_of = line_finder(source);
    let (mut places, tested, mut known) =
        (BTreeMap::new(), probed_names(tokens), BTreeSet::from(["_"]));
    known.extend(provided);
    global_names().for_each(|name| _ = known.insert(name));
    for (position, (at, token)) in tokens.iter().enumerate() {
        let (Word(name), (before, _)) = (*token, tokens.split_at(position)) else { continue };
        match before {
            [.., (_, Word("_G")), (_, Sign("."))] => _ = known.insert(name),
            [.., (_, Sign("." | ":"))] => {}
            _ => _ = places.entry((name, line_of(*at))).or_insert(*at),
        }
    }
    let kinds: BTreeSet<_> = uses.iter().map(|own| (own.name, own.is_assignment)).collect();
    let is_single = |name, is_assignment: bool| !kinds.contains(&(name, !is_assignment));
    let names: BTreeSet<_> = places
        .keys()
        .map(|(name, _)| *name)
        .chain(known.iter().copied())
        .filter(|name| name.len() <= NAME_BYTES_MAX)
        .collect();
    uses.sort_by_key(|own| own.line);
    let reported = uses.iter().filter(|own| {
        let is_probe = hints::is_foreign(own.name) && tested.contains(own.name);
        is_single(own.name, own.is_assignment) && !is_probe && known.insert(own.name)
    });
    let describe = |&GlobalUse { name, line, is_assignment }| {
        let others =
            names.iter().copied().filter(|other| *other != name && name.len() <= NAME_BYTES_MAX);
        let meant = nearest(name, others)
            .filter(|meant| !hints::is_foreign(name) || meant.strip_suffix('s') == Some(name));
        let message = match (is_assignment, meant) {
            (false, Some(meant)) => format!("`{name}` is not defined: did you mean `{meant}`?"),
            (false, None) => hints::undefined(name),
            (true, Some(meant)) => {
                format!("the global `{name}` is never read: did you mean `{meant}`?")
            }
            (true, None) => format!(
                "the global `{name}` is never read, and other scripts cannot see it: return it, or remove it"
            ),
        };
        // An assignment may have the last line of its value.
        let (_, at) = places.range((name, 0)..=(name, line)).next_back()?;
        Some(Finding { span: *at..at + name.len(), message })
    };
    reported.take(GLOBALS_MAX).filter_map(describe).collect()
}

/// The uses of the names in a source, regardless of their scopes.
#[derive(Default)]
struct Names<'s> {
    /// The functions that the source defines, with the number of their parameters.
    functions: BTreeMap<&'s str, usize>,
    /// The number of arguments after each opening bracket.
    arguments: BTreeMap<usize, usize>,
}

impl<'s> Names<'s> {
    fn of(tokens: &[Located<'s>]) -> Self {
        let mut names = Names::default();
        for Call { open, close, arguments, .. } in calls(tokens) {
            names.arguments.insert(open, arguments);
            if let [.., (_, Word("function")), (_, Word(name))] = tokens.split_at(open).0 {
                let takes_all = matches!(tokens.split_at(close).0, [.., (_, Sign("."))]);
                names.functions.insert(name, if takes_all { usize::MAX } else { arguments });
            }
        }
        names
    }
}

/// Returns true if a bracket begins the arguments of a function below `kvdb`.
pub(super) fn is_ours(tokens: &[Located<'_>], open: usize) -> bool {
    matches!(
        tokens.split_at(open).0,
        [.., (_, Word("kvdb")), (_, Sign(".")), _]
            | [.., (_, Word("kvdb")), (_, Sign(".")), _, (_, Sign(".")), _]
    )
}

fn check_call(tokens: &[Located<'_>], names: &Names<'_>, call: Call) -> Option<Finding> {
    let (after, end) = (tokens.get(call.close + 1..)?, tokens.get(call.close)?.0 + 1);
    let (start, message) = match tokens.get(..call.open)? {
        [before @ .., (start, Word("kvdb")), (_, Sign(".")), (_, Word(name))] => match *name {
            "get" if spills_info(tokens, names, call, before, after) => (start, GET),
            "incr" if is_taken_for_sum(tokens, call, before, after) => (start, INCR),
            _ => return None,
        },
        _ => return None,
    };
    Some(Finding { span: *start..end, message: message.to_owned() })
}

/// Returns true if a call is the last item of a table, or the last argument of a function that does not expect two results.
fn spills_info(
    tokens: &[Located<'_>],
    names: &Names<'_>,
    call: Call,
    before: &[Located<'_>],
    after: &[Located<'_>],
) -> bool {
    let Some(around) =
        call.around.filter(|_| matches!(before, [.., (_, Sign("(" | "{" | "," | ";"))]))
    else {
        return false;
    };
    let written = names.arguments.get(&around).copied().unwrap_or(usize::MAX);
    let takes_more = |name| {
        TAKE_MORE.contains(&name)
            || names.functions.get(name).is_some_and(|parameters| *parameters > written)
    };
    match after {
        [(_, Sign("}")), ..] | [(_, Sign("," | ";")), (_, Sign("}")), ..] => true,
        [(_, Sign(")")), ..] => callee(tokens, around).is_some_and(takes_more),
        _ => false,
    }
}

/// Returns true if the first result of a call is an operand or an argument, or is the only one that gets a name.
fn is_taken_for_sum(
    tokens: &[Located<'_>],
    call: Call,
    before: &[Located<'_>],
    after: &[Located<'_>],
) -> bool {
    let is_operator = |token: &Located<'_>| {
        matches!(token.1, Sign("+" | "-" | "*" | "/" | "%" | ".." | "<" | ">"))
    };
    let is_in_table = matches!(call.around.and_then(|at| tokens.get(at)), Some((_, Sign("{"))));
    let is_item = is_in_table && matches!(after, [(_, Sign("," | "}")), ..]);
    let mut target = before.split_last().map_or(before, |(_, rest)| rest);
    while let [rest @ .., (_, Sign("." | ":")), _] = target {
        target = rest;
    }
    match before {
        _ if matches!(after, [(_, Sign("`")), ..]) => true,
        _ if before.last().into_iter().chain(after.first()).any(is_operator) => true,
        [.., (_, Sign("="))] if matches!(target, [.., (_, Sign(",")), _]) && !is_item => false,
        [.., (_, Word(name)), (_, Sign("="))] => !is_error_name(name),
        [.., (_, Sign("(" | ","))] if matches!(after, [(_, Sign(")" | ",")), ..]) => {
            call.around.is_some_and(|at| {
                callee(tokens, at).is_some_and(|name| {
                    TAKE_VALUES.contains(&name) || (is_ours(tokens, at) && name != "log")
                })
            })
        }
        _ => false,
    }
}

/// Returns true for a name that suggests an error.
pub(super) fn is_error_name(name: &str) -> bool {
    matches!(name, "_" | "e" | "why" | "msg")
        || ["err", "fail", "problem", "refus", "reject", "message"]
            .iter()
            .any(|word| name.to_lowercase().contains(word))
}

pub(super) fn is_exempt(source: &str) -> bool {
    source
        .lines()
        .any(|line| line.trim_start_matches(kvdb_core::text::BYTE_ORDER_MARK).trim() == "--!nolint")
}
