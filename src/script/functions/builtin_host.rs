//! `@kvdb/host`: the functions that only the built-in modules have.

use std::rc::Rc;

use mlua::{Lua, Table};

use crate::error::Error;
use crate::script::binding::function;
use crate::script::host::Host;
use crate::script::stack::raise;

pub(super) const NAME: &str = "@kvdb/host";

pub(super) fn table(lua: &Lua, host: &Rc<Host>) -> mlua::Result<Table> {
    let reject = |kind: fn(String) -> Error| {
        function(lua, host, move |host, lua, message: String| {
            host.doubts.borrow_mut().rejection = Some(kind(message.clone()));
            Err::<(), _>(raise(lua, &message))
        })
    };
    let table = lua.create_table_from([
        ("invalid", reject(Error::Invalid)?),
        ("conflict", reject(Error::Conflict)?),
        ("revision", function(lua, host, |host, _, ()| Ok(host.session()?.txn.revision()))?),
        // Unlike `kvdb.now`, it advances during a fetch, as the time of TTLs does.
        ("now", function(lua, host, |host, _, ()| host.now().and_then(|_| host.expiry_time()))?),
    ])?;
    table.set_readonly(true);
    Ok(table)
}
