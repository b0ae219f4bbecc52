//! The rows of the table: what is measured, against what, and with which target.
//!
//! A row has a name, two descriptions, a target, and a function that measures rounds of two figures: ours,
//! and that of the other database. Some rows compare KVdb with itself, under another load or before a fault;
//! the second figure is then that of KVdb, too.

mod aged;
mod apps;
mod background;
mod backup;
mod conduit;
mod disk;
mod distance;
mod expiry;
mod indexes;
mod jobs;
mod large;
mod latency;
mod live;
mod locks;
mod mixed;
mod outage;
mod overload;
mod queue;
mod rates;
mod records;
mod rejoin;
mod released;
mod row;
mod scripts;
mod sizes;
mod streams;
mod table;
mod tls;
mod tools;
mod watches;
mod web;
mod writes;
mod ycsb;

pub(crate) use aged::AgingBuckets;
pub use rates::measure_by_clients;
pub(crate) use row::has_pgo;
pub use row::{Measured, Row};
pub use table::ROWS;

/// Name of the measurement in `costs.rs`. It is selected like a row, but has no other side and no
/// ratio.
pub const COSTS: &str = "costs";

/// The selected measurements.
pub struct Selection {
    /// Rows, in the order of the table.
    pub rows: Vec<&'static Row>,
    /// Measure what a command costs.
    pub costs: bool,
}

/// Selects measurements by name; no names select all.
pub fn select(names: &[String]) -> Result<Selection, String> {
    let known = || ROWS.iter().map(|row| row.name).chain([COSTS]);
    if let Some(name) = names.iter().find(|name| known().all(|known| known != *name)) {
        let known: Vec<_> = known().collect();
        return Err(format!("no row `{name}`; there are: {}", known.join(", ")));
    }
    let wanted = |wanted: &str| names.is_empty() || names.iter().any(|name| name == wanted);
    let rows = ROWS.iter().filter(|row| wanted(row.name)).collect();
    Ok(Selection { rows, costs: wanted(COSTS) })
}

#[cfg(test)]
mod tests;
