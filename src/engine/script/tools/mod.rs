//! The parts of `kvdb check` and `kvdb test` that need the engine.

pub(super) mod finding;
pub(super) mod hazards;
pub(super) mod lint;
pub(super) mod location;
pub(super) mod mistakes;
mod parameters;
pub(super) mod prefixes;
pub(super) mod test_file;
mod validators;
