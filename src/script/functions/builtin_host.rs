//! `@kvdb/host`: the functions that only the built-in modules have.

use std::rc::Rc;

use mlua::{Lua, Table, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::error::Error;
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::stack::raise;
use crate::script::random::Purpose;

pub(super) const NAME: &str = "@kvdb/host";

pub(super) fn table(lua: &Lua, host: &Rc<Host>) -> mlua::Result<Table> {
    let reject = |kind: fn(String) -> Error| {
        function(lua, host, move |host, lua, message: String| {
            host.rejections.borrow_mut().raised = Some(kind(message.clone()));
            Err::<(), _>(raise(lua, &message))
        })
    };
    let table = lua.create_table_from([
        ("invalid", reject(Error::Invalid)?),
        ("conflict", reject(Error::Conflict)?),
        ("revision", function(lua, host, |host, _, ()| Ok(host.session()?.txn.revision()))?),
        // Unlike `kvdb.now`, it advances during a fetch, as the time of TTLs does.
        ("now", function(lua, host, |host, _, ()| host.now().and_then(|_| host.expiry_time()))?),
        ("unique", function(lua, host, unique)?),
    ])?;
    table.set_readonly(true);
    Ok(table)
}

/// A new ID that stays the same when the call runs again, so that a fetch can contain it. Its random part tells apart calls
/// whose first runs saw the same time and revision.
fn unique(host: &Host, lua: &Lua, queue: Value) -> mlua::Result<String> {
    let (now, session) = (host.now()?, host.session()?);
    let revision = session.earlier.fetches.revision().unwrap_or(session.txn.revision());
    let queue = queue.as_string().map_or(0, |name| xxh3_64(&name.as_bytes()));
    let render = |bits| format!("{now}-{revision}-{:012}", bits % 1_000_000_000_000);
    Ok(host.random.draw(lua, Purpose::Job, queue, render))
}
