//! The parts of `kvdb check` and `kvdb test` that need the engine.

pub mod finding;
pub mod hazards;
pub mod lint;
pub mod location;
pub mod mistakes;
mod parameters;
pub(crate) mod prefixes;
pub mod test_file;
mod validators;
