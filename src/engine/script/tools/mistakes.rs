//! Finds lines that can fail when they run, so that their author learns of them earlier. They stop no upload, because the
//! source does not show whether they will.

use std::collections::{BTreeMap, BTreeSet};

use super::finding::{Finding, is_exempt, is_ours};
use super::lint::nearest;
use super::parameters::LOOK_AHEAD;
use super::prefixes::open_prefixes;
use crate::script::hints;
use crate::script::luau::allowed::global_names;
use crate::script::luau::blocks::{Blocks, Edge};
use crate::script::luau::bytecode::{GlobalUse, global_uses};
use crate::script::luau::calls::{Call, callee, calls};
use crate::script::luau::compile;
use crate::script::luau::lexer::Token::{Sign, Text, Word};
use crate::script::luau::lexer::{Located, line_finder, tokens};
use crate::script::outline::optional_globals;

/// Maximum globals of a source that are reported. Each costs a search for a similar name.
const GLOBALS_MAX: usize = 50;
/// Longer names get no suggestion, because comparing two takes quadratic time.
const NAME_BYTES_MAX: usize = 64;
/// The standard functions that fail on a table as a further argument.
const TAKE_MORE: [&str; 8] = ["char", "find", "insert", "match", "max", "min", "split", "tonumber"];

const GET: &str = "`kvdb.get` also returns an `info` table, which becomes a further argument here: write `(kvdb.get(key))`";
const NIL_AMOUNT: &str = "the amount of `kvdb.incr` cannot be nil: write 1";
const HASH: &str = "the hash of `kvdb.hmac` is \"sha1\", \"sha256\" or \"sha512\"";
const MILLISECONDS: &str =
    "`os.date` takes seconds, and `kvdb.now()` returns milliseconds: write `os.time()`";
const RETURNED: &str = "a script's results go to nobody, so returning an error fails the call with 500: call `kvdb.abort(409, text)`";
const LATE_STATUS: &str = "an error status after output discards the call's writes: call `kvdb.commit()` to keep them, or `kvdb.abort(status, text)` to send the status";

/// Checks a source. `provided` are further globals that it may read. A line `--!nolint` turns the checks off, as it does for Luau's
/// own linter.
pub fn likely_mistakes(source: &str, provided: &[&str]) -> Vec<Finding> {
    let Some(bytecode) = compile::checked("", source).ok().filter(|_| !is_exempt(source)) else {
        return Vec::new();
    };
    let tokens = tokens(source);
    let mut findings =
        check_globals(source, &tokens, global_uses(&bytecode).unwrap_or_default(), provided);
    let calls = calls(&tokens);
    findings.extend(calls.iter().filter_map(|call| check_call(&tokens, *call)));
    findings.extend(open_prefixes(&tokens, &calls).into_iter().map(|open| open.finding));
    findings.extend(returned_errors(&tokens));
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
    let (mut places, mut known) = (BTreeMap::new(), optional_globals(tokens));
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
    known.extend(uses.iter().filter(|global| global.is_assignment).map(|global| global.name));
    let names: BTreeSet<_> = places
        .keys()
        .map(|(name, _)| *name)
        .chain(known.iter().copied())
        .filter(|name| name.len() <= NAME_BYTES_MAX)
        .collect();
    uses.sort_by_key(|global| global.line);
    let reported = uses.iter().filter(|global| known.insert(global.name));
    let describe = |&GlobalUse { name, line, .. }| {
        let others =
            names.iter().copied().filter(|other| *other != name && name.len() <= NAME_BYTES_MAX);
        let meant = nearest(name, others)
            .filter(|meant| !hints::is_foreign(name) || meant.strip_suffix('s') == Some(name));
        let message = match meant {
            Some(meant) => format!("`{name}` is not defined: did you mean `{meant}`?"),
            None => hints::undefined(name),
        };
        let (_, at) = places.range((name, 0)..=(name, line)).next_back()?;
        Some(Finding { span: *at..at + name.len(), message })
    };
    reported.take(GLOBALS_MAX).filter_map(describe).collect()
}

fn check_call(tokens: &[Located<'_>], call: Call) -> Option<Finding> {
    let (before, [(start, Word(library)), (_, Sign(".")), (_, Word(name))]) =
        tokens.get(..call.open)?.split_last_chunk()?
    else {
        return None;
    };
    let (arguments, after) = (tokens.get(call.open..=call.close)?, tokens.get(call.close + 1..)?);
    let is_last_argument =
        matches!((before, after), ([.., (_, Sign("(" | ","))], [(_, Sign(")")), ..]));
    let around = call.around.and_then(|open| callee(tokens, open));
    let has_nil = || {
        arguments
            .windows(3)
            .take(LOOK_AHEAD)
            .any(|window| matches!(window, [(_, Sign(",")), (_, Word("nil")), (_, Sign(","))]))
    };
    let message = match (*library, *name, arguments) {
        ("kvdb", "get", _)
            if is_last_argument && around.is_some_and(|name| TAKE_MORE.contains(&name)) =>
        {
            GET
        }
        ("kvdb", "now", _) if is_last_argument && around == Some("date") => MILLISECONDS,
        ("kvdb", "incr", _) if has_nil() => NIL_AMOUNT,
        ("kvdb", "hmac", [.., (_, Text("md5" | "sha224" | "sha384")), _])
            if call.arguments == 3 =>
        {
            HASH
        }
        _ => return None,
    };
    Some(Finding { span: *start..tokens.get(call.close)?.0 + 1, message: message.to_owned() })
}

/// Finds the errors that a script returns outside of its functions.
fn returned_errors(tokens: &[Located<'_>]) -> Vec<Finding> {
    // Each open block is true if it is a function.
    let (mut edges, mut blocks, mut findings) = (Blocks::default(), Vec::new(), Vec::new());
    let mut functions = 0;
    for (at, (start, token)) in tokens.iter().enumerate() {
        let (Word(word), (before, after)) = (*token, tokens.split_at(at)) else { continue };
        match edges.edge(word, before) {
            Some(Edge::Block) => blocks.push(false),
            Some(Edge::Function) => {
                functions += 1;
                blocks.push(true);
            }
            Some(Edge::End) => functions -= usize::from(blocks.pop() == Some(true)),
            None => {}
        }
        let error = match after {
            [_, (_, Word("nil" | "false")), (_, Sign(",")), error @ ..] => error,
            // Outside of a block, this can be the exports of a library.
            [_, (_, Sign("{")), (_, Word("err")), (_, Sign("=")), error @ ..]
                if !blocks.is_empty() =>
            {
                error
            }
            _ => continue,
        };
        let is_text = match error {
            [(_, Word(_)), (_, Sign("." | "[" | "(" | ":")), ..] => false,
            [(_, Text(_) | Sign("`" | "`{") | Word("err" | "message")), ..] => true,
            _ => false,
        };
        if word == "return" && functions == 0 && is_text {
            findings
                .push(Finding { span: *start..start + word.len(), message: RETURNED.to_owned() });
        }
    }
    findings
}

/// Finds an error status right after output. That is no mistake, but its author may expect the writes to stay.
pub fn late_error_statuses(source: &str) -> Vec<Finding> {
    let tokens = tokens(source);
    let check = |call: Call| {
        callee(&tokens, call.open)
            .filter(|name| matches!(*name, "say" | "print") && is_ours(&tokens, call.open))?;
        let [(start, Word("kvdb")), _, (_, Word("exit" | "status")), _, (at, Word(status)), ..] =
            tokens.get(call.close + 1..)?
        else {
            return None;
        };
        let is_error = status.parse().is_ok_and(|status: u16| status >= 400);
        is_error
            .then(|| Finding { span: *start..at + status.len(), message: LATE_STATUS.to_owned() })
    };
    calls(&tokens).into_iter().filter_map(check).collect()
}

/// Describes each likely mistake in a source with its line.
pub fn describe_mistakes(source: &str) -> impl Iterator<Item = String> + use<> {
    let line_of = line_finder(source);
    likely_mistakes(source, &[])
        .into_iter()
        .map(move |found| format!("line {}: {}", line_of(found.span.start), found.message))
}
