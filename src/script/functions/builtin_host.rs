//! `@kvdb/host`: the functions that only the built-in modules have.

use std::rc::Rc;

use mlua::{Lua, Table};

use crate::error::Error;
use crate::script::binding::function;
use crate::script::host::Host;
use crate::script::random::Purpose;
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
        ("unique", function(lua, host, |host, _, ()| unique(host))?),
    ])?;
    table.set_readonly(true);
    Ok(table)
}

/// A new ID that stays the same when the call runs again, so that a fetch can contain it. Its random part tells apart calls
/// whose first runs saw the same time and revision.
fn unique(host: &Host) -> mlua::Result<String> {
    let (now, session) = (host.now()?, host.session()?);
    let revision = session.fetches.revision().unwrap_or(session.txn.revision());
    let number = host.random.draw(Purpose::Job, u64::MAX) % 1_000_000_000_000;
    Ok(format!("{now}-{revision}-{number:012}"))
}
