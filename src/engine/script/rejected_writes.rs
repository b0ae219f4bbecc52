//! The writes that a script was refused.
//!
//! A script that looks at such an error may still report success, so its author learns of them in another way.

use std::fmt;

use kvdb_rows::error::Error;
use mlua::Lua;

use super::luau::stack;
use crate::values::response::{REFUSED_WRITES, Response};

/// Maximum number of writes that are described. Others are only counted.
const DESCRIBED_MAX: usize = 10;

/// The writes that a call was refused.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RejectedWrites {
    /// The number of writes.
    pub count: u64,
    /// The first of them: function, place in the script, and reason.
    pub first: Vec<String>,
    /// The number of them that a unique index has rejected.
    pub duplicates: u64,
    /// The positions of those in `first`.
    pub described_duplicates: Vec<usize>,
}

impl RejectedWrites {
    /// Notes the error of a function that writes, such as `set`.
    pub(super) fn note(&mut self, lua: &Lua, function: &str, error: &Error) {
        // The script asked for this one, by `if_absent` or `if_version`.
        if matches!(error, Error::PreconditionFailed(_)) {
            return;
        }
        self.count += 1;
        let is_duplicate = matches!(error, Error::Duplicate { .. });
        self.duplicates += u64::from(is_duplicate);
        if self.first.len() < DESCRIBED_MAX {
            self.described_duplicates.extend(is_duplicate.then_some(self.first.len()));
            let place = stack::script_line(lua).map(|place| format!("{place}: "));
            self.first.push(format!("{}`kvdb.{function}`: {error}", place.unwrap_or_default()));
        }
    }

    /// Forgets the last duplicate, because the script has recognized it.
    pub(crate) fn withdraw_duplicate(&mut self) {
        if self.duplicates == 0 {
            return;
        }
        (self.count, self.duplicates) = (self.count - 1, self.duplicates - 1);
        if let Some(last) = self.described_duplicates.pop() {
            self.first.remove(last);
        }
    }

    /// Tells the caller how many writes were refused, if the answer looks as if all went well.
    pub(super) fn add_header(&self, mut response: Response) -> Response {
        if self.count > 0 && response.is_completed() {
            response.headers.push((REFUSED_WRITES.to_owned(), self.count.to_string()));
        }
        response
    }

    /// Its text on one line, as an error's message must be.
    pub(super) fn summary(&self) -> String {
        self.to_string().replacen('\n', ": ", 1).replace('\n', "; ")
    }
}

impl fmt::Display for RejectedWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.count {
            1 => f.write_str("a write was refused")?,
            count => write!(f, "{count} writes were refused")?,
        }
        self.first.iter().try_for_each(|write| write!(f, "\n{write}"))?;
        match self.count.saturating_sub(self.first.len() as u64) {
            0 => Ok(()),
            more => write!(f, "\n… and {more} more"),
        }
    }
}
