//! The functions for applications: routes, forms, logins and signatures.

pub(in crate::features) mod cached;
mod form;
mod password;
mod serve;
mod signatures;
#[cfg(test)]
mod tests;

use std::rc::Rc;

use mlua::{Lua, Table};

use crate::script::host::Host;

pub(in crate::features) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    array_mt: &Table,
) -> mlua::Result<()> {
    serve::register(lua, host, kvdb, array_mt)?;
    password::register(lua, host, kvdb)?;
    signatures::register(lua, host, kvdb, array_mt)?;
    form::register(lua, host, kvdb, array_mt)
}
