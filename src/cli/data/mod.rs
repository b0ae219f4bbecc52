//! The commands that read and write keys.

pub(super) mod batch;
pub(super) mod keys;
pub(super) mod list;
mod prefix;
mod printer;
pub(super) mod watch;
