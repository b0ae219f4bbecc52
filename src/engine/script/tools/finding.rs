//! The parts that the checks of a source share.

use std::ops::Range;

use crate::script::luau::lexer::Located;
use crate::script::luau::lexer::Token::{Sign, Word};

/// A mistake in a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Its place, in bytes.
    pub span: Range<usize>,
    /// The cause and the remedy.
    pub message: String,
}

/// Returns true if a bracket begins the arguments of a function below `kvdb`.
pub(super) fn is_ours(tokens: &[Located<'_>], open: usize) -> bool {
    matches!(
        tokens.split_at(open).0,
        [.., (_, Word("kvdb")), (_, Sign(".")), _]
            | [.., (_, Word("kvdb")), (_, Sign(".")), _, (_, Sign(".")), _]
    )
}

/// Returns true if a source turns the checks off.
pub(in crate::script) fn is_exempt(source: &str) -> bool {
    source
        .lines()
        .any(|line| line.trim_start_matches(kvdb_rows::text::BYTE_ORDER_MARK).trim() == "--!nolint")
}
