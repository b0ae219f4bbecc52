//! Finds code that would give a wrong result which nothing can notice at run time: unchecked parameters, misread results, and
//! rounded literals. An upload or a push with such code fails.

use std::collections::BTreeMap;

use kvdb_rows::error::{Error, Result};

use super::finding::{Finding, is_exempt, is_ours};
use super::parameters::{Inputs, LOOK_AHEAD};
use super::validators::{early_exits, regular_expressions};
use crate::script::luau::calls::{Call, callee, calls};
use crate::script::luau::lexer::Token::{Sign, Text, Word};
use crate::script::luau::lexer::{Located, line_finder, tokens};
use crate::script::modules::is_vendored;
use crate::values::number::EXACT_MAX;

/// The options without which a call does more than it was meant to.
const SAFEGUARDS: [&str; 3] = ["if_version", "permissions", "prefix"];
/// The methods of an index that take a filter.
const QUERIES: [&str; 4] = ["count", "get", "list", "rank"];

/// The functions whose text is no key, whatever it looks like.
const TAKE_MESSAGES: [&str; 7] = ["abort", "assert", "error", "log", "print", "respond", "say"];

const UNCHECKED: &str = "if the request lacks this parameter, it is nil, and this option, filter or part of a key is silently lost: declare it with `kvdb.input`";
const SPILL: &str =
    "this call has a second result, which becomes a further part here: put the call in parentheses";
const WRITE: &str = "the first result of a write is its error, so nil means success: call the result `err`, or drop it, and the error is raised";
const INCR: &str = "the first result of `kvdb.incr` is its error, and the sum is the second: write `local _, sum = kvdb.incr(key)`";
const LITERAL: &str = "a plain number cannot hold an integer beyond 2^53 exactly: write `kvdb.int64(\"…\")`, or `math.huge` for no limit";
const FIELD: &str =
    "`kvdb.get` returns a string, whose fields are nil: read a record with `kvdb.json.get`";

/// Checks a source. A line `--!nolint` turns the checks off.
pub fn source_errors(source: &str) -> Vec<Finding> {
    let tokens = if is_exempt(source) { Vec::new() } else { tokens(source) };
    let calls = calls(&tokens);
    let code = Code {
        source,
        tokens: &tokens,
        calls: calls.iter().map(|call| (call.open, *call)).collect(),
    };
    let inputs = Inputs::of(&tokens);
    let filters = calls.iter().filter_map(|call| inputs.optional_filter(&tokens, *call));
    let unchecked = (0..tokens.len()).filter_map(|at| {
        let end = inputs.unchecked_end(&tokens, at).filter(|end| code.loses_nil(at, *end))?;
        code.finding(at, end - 1, UNCHECKED)
    });
    let mut findings: Vec<_> = calls
        .iter()
        .filter_map(|call| code.check_results(*call))
        .chain(filters)
        .chain(unchecked)
        .chain((0..tokens.len()).filter_map(|at| code.check_literal(at)))
        .chain(early_exits(&tokens))
        .chain(regular_expressions(source, &tokens))
        .collect();
    findings.sort_by_key(|finding| finding.span.start);
    findings.dedup_by_key(|finding| finding.span.start);
    findings
}

/// Fails with the first of those errors, unless the script is third-party code.
pub fn check_source(name: &str, source: &str) -> Result<()> {
    let errors = if is_vendored(name) { Vec::new() } else { source_errors(source) };
    let Some(Finding { span, message }) = errors.first() else { return Ok(()) };
    let line = line_finder(source)(span.start);
    Err(Error::invalid(format!(
        "script `{name}` line {line}: {message}. If the code is right, add a line `--!nolint`"
    )))
}

struct Code<'c> {
    source: &'c str,
    tokens: &'c [Located<'c>],
    /// The calls by their opening brackets.
    calls: BTreeMap<usize, Call>,
}

impl Code<'_> {
    fn finding(&self, first: usize, last: usize, message: &str) -> Option<Finding> {
        let (at, Word(text) | Sign(text)) = self.tokens.get(last)? else { return None };
        Some(Finding {
            span: self.tokens.get(first)?.0..at + text.len(),
            message: message.to_owned(),
        })
    }

    /// The innermost bracket that is open at a position, and the number of commas in it until there.
    fn around(&self, at: usize) -> Option<(usize, usize)> {
        let (mut depth, mut commas) = (0, 0);
        let open = (at.saturating_sub(LOOK_AHEAD)..at).rfind(|before| {
            match self.tokens.get(*before) {
                Some((_, Sign(")" | "}" | "]"))) => depth += 1,
                Some((_, Sign("(" | "{" | "["))) => depth -= 1,
                Some((_, Sign(","))) if depth == 0 => commas += 1,
                _ => {}
            }
            depth < 0
        })?;
        Some((open, commas))
    }

    /// Returns true if a bracket begins the filter of an index's query.
    fn is_filter(&self, open: usize) -> bool {
        let is_query = |open| {
            callee(self.tokens, open).is_some_and(|name| QUERIES.contains(&name))
                && matches!(self.tokens.split_at(open).0, [.., (_, Sign(":")), _])
        };
        matches!(self.tokens.get(open), Some((_, Sign("{"))))
            && (is_query(open) || self.around(open).is_some_and(|(call, _)| is_query(call)))
    }

    /// Returns true if nil in place of these tokens would cause no error, but change what a call does.
    fn loses_nil(&self, at: usize, end: usize) -> bool {
        let (before, after) =
            (self.tokens.split_at(at).0, self.tokens.get(end..).unwrap_or_default());
        match (before, after) {
            ([.., (_, Word(option)), (_, Sign("="))], [(_, Sign("," | "}")), ..])
                if SAFEGUARDS.contains(option) =>
            {
                let table = self.around(at).map(|(table, _)| table);
                let call = table.and_then(|table| {
                    if self.calls.contains_key(&table) {
                        Some((table, 0))
                    } else {
                        self.around(table)
                    }
                });
                // The second argument of `json.set` is a record, and `respond` and `encode` take data.
                call.is_some_and(|(open, position)| {
                    is_ours(self.tokens, open)
                        && !matches!(
                            (callee(self.tokens, open), position),
                            (Some("set"), 1) | (Some("respond" | "encode" | "sign"), _)
                        )
                })
            }
            (
                [.., (_, Sign("{" | ","))],
                [(_, Sign("}")), ..] | [(_, Sign(",")), (_, Sign("}")), ..],
            ) => self.around(at).is_some_and(|(open, _)| self.is_filter(open)),
            ([.., (_, Sign("`{"))], [(_, Sign("`" | "`{")), ..]) => {
                let text = self
                    .tokens
                    .get(at)
                    .and_then(|(offset, _)| self.source.get(..*offset))
                    .unwrap_or_default();
                let is_key = |(open, position)| {
                    position == 0
                        && is_ours(self.tokens, open)
                        && matches!(
                            callee(self.tokens, open),
                            Some("get" | "set" | "incr" | "delete" | "expire" | "list")
                        )
                };
                let is_message = |(open, _)| {
                    callee(self.tokens, open).is_some_and(|name| TAKE_MESSAGES.contains(&name))
                };
                let around = self.around(at);
                (text.trim_end().ends_with(":{") && !around.is_some_and(is_message))
                    || around.is_some_and(is_key)
            }
            _ => false,
        }
    }

    fn check_results(&self, call: Call) -> Option<Finding> {
        let (name, after) = (callee(self.tokens, call.open)?, self.tokens.get(call.close + 1..)?);
        let (before, is_raw) = match self.tokens.get(..call.open)? {
            _ if name == "gsub" || (name == "assert" && call.arguments > 1) => {
                return self.check_spill(call, after);
            }
            [before @ .., (_, Word("kvdb")), (_, Sign(".")), _] => (before, true),
            [before @ .., (_, Word("kvdb")), _, (_, Word("json")), _, _] => (before, false),
            _ => return None,
        };
        let names = assigned_names(before, after);
        let is_asserted = matches!(
            (before, after),
            ([.., (_, Word("assert")), (_, Sign("("))], [(_, Sign(")" | ",")), ..])
        );
        let message = match (name, names.as_slice()) {
            _ if matches!(after, [(_, Sign("=" | "~")), _, (_, Word("nil")), ..]) => return None,
            ("set" | "delete" | "incr", ["ok" | "success" | "done" | "acquired", ..]) if is_raw => {
                WRITE
            }
            ("set" | "delete" | "incr", _) if is_raw && is_asserted => WRITE,
            ("incr", _) if is_compared_with_number(&names, after) => INCR,
            ("get", _) if is_raw && has_field_read(before, after) => FIELD,
            _ => return None,
        };
        self.finding(before.len(), call.close, message)
    }

    fn check_spill(&self, call: Call, after: &[Located<'_>]) -> Option<Finding> {
        let is_parts = |open| {
            self.is_filter(open)
                || (is_ours(self.tokens, open) && callee(self.tokens, open) == Some("key"))
        };
        let is_last =
            matches!(after, [(_, Sign(")" | "}")), ..]) && call.around.is_some_and(is_parts);
        // An operator before the call drops its further results.
        let item = self.tokens.get(call.around? + 1..call.open)?;
        let item = item.rsplit(|(_, token)| *token == Sign(",")).next()?;
        let has_operator =
            item.iter().any(|(_, token)| matches!(token, Sign(".." | "=") | Word("or" | "and")));
        self.finding(call.open - 1, call.close, SPILL).filter(|_| is_last && !has_operator)
    }

    /// Finds an integer literal that the compiler rounds.
    fn check_literal(&self, at: usize) -> Option<Finding> {
        let (before, [(_, Word(word)), after @ ..]) = self.tokens.split_at(at) else { return None };
        let is_float =
            matches!(before, [.., (_, Sign("."))]) || matches!(after, [(_, Sign(".")), ..]);
        if is_float || !word.starts_with(|c: char| c.is_ascii_digit()) {
            return None;
        }
        let text = word.replace('_', "").to_ascii_lowercase();
        let (digits, radix) = match text.split_at_checked(2) {
            Some(("0x", digits)) => (digits, 16),
            Some(("0b", digits)) => (digits, 2),
            _ => (&*text, 10),
        };
        let is_large = digits.chars().all(|c| c.is_digit(radix))
            && u64::from_str_radix(digits, radix).ok().is_none_or(|int| int > EXACT_MAX);
        self.finding(at, at, LITERAL).filter(|_| is_large)
    }
}

/// The variables that get the results of a call between these tokens.
fn assigned_names<'s>(before: &[Located<'s>], after: &[Located<'_>]) -> Vec<&'s str> {
    let ([rest @ .., (_, Sign("="))], false) = (before, matches!(after, [(_, Sign(",")), ..]))
    else {
        return Vec::new();
    };
    let (mut rest, mut names) = (rest, Vec::new());
    while let [earlier @ .., (_, Word(name))] = rest {
        names.insert(0, *name);
        match earlier {
            [earlier @ .., (_, Sign(","))] if names.len() < 8 => rest = earlier,
            // These are fields of a table.
            [.., (_, Sign("." | "{" | "="))] => return Vec::new(),
            _ => break,
        }
    }
    names
}

/// Returns true if the first result of a call is compared with a number: at once, or at the next use of its variable.
fn is_compared_with_number(names: &[&str], after: &[Located<'_>]) -> bool {
    let next_use =
        |name: &&str| after.iter().take(LOOK_AHEAD / 4).position(|(_, token)| *token == Word(name));
    let rest = names.first().and_then(next_use).and_then(|at| after.get(at + 1..)).unwrap_or(after);
    match rest {
        [(_, Sign("=" | "~" | "<" | ">")), (_, Sign("=")), (_, Word(value)), ..]
        | [(_, Sign("<" | ">")), (_, Word(value)), ..] => {
            value.starts_with(|c: char| c.is_ascii_digit())
        }
        _ => false,
    }
}

/// Returns true if the code reads a field of the result of a call between these tokens: at once, or at the next use of its variable
/// as more than a value.
fn has_field_read(before: &[Located<'_>], after: &[Located<'_>]) -> bool {
    let is_field = |tokens: &[Located<'_>]| {
        matches!(tokens, [(_, Sign(".")), ..] | [(_, Sign("[")), (_, Text(_)), ..])
    };
    let names = match (before, after) {
        _ if is_field(after) => return true,
        ([before @ .., (_, Word("assert")), (_, Sign("("))], _) => assigned_names(before, &[]),
        // These calls never return.
        (_, [(_, Word("or")), (_, Word("error")), ..])
        | (_, [(_, Word("or")), _, _, (_, Word("abort" | "respond" | "exit")), ..]) => {
            assigned_names(before, after)
        }
        (_, [(_, Word("and" | "or")), ..]) => return false,
        _ => assigned_names(before, after),
    };
    let Some(name) = names.first() else { return false };
    let uses = (0..after.len().min(LOOK_AHEAD / 4)).find_map(|at| match after.split_at(at) {
        ([.., (_, Sign("." | ":"))], _) => None,
        (_, [(_, Word("function" | "for")), ..]) => Some(false),
        (earlier, [(_, Word(word)), rest @ ..]) if word == name => match (earlier, rest) {
            ([.., (_, Word("local"))], _) => Some(false),
            (_, [(_, Sign("=")), (_, next), ..]) if *next != Sign("=") => Some(false),
            _ => is_field(rest).then_some(true),
        },
        _ => None,
    });
    uses == Some(true)
}
