//! The functions for applications: routes, logins, indexes, jobs and outbound requests.

pub(super) mod cookies;
mod fetch;
mod form;
mod index;
pub(super) mod jobs;
mod live;
mod outbound;
mod password;
mod presign;
mod serve;
mod signatures;

use std::rc::Rc;

use mlua::{Lua, Table};

use crate::script::host::Host;
use crate::script::luau::binding::function;

/// Adds the functions to `kvdb`.
pub(super) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    array_mt: &Table,
) -> mlua::Result<()> {
    serve::register(lua, host, kvdb, array_mt)?;
    kvdb.raw_set("live", function(lua, host, live::live)?)?;
    kvdb.raw_set("cookie", function(lua, host, cookies::set)?)?;
    password::register(lua, host, kvdb)?;
    index::register(lua, host, kvdb, array_mt)?;
    jobs::register(lua, host, kvdb, array_mt)?;
    let mark = array_mt.clone();
    let fetch = function(lua, host, move |host, lua, args| fetch::fetch(host, lua, &mark, args))?;
    kvdb.raw_set("fetch", fetch)?;
    kvdb.raw_set("presign", function(lua, host, presign::presign)?)?;
    signatures::register(lua, host, kvdb, array_mt)?;
    form::register(lua, host, kvdb, array_mt)
}
