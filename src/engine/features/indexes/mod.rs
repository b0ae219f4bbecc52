//! Secondary indexes over the JSON values under a key prefix.
//!
//! An index has an *entry* for each record: a row whose name is the index's number, the record's fields as a [mod@tuple], and
//! the record's key. [`Transaction`](crate::transaction::Transaction) updates the entries whenever it writes a key, so every writer
//! maintains them in its own command. A counted index also has a [tree] of counts.
//!
//! The [catalog] lists a bucket's indexes and their states. The leader [builds](build) and deletes them in steps.

// Each module uses only those before it.
mod path;
mod rules;

mod text;
mod tuple;

mod definition;
mod document;

mod catalog;
mod entries;
pub mod rank_cache;
mod rows;

mod cached_catalog;
mod leaf_counts;

mod partial;
mod survey;
mod tree;

mod maintain;
pub mod migration;
mod transaction_rows;

mod scan;

mod query;

pub mod build;
mod change;
pub mod erasure;
mod verify;
mod verify_cursor;

pub mod api;
pub mod eval;
pub(crate) mod lua;
pub mod parameters;

#[cfg(test)]
mod tests;

pub use catalog::{Catalog, IndexInfo, IndexName, IndexState};
pub use change::{Change, declared, switch};
pub use definition::{Definition, Field};
pub(super) use maintain::maintain;
pub use query::{Page, Paging, Query, Reader};
pub use rules::Rules;
pub use survey::Survey;
pub use text::fold;
pub use tuple::Scalar;
pub use verify::{Verified, verify};
