//! The version of the rules by which an index computes its entries.

use kvdb_rows::error::{Error, Result};
use serde::{Deserialize, Serialize};

/// Entries are stored, so an index keeps its rules until its owner changes them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u64", into = "u64")]
pub enum Rules {
    /// A path ends at a list, and `words` leaves out numbers.
    #[default]
    First = 1,
    /// Paths lead through lists, names can be quoted, and searches ignore invisible characters.
    Second = 2,
}

impl Rules {
    /// Parses the number.
    pub fn parse(text: &str) -> Result<Self> {
        text.parse::<u64>().unwrap_or_default().try_into()
    }

    pub(super) fn is_first(&self) -> bool {
        *self == Rules::First
    }
}

impl TryFrom<u64> for Rules {
    type Error = Error;

    fn try_from(number: u64) -> Result<Self> {
        match number {
            1 => Ok(Rules::First),
            2 => Ok(Rules::Second),
            _ => Err(Error::invalid("the rules of an index are 1 or 2")),
        }
    }
}

impl From<Rules> for u64 {
    fn from(rules: Rules) -> Self {
        rules as u64
    }
}
