//! Finds a result of `kvdb.key` that is used as a prefix without its final `:`. The prefix of `ann` then covers `anna` too.

use std::collections::{HashMap, HashSet};

use super::finding::{Finding, is_ours};
use super::parameters::LOOK_AHEAD;
use crate::script::luau::calls::{Call, callee};
use crate::script::luau::lexer::Located;
use crate::script::luau::lexer::Token::{Sign, Text, Word};

pub(crate) const OPEN_PREFIX: &str = "as a prefix, this key also covers those whose last part is longer, as `ann` covers `anna`: add \"\" as the last part. To search by the first letters, put the call in parentheses";

/// Maximum calls of one helper that are followed, so that the work stays linear.
const HELPER_CALLS_MAX: usize = 64;

/// A call of `kvdb.key` whose result is used in that way: at once, or through a variable or a helper that returns it.
pub(in crate::script) struct OpenPrefix<'s> {
    pub(super) finding: Finding,
    /// The offset of each use, and the name of the function that takes it, or `scope`.
    pub(in crate::script) uses: Vec<(usize, &'s str)>,
}

pub(in crate::script) fn open_prefixes<'s>(
    tokens: &[Located<'s>],
    calls: &[Call],
) -> Vec<OpenPrefix<'s>> {
    let closing_names = numbers_and_empty_texts(tokens);
    let issuing: Vec<_> =
        calls.iter().filter(|call| is_call_of(tokens, call.open, &["access_token"])).collect();
    let mut by_name: HashMap<_, Vec<_>> = HashMap::new();
    for (call, name) in calls.iter().filter_map(|call| Some((call, callee(tokens, call.open)?))) {
        let is_field = matches!(tokens.split_at(call.open).0, [.., _, (_, Sign("." | ":")), _]);
        let helper_calls = by_name.entry(name).or_default();
        if helper_calls.len() < HELPER_CALLS_MAX && !is_ours(tokens, call.open) {
            helper_calls.push((call.open - if is_field { 3 } else { 1 }, call.close));
        }
    }
    let finding = |call: &Call| {
        let start = call.open.checked_sub(3)?;
        let [(offset, Word("kvdb")), (_, Sign(".")), (_, Word("key")), ..] = tokens.get(start..)?
        else {
            return None;
        };
        let helper =
            returning_function(tokens, start, call.close).and_then(|name| by_name.get(name));
        let values = helper.into_iter().flatten().copied().chain([(start, call.close)]);
        let places = values.flat_map(|(first, last)| {
            uses_of_variable(tokens, first, last).map(|at| (at, at)).chain([(first, last)])
        });
        let uses: Vec<_> = places
            .filter_map(|(first, last)| use_as_prefix(tokens, &issuing, first, last))
            .collect();
        let finding = Finding {
            span: *offset..tokens.get(call.close)?.0 + 1,
            message: OPEN_PREFIX.to_owned(),
        };
        (!uses.is_empty() && !may_be_closed(&closing_names, tokens.get(call.open..call.close)?))
            .then_some(OpenPrefix { finding, uses })
    };
    calls.iter().filter_map(finding).collect()
}

/// The name of the function whose last statement returns the value from `first` to `last`.
fn returning_function<'s>(tokens: &[Located<'s>], first: usize, last: usize) -> Option<&'s str> {
    let ([before @ .., (_, Word("return"))], Some((_, Word("end")))) =
        (tokens.split_at(first).0, tokens.get(last + 1))
    else {
        return None;
    };
    let at = (before.len().saturating_sub(LOOK_AHEAD)..before.len())
        .rfind(|at| matches!(before.get(*at), Some((_, Word("function")))))?;
    match tokens.split_at(at) {
        ([.., (_, Word(name)), (_, Sign("="))], [_, (_, Sign("(")), ..])
        | (
            _,
            [_, (_, Word(name)), (_, Sign("(")), ..]
            | [_, _, (_, Sign("." | ":")), (_, Word(name)), ..],
        ) => Some(name),
        _ => None,
    }
}

/// Returns true if the arguments end with `""`, with a number, which has a fixed width, or with parts that the source does not show.
fn may_be_closed(closing_names: &HashSet<&str>, arguments: &[Located<'_>]) -> bool {
    match arguments {
        [.., (_, Text("") | Sign("." | ".."))] => true,
        [.., (_, Sign("(" | ",")), (_, Word(last))]
            if last.starts_with(|c: char| c.is_ascii_digit()) =>
        {
            true
        }
        [.., (_, Word(name))] if closing_names.contains(name) => true,
        [.., (_, Word("tonumber")), (_, Sign("(")), _, (_, Sign(")"))] => true,
        _ => arguments.iter().any(|(_, token)| *token == Word("unpack")),
    }
}

/// Returns the variables and parameters to which the source gives a number, the type `integer`, or `""`.
fn numbers_and_empty_texts<'s>(tokens: &[Located<'s>]) -> HashSet<&'s str> {
    let name = |at| match tokens.split_at(at).1 {
        [(_, Word(name)), (_, Sign("=")), value @ ..] if is_number_or_empty(value) => Some(*name),
        _ => None,
    };
    (0..tokens.len()).filter_map(name).collect()
}

fn is_number_or_empty(value: &[Located<'_>]) -> bool {
    match value {
        [(_, Text(kind)), ..] | [(_, Sign("{")), (_, Text(kind)), ..]
            if kind.starts_with("integer") =>
        {
            true
        }
        [(_, Text("")), after @ ..] => is_whole(after),
        [(_, Word(first)), ..] => {
            *first == "tonumber" || first.starts_with(|c: char| c.is_ascii_digit())
        }
        _ => false,
    }
}

fn is_call_of(tokens: &[Located<'_>], open: usize, names: &[&str]) -> bool {
    is_ours(tokens, open) && callee(tokens, open).is_some_and(|name| names.contains(&name))
}

/// Returns true if no operator follows a value.
fn is_whole(after: &[Located<'_>]) -> bool {
    !matches!(after, [(_, Sign(".." | "." | ":" | "[") | Word("and" | "or")), ..])
}

/// Describes the use if the value from `first` to `last` stands where a prefix is expected. `issuing` has the calls that issue a token.
fn use_as_prefix<'s>(
    tokens: &[Located<'s>],
    issuing: &[&Call],
    first: usize,
    last: usize,
) -> Option<(usize, &'s str)> {
    let of_call = |open: usize| Some((tokens.get(open)?.0, callee(tokens, open)?));
    let found = match tokens.split_at(first).0 {
        [.., (_, Sign("("))] if is_call_of(tokens, first - 1, &["list", "watch"]) => {
            of_call(first - 1)
        }
        [.., (_, Word("scope")), (_, Sign(".")), (offset, Word("prefix")), (_, Sign("="))] => {
            Some((*offset, "scope"))
        }
        [.., (_, Word("prefix")), (_, Sign("="))] => {
            of_call(issuing.iter().find(|call| (call.open..call.close).contains(&first))?.open)
        }
        _ => None,
    };
    found.filter(|_| is_whole(tokens.get(last + 1..).unwrap_or_default()))
}

/// The positions at which a local variable that was set to this value is named, until it is set again.
fn uses_of_variable<'t>(
    tokens: &'t [Located<'_>],
    first: usize,
    last: usize,
) -> impl Iterator<Item = usize> + 't {
    let name = match tokens.split_at(first).0 {
        [.., (_, Word("local")), (_, name @ Word(_)), (_, Sign("="))] => Some(name),
        _ => None,
    };
    let name = name.filter(|_| is_whole(tokens.get(last + 1..).unwrap_or_default()));
    let reach = if name.is_some() { LOOK_AHEAD } else { 0 };
    (last + 1..tokens.len())
        .take(reach)
        .take_while(move |at| match tokens.split_at(*at) {
            // Another function may have a parameter of this name.
            (_, [(_, Word("function")), ..]) => false,
            ([.., (_, Sign("." | "{" | ","))], _) => true,
            (_, [(_, token), (_, Sign("..")), (_, Sign("=")), ..]) => Some(token) != name,
            (_, [(_, token), (_, Sign("=")), (_, next), ..]) => {
                Some(token) != name || *next == Sign("=")
            }
            _ => true,
        })
        .filter(move |at| tokens.get(*at).map(|(_, token)| token) == name)
}
