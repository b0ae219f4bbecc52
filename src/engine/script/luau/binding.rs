//! Makes functions and tables that scripts can use.

use std::rc::Rc;

use mlua::{FromLuaMulti, Function, IntoLua, IntoLuaMulti, Lua, Table};

use crate::script::host::Host;

/// Makes a host function: a Rust function that scripts can call. It fails once the call has ended, and ends
/// the call if it runs out of memory.
pub(crate) fn function<A, R>(
    lua: &Lua,
    host: &Rc<Host>,
    body: impl Fn(&Host, &Lua, A) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function>
where
    A: FromLuaMulti,
    R: IntoLuaMulti,
{
    pure_function(lua, host, move |host, lua, args| {
        host.kept_modules.note_effect(lua);
        body(host, lua, args)
    })
}

/// The same for a function whose results depend only on its arguments, and that has no effect unless it warns. A module that
/// calls only such functions while it is loaded can be [kept](crate::script::kept_modules).
pub(crate) fn pure_function<A, R>(
    lua: &Lua,
    host: &Rc<Host>,
    body: impl Fn(&Host, &Lua, A) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function>
where
    A: FromLuaMulti,
    R: IntoLuaMulti,
{
    let host = Rc::clone(host);
    lua.create_function(move |lua, args: A| {
        host.budget.check_running()?;
        let results = body(&host, lua, args);
        if host.budget.sampler.is_on() {
            host.budget.sampler.watch(host.budget.fuel_used(), host.budget.limits());
            host.sample(lua, host.budget.is_sample_due());
        }
        results.map_err(|error| host.budget.check_limits(lua, error))
    })
}

/// Makes an empty table. The host function `read` answers each read of a field, and `write` handles each
/// write.
pub(in crate::script) fn proxy(lua: &Lua, read: Function, write: Function) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    freeze(lua, &table, read, write)?;
    Ok(table)
}

/// Makes a table read-only. `read`, a function or a table, answers reads of fields that it does not have, and `write`
/// handles writes of them.
pub(in crate::script) fn freeze(
    lua: &Lua,
    table: &Table,
    read: impl IntoLua,
    write: Function,
) -> mlua::Result<()> {
    let metatable = lua.create_table()?;
    metatable.raw_set("__index", read)?;
    metatable.raw_set("__newindex", write)?;
    metatable.raw_set("__metatable", false)?;
    metatable.set_readonly(true);
    table.set_metatable(Some(metatable))?;
    table.set_readonly(true);
    Ok(())
}
