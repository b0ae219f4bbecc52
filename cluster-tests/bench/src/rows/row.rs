//! A row of the table.

use crate::results::RowResult;
use crate::stats::{Direction, Round};
use crate::testbed::Testbed;

/// The result of a row.
#[derive(Clone, Debug, Default)]
pub struct Measured {
    pub rounds: Vec<Round>,
    /// A remark for readers about how it was measured this time.
    pub note: String,
}

impl From<Vec<Round>> for Measured {
    fn from(rounds: Vec<Round>) -> Self {
        Measured { rounds, note: String::new() }
    }
}

/// A function that measures a row.
pub(super) type Measure = fn(&mut Testbed) -> Result<Measured, String>;

/// A row of the table.
pub struct Row {
    /// Its name, for the command line and the table.
    pub name: &'static str,
    /// Description of our side.
    pub what: &'static str,
    /// Description of the other side.
    pub peer: &'static str,
    /// Unit of the figures.
    pub unit: &'static str,
    /// The side of the target that the ratio must be on.
    pub direction: Direction,
    /// Target of the ratio, ours ÷ theirs.
    pub target: f64,
    /// Measures the row.
    pub measure: Measure,
}

impl Row {
    /// Combines the description of the row with its measurement.
    pub fn result(&self, measured: Result<Measured, String>) -> RowResult {
        let (rounds, note) = match measured {
            Ok(measured) => (measured.rounds, measured.note),
            Err(reason) => (Vec::new(), format!("failed: {reason}")),
        };
        RowResult {
            name: self.name.to_owned(),
            what: self.what.to_owned(),
            peer: self.peer.to_owned(),
            unit: self.unit.to_owned(),
            direction: self.direction,
            target: self.target,
            rounds,
            note,
        }
    }
}
