//! The functions for applications: routes, forms, logins and signatures.

pub(super) mod cookies;
mod form;
mod password;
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
    kvdb.raw_set("cookie", function(lua, host, cookies::set)?)?;
    password::register(lua, host, kvdb)?;
    signatures::register(lua, host, kvdb, array_mt)?;
    form::register(lua, host, kvdb, array_mt)
}
