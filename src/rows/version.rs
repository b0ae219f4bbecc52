//! The version of the protocol: of the messages between nodes, and of what the log and the state hold.
//!
//! A binary has one number, [`VERSION`]: the newest that it knows. The *cluster version* is the one that the members use. It
//! is a row of the replicated state, so it takes effect on every node at the same entry of the log. An operator raises it once
//! every member has the new binary (`kvdb cluster version --raise`). Until then nothing is proposed, stored or sent that the
//! previous release does not know, and its binary can come back.
//!
//! A cluster below [`FLOOR`] serves nobody. Its leader raises it by a log entry first, so no request is evaluated at a lower
//! version, and nodes whose binary knows less are refused. Only old log entries are still applied under their own version.
//! `docs/internals/data-format.md` says what each version stores.
//!
//! # How to change a message or a row
//!
//! Never add a field to a type that is stored or sent, and never reorder one: an older binary would read something
//! else, or refuse the whole value. Instead:
//!
//! 1. Raise [`VERSION`].
//! 2. Give the new type a layout number of its own, the first byte of its encoding (`encoding::encode_as`). Its reader
//!    takes all layouts. On the wire, a new type gets a new path.
//! 3. Write the new layout, effect or table only if the cluster's version has it; and so for every correction that
//!    changes what `kv::apply` writes. Otherwise nodes of two versions would store different states.
//! 4. Files that only their own node reads are migrated when it starts; rows of the state by commands.
//! 5. In the next release, raise [`FLOOR`] and delete the tests of step 3, except those in `kv::apply`.

use crate::error::{Error, Result};

/// The newest version that this binary knows.
pub const VERSION: u32 = 9;
/// The oldest version at which a cluster serves: that of the previous release.
pub const FLOOR: u32 = 8;
/// From this version on, the build of a unique index looks for duplicates in a scan at its end.
pub const UNIQUE_SCANS: u32 = 9;
/// Entries from this version on record where the last terms began.
pub const TERM_CHANGES: u32 = 8;
/// In entries from this version on, a deleted bucket's revision raises only the next bucket of its name.
pub const LAST_REVISIONS: u32 = 7;
/// The version of a state, a directory or a peer that names none.
pub const FIRST: u32 = 1;

/// Fails if this binary does not know a version that the cluster works by.
pub fn check_known(cluster: u32) -> Result<()> {
    if cluster <= VERSION {
        return Ok(());
    }
    Err(Error::Conflict(format!(
        "the cluster works by version {cluster}, and this binary knows versions up to {VERSION}: install a newer one"
    )))
}
