//! `kvdb.live`, and the record of the inputs that a call reads besides rows.
//!
//! Reads of a plain table cannot be observed. So in a live call, `kvdb.req` gets its `headers` and `kvdb.var` its
//! `remote_addr` only when the script reads them.

use std::rc::Rc;

use mlua::{Lua, Table};

use crate::script::host::Host;
use crate::script::kind::CallKind;
use crate::script::luau::binding::function;
use crate::script::luau::stack::raise;

/// `kvdb.live()`.
fn live(host: &Host, lua: &Lua, (): ()) -> mlua::Result<()> {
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
    session.observed.inputs.is_live = true;
    Ok(())
}

pub(in crate::features) fn register(lua: &Lua, host: &Rc<Host>, kvdb: &Table) -> mlua::Result<()> {
    kvdb.raw_set("live", function(lua, host, live)?)
}
