//! Finds a result of `kvdb.key` that is used as a prefix without its final `:`. The prefix of `ann` then covers `anna` too.

use std::collections::HashSet;

use super::lint::Finding;
use super::mistakes::is_ours;
use super::parameters::LOOK_AHEAD;
use crate::script::luau::calls::{Call, callee};
use crate::script::luau::lexer::Located;
use crate::script::luau::lexer::Token::{Sign, Text, Word};

const OPEN_PREFIX: &str = "as a prefix, this key also covers those whose last part is longer, as `ann` covers `anna`: add \"\" as the last part. To search by the first letters, put the call in parentheses";

/// Returns the calls of `kvdb.key` whose results are used in that way: at once, or through a variable.
pub(super) fn open_prefixes(tokens: &[Located<'_>], calls: &[Call]) -> Vec<Finding> {
    let closing_names = numbers_and_empty_texts(tokens);
    let issuing: Vec<_> =
        calls.iter().filter(|call| is_call_of(tokens, call.open, &["access_token"])).collect();
    let finding = |call: &Call| {
        let start = call.open.checked_sub(3)?;
        let [(offset, Word("kvdb")), (_, Sign(".")), (_, Word("key")), ..] = tokens.get(start..)?
        else {
            return None;
        };
        let is_prefix = is_prefix(tokens, &issuing, start, call.close)
            || uses_of_variable(tokens, start, call.close)
                .any(|at| is_prefix(tokens, &issuing, at, at));
        (is_prefix && !may_be_closed(&closing_names, tokens.get(call.open..call.close)?)).then_some(
            Finding {
                span: *offset..tokens.get(call.close)?.0 + 1,
                message: OPEN_PREFIX.to_owned(),
            },
        )
    };
    calls.iter().filter_map(finding).collect()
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

/// Returns true if the value from `first` to `last` stands where a prefix is expected. `issuing` has the calls that issue a token.
fn is_prefix(tokens: &[Located<'_>], issuing: &[&Call], first: usize, last: usize) -> bool {
    let is_place = match tokens.split_at(first).0 {
        [.., (_, Sign("("))] => is_call_of(tokens, first - 1, &["list", "watch"]),
        [.., (_, Word("scope")), (_, Sign(".")), (_, Word("prefix")), (_, Sign("="))] => true,
        [.., (_, Word("prefix")), (_, Sign("="))] => {
            issuing.iter().any(|call| (call.open..call.close).contains(&first))
        }
        _ => false,
    };
    is_place && is_whole(tokens.get(last + 1..).unwrap_or_default())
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
            (_, [(_, own), (_, Sign("..")), (_, Sign("=")), ..]) => Some(own) != name,
            (_, [(_, own), (_, Sign("=")), (_, next), ..]) => {
                Some(own) != name || *next == Sign("=")
            }
            _ => true,
        })
        .filter(move |at| tokens.get(*at).map(|(_, token)| token) == name)
}
