//! Finds the calls among the tokens of a source.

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
            Token::Sign("(" | "{" | "[") => brackets.push(at),
            Token::Sign(")" | "}" | "]") => {
                let open = brackets.pop().filter(|open| callee(tokens, *open).is_some());
                calls.extend(open.map(|open| Call {
                    open,
                    close: at,
                    around: brackets.last().copied(),
                }));
            }
            _ => {}
        }
    }
    calls
}
