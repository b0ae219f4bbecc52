//! Finds where the blocks of a source begin and end.

use super::lexer::Located;
use super::lexer::Token::{Sign, Word};

/// The signs with which a statement, a type or a function's head can end. `[[` is a whole string, and `.` the end of `...`.
const STATEMENT_ENDS: [&str; 8] = [")", "]", "}", ";", "`", "[[", "?", "."];

/// A token that changes the nesting of blocks.
pub(in crate::script) enum Edge {
    /// A loop, a `do` or an `if` begins.
    Block,
    Function,
    End,
}

/// Tells an `if` that begins a block from one that is a value, which has an `else` and no `end`.
#[derive(Default)]
pub(in crate::script) struct Blocks {
    open_values: usize,
    /// The position after the last `then` or `else` of a value.
    value_at: usize,
}

impl Blocks {
    /// Takes each word of a source in turn, with the tokens before it.
    pub(in crate::script) fn edge(&mut self, word: &str, before: &[Located<'_>]) -> Option<Edge> {
        let is_value = match before {
            // This ends a type, such as `List<T>`. A comparison has a space before its sign.
            [.., (at, Word(last) | Sign(last)), (end, Sign(">"))] if at + last.len() == *end => {
                false
            }
            [.., (_, Sign(sign))] => !STATEMENT_ENDS.contains(sign),
            [.., (_, Word("return" | "and" | "or" | "not"))] => true,
            _ => !before.is_empty() && before.len() == self.value_at,
        };
        match word {
            "if" if is_value => self.open_values += 1,
            "then" | "else" if self.open_values > 0 => {
                self.open_values -= usize::from(word == "else");
                self.value_at = before.len() + 1;
            }
            "do" | "if" | "repeat" => return Some(Edge::Block),
            "function" => return Some(Edge::Function),
            "end" | "until" => return Some(Edge::End),
            _ => {}
        }
        None
    }
}
