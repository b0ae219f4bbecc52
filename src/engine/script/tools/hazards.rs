//! Finds code that runs, but gives a wrong result without an error: unchecked parameters, and misread results.
//!
//! These findings are warnings even for a strict app, whose rules do not have them.

use std::collections::{BTreeMap, BTreeSet};

use super::lint::Finding;
use super::mistakes::{is_error_name, is_exempt, is_ours, likely_mistakes};
use super::parameters::{Inputs, LOOK_AHEAD};
use super::prefixes::open_prefixes;
use super::validators::{early_exits, regular_expressions};
use crate::script::luau::calls::{Call, callee, calls};
use crate::script::luau::lexer::Token::{Sign, Text, Word};
use crate::script::luau::lexer::{Located, line_finder, tokens};

/// The options without which a call does more than it was meant to.
const SAFEGUARDS: [&str; 5] = ["if_version", "initial_ttl", "permissions", "prefix", "ttl"];
/// The methods of an index that take a filter.
const QUERIES: [&str; 4] = ["count", "get", "list", "rank"];

const UNCHECKED: &str = "if the request lacks this parameter, it is nil, and this option, filter or part of a key is silently lost: declare it with `kvdb.input`";
const SPILL: &str =
    "this call has a second result, which becomes a further part here: put the call in parentheses";
const CONDITION: &str = "in a strict bucket, a write whose condition fails ends the call, so this result is never an error: read the key first, which is atomic in a script";
const WRITE: &str = "a write returns only its error, so nil means success, and in a strict bucket it is always nil: do not test it for success";
const INFO: &str = "the second result of `kvdb.get` is an `info` table, and its error is the third: write `local value, _, err = kvdb.get(key)`";
const FIELD: &str =
    "`kvdb.get` returns a string, whose fields are nil: read a record with `kvdb.json.get`";

/// Checks a source. A line `--!nolint` turns the checks off.
pub fn likely_hazards(source: &str) -> Vec<Finding> {
    let tokens = if is_exempt(source) { Vec::new() } else { tokens(source) };
    let calls = calls(&tokens);
    let code = Code {
        source,
        tokens: &tokens,
        calls: calls.iter().map(|call| (call.open, *call)).collect(),
    };
    let inputs = Inputs::of(&tokens);
    let mistakes = calls.iter().filter_map(|call| inputs.optional_filter(&tokens, *call));
    let mistakes: BTreeSet<_> = mistakes.map(|mistake| mistake.span.start).collect();
    let unchecked = (0..tokens.len()).filter_map(|at| {
        let end = inputs.unchecked_end(&tokens, at).filter(|end| code.loses_nil(at, *end))?;
        code.finding(at, end - 1, UNCHECKED).filter(|own| !mistakes.contains(&own.span.start))
    });
    let mut findings: Vec<_> = calls
        .iter()
        .filter_map(|call| code.check_results(*call))
        .chain(unchecked)
        .chain(open_prefixes(&tokens, &calls))
        .chain(early_exits(&tokens))
        .chain(regular_expressions(source, &tokens))
        .collect();
    findings.sort_by_key(|finding| finding.span.start);
    findings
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
            ([.., (_, Sign("`"))], [(_, Sign("`")), ..]) => {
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
                text.trim_end().ends_with(":{") || self.around(at).is_some_and(is_key)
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
        let message = match (name, names.as_slice()) {
            ("set" | "delete", _) if tests_for_success(before, &names, after) => WRITE,
            ("set" | "delete" | "incr", [.., error])
                if is_raw && *error != "_" && is_error_name(error) && self.has_condition(call) =>
            {
                CONDITION
            }
            ("set", _) if matches!(before, [.., (_, Word("duplicate")), (_, Sign("("))]) => {
                CONDITION
            }
            ("get", [_, second]) if is_raw && *second != "_" && is_error_name(second) => INFO,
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

    /// Returns true if a call's options have a condition, also if a variable holds them.
    fn has_condition(&self, call: Call) -> bool {
        let is_in = |tokens: &[Located<'_>]| {
            let options = tokens.iter().take(LOOK_AHEAD).map(|(_, token)| token);
            options
                .take_while(|token| **token != Sign("}"))
                .any(|token| matches!(token, Word("if_absent" | "if_version")))
        };
        let earlier = call.open.saturating_sub(LOOK_AHEAD)..call.open;
        match self.tokens.get(call.open..call.close).unwrap_or_default() {
            [.., (_, Sign(",")), (_, Word(variable))] => {
                earlier.rev().find_map(|at| match self.tokens.split_at(at).1 {
                    [(_, Word(own)), (_, Sign("=")), rest @ ..] if own == variable => {
                        Some(matches!(rest, [(_, Sign("{")), ..]) && is_in(rest))
                    }
                    _ => None,
                }) == Some(true)
            }
            arguments => arguments.split(|(_, token)| *token == Sign("}")).take(8).any(is_in),
        }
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

/// Returns true if a write's result is taken for its success.
fn tests_for_success(before: &[Located<'_>], names: &[&str], after: &[Located<'_>]) -> bool {
    match (before, after) {
        ([.., (_, Word("assert")), (_, Sign("("))], [(_, Sign(")" | ",")), ..]) => true,
        (
            [.., (_, Word("if" | "elseif"))] | [.., (_, Word("if" | "elseif")), (_, Word("not"))],
            [(_, Word("then" | "and" | "or")), ..],
        ) => true,
        (_, [(_, Sign("=" | "~")), ..]) => false,
        _ => matches!(names, [_, _] | ["ok" | "success" | "done" | "acquired"]),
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
        (earlier, [(_, Word(own)), rest @ ..]) if own == name => match (earlier, rest) {
            ([.., (_, Word("local"))], _) => Some(false),
            (_, [(_, Sign("=")), (_, next), ..]) if *next != Sign("=") => Some(false),
            _ => is_field(rest).then_some(true),
        },
        _ => None,
    });
    uses == Some(true)
}

/// Describes each likely mistake and hazard in a source with its line.
pub fn describe_mistakes(source: &str) -> impl Iterator<Item = String> + use<> {
    let line_of = line_finder(source);
    likely_mistakes(source, &[])
        .into_iter()
        .chain(likely_hazards(source))
        .map(move |found| format!("line {}: {}", line_of(found.span.start), found.message))
}
