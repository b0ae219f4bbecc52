//! The parts that all commands share: options, input, output and errors.

pub(super) mod connection;
pub(super) mod error;
pub(super) mod io;
pub(super) mod key_encoding;
pub(super) mod progress;
pub(super) mod revisions;
pub(super) mod shell;
pub(super) mod signals;
pub(super) mod table;
pub(super) mod time;
