//! The JSON bodies of indexes and migrations.

pub use crate::kv::index::{Definition, IndexInfo, Rules, Verified};
pub use crate::kv::migration::{Migration, Start};
