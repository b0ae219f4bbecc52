//! `kvdb.live`, and the record of the inputs that a call reads besides rows.
//!
//! Reads of a plain table cannot be observed. So in a live call, `kvdb.req` gets its `headers` and `kvdb.var` its
//! `remote_addr` only when the script reads them.

use mlua::Lua;

use crate::script::host::{Host, Session};
use crate::script::kind::CallKind;
use crate::script::stack::raise;

/// `kvdb.live()`.
pub(super) fn live(host: &Host, lua: &Lua, (): ()) -> mlua::Result<()> {
    let session = &mut *host.session()?;
    // The source of a script's dry run has no mode yet.
    if session.kind == CallKind::DryRun(None) && session.request.app.is_none() {
        session.txn.forbid_writes();
    }
    if !session.txn.is_readonly() {
        return Err(raise(
            lua,
            "`kvdb.live` needs a read-only call: a GET of an app outside of `get_writes`, or a script that is uploaded as read-only",
        ));
    }
    session.inputs.is_live = true;
    Ok(())
}

impl Session {
    /// Returns true if the inputs that differ between clients must be kept out of plain tables.
    pub(super) fn tracks_inputs(&self) -> bool {
        self.inputs.is_live || self.kind.is_live_rerun()
    }
}
