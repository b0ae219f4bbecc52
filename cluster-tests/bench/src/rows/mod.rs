//! The rows of the table: what is measured, against what, and with which target.
//!
//! A row has a name, two descriptions, a target, and a function that measures rounds of two figures: ours,
//! and that of the other database. Some rows compare KVdb with itself, under another load or before a fault;
//! the second figure is then that of KVdb, too.

mod aged;
mod apps;
mod background;
mod conduit;
mod distance;
mod hot_account;
mod indexes;
mod large;
mod latency;
mod live;
mod load_memory;
mod locks;
mod outage;
mod overload;
mod queue;
mod rates;
mod records;
mod released;
mod row;
mod sizes;
mod streams;
mod table;
mod tls;
mod tpcc;
mod watches;
mod web;
mod writes;

pub(crate) use aged::AgingBuckets;
pub use rates::measure_by_clients;
pub use row::{Measured, Row};
pub use table::ROWS;

/// Selects rows by name, in the order of the table; no names select all.
pub fn select(names: &[String]) -> Result<Vec<&'static Row>, String> {
    let known = || ROWS.iter().map(|row| row.name);
    if let Some(name) = names.iter().find(|name| known().all(|known| known != *name)) {
        let known: Vec<_> = known().collect();
        return Err(format!("no row `{name}`; there are: {}", known.join(", ")));
    }
    let wanted = |wanted: &str| names.is_empty() || names.iter().any(|name| name == wanted);
    Ok(ROWS.iter().filter(|row| wanted(row.name)).collect())
}

#[cfg(test)]
mod tests;
