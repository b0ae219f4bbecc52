//! Finds the calls, and the tests for globals, among the tokens of a source.

use std::collections::BTreeSet;

use super::lexer::{Located, Token};

/// Words after which a parenthesis begins no call.
pub(in crate::script) const KEYWORDS: [&str; 13] = [
    "and", "do", "else", "elseif", "function", "if", "in", "not", "or", "return", "then", "until",
    "while",
];

/// A call of a named function. Its fields are positions among the tokens.
#[derive(Clone, Copy)]
pub(in crate::script) struct Call {
    pub(in crate::script) open: usize,
    pub(in crate::script) close: usize,
    /// The innermost bracket that contains the call.
    pub(in crate::script) around: Option<usize>,
    /// The number of its written arguments, or 1 without any. After a function among them, the count stops.
    pub(in crate::script) arguments: usize,
}

/// Returns the name of the function whose arguments begin at this bracket.
pub(in crate::script) fn callee<'s>(tokens: &[Located<'s>], open: usize) -> Option<&'s str> {
    match tokens.get(..=open)? {
        [.., (_, Token::Word(name)), (_, Token::Sign("(" | "{"))] if !KEYWORDS.contains(name) => {
            Some(name)
        }
        _ => None,
    }
}

/// Returns the calls in the order in which they end.
pub(in crate::script) fn calls(tokens: &[Located<'_>]) -> Vec<Call> {
    let (mut calls, mut brackets) = (Vec::new(), Vec::new());
    for (at, (_, token)) in tokens.iter().enumerate() {
        match token {
            Token::Sign("(" | "{" | "[") => brackets.push((at, 1, *token == Token::Sign("("))),
            Token::Sign(",") => brackets
                .last_mut()
                .into_iter()
                .for_each(|(_, count, counts)| *count += usize::from(*counts)),
            // The statements of a function, and types, have commas of their own.
            Token::Word("function") | Token::Sign("::") => {
                brackets.last_mut().into_iter().for_each(|(.., counts)| *counts = false)
            }
            Token::Sign(")" | "}" | "]") => {
                let open = brackets.pop().filter(|(open, ..)| callee(tokens, *open).is_some());
                let around = brackets.last().map(|(around, ..)| *around);
                calls.extend(open.map(|(open, arguments, _)| Call {
                    open,
                    close: at,
                    around,
                    arguments,
                }));
            }
            _ => {}
        }
    }
    calls
}

/// Returns the names that a source may only be testing for, as portable libraries do with the globals of other runtimes. A name
/// is not among them if it is always called, indexed, or passed on as a value.
pub(in crate::script) fn probed_names<'s>(tokens: &[Located<'s>]) -> BTreeSet<&'s str> {
    use super::lexer::Token::{Sign, Word};
    let locals: BTreeSet<_> = tokens
        .windows(3)
        .filter_map(|value| match value {
            [(_, Word("local") | Sign(",")), (_, Word(name)), (_, Sign("," | "="))] => Some(*name),
            _ => None,
        })
        .collect();
    let probed = |at, aliases: &BTreeSet<&str>| {
        let (before, [(_, Word(name)), after @ ..]) = tokens.split_at(at) else { return None };
        let is_probe = match (before, after) {
            (_, [(_, Sign("." | "(" | "[" | ":")), ..]) => false,
            ([.., (_, Word("if" | "elseif" | "while" | "not" | "and" | "or"))], _)
            | ([.., (_, Word("type" | "typeof" | "pcall")), (_, Sign("("))], _)
            | ([.., (_, Word("if" | "elseif" | "not" | "and" | "or")), (_, Sign("("))], _)
            | ([.., (_, Sign("=" | "~")), (_, Sign("="))], _)
            | (
                _,
                [(_, Word("and" | "or") | Sign("~")), ..] | [(_, Sign("=")), (_, Sign("=")), ..],
            ) => true,
            // These keep a global for later, as in `local load = load` and `compat.load = load`.
            ([.., (_, Word(alias)), (_, Sign("="))], _)
                if aliases.contains(alias)
                    || alias.contains(name)
                    || name.contains(alias) && alias.len() > 3 =>
            {
                true
            }
            ([.., (_, Sign("," | "="))], _) if locals.contains(name) => true,
            // Such a name is a switch, as in `_DEBUG`.
            _ => name.starts_with('_'),
        };
        is_probe.then_some(*name)
    };
    // The second pass finds a global whose alias is tested.
    (0..2).fold(BTreeSet::new(), |found, _| {
        (0..tokens.len()).filter_map(|at| probed(at, &found)).collect()
    })
}

/// Returns the names that a source tests for nil, as in `if DEBUG then` and `LIMIT or 10`.
pub(in crate::script) fn tested_names<'s>(tokens: &[Located<'s>]) -> BTreeSet<&'s str> {
    use super::lexer::Token::{Sign, Word};
    let tested = |at| {
        let (before, [(_, Word(name)), after @ ..]) = tokens.split_at(at) else { return None };
        let is_test = match (before, after) {
            (
                _,
                [(_, Sign("=" | "~")), (_, Sign("=")), (_, Word("nil" | "true" | "false")), ..],
            )
            | ([.., (_, Word("nil")), (_, Sign("=" | "~")), (_, Sign("="))], _) => true,
            // It is an operand of a comparison, or a field.
            (
                [.., (_, Sign("=" | "~" | "<" | ">")), (_, Sign("="))]
                | [.., (_, Sign("<" | ">" | "." | ":"))],
                _,
            ) => false,
            (_, [(_, Word("and" | "or" | "then")), ..])
            | ([.., (_, Word("not" | "while"))], _)
            | (
                [.., (_, Word("type" | "typeof" | "if" | "elseif")), (_, Sign("("))],
                [(_, Sign(")")), ..],
            ) => true,
            ([.., (_, Word("local")), (_, Word(alias)), (_, Sign("="))], _) => alias == name,
            _ => false,
        };
        is_test.then_some(*name)
    };
    (0..tokens.len()).filter_map(tested).collect()
}
