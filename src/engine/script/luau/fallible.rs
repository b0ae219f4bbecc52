//! Calls of mlua at the memory limit, with fallible versions of the methods that panic there. Clippy rejects those.
//!
//! mlua keeps each value that Rust refers to in a slot of a Lua stack. A method that returns such a value without a
//! `Result` panics if this stack cannot grow.

#![expect(clippy::disallowed_methods, reason = "this module wraps them")]

use mlua::{Function, Lua, MultiValue, Table, Value};

/// The registry key of the shared globals.
const GLOBALS: &str = "globals";

/// Prepares a new VM, before it has a memory limit.
pub(in crate::script) fn install(lua: &Lua) -> mlua::Result<()> {
    // Keeps this message interned: Luau cannot handle a failure to allocate it for a coroutine that it refuses to resume.
    lua.set_named_registry_value("C stack overflow", true)?;
    lua.set_named_registry_value(GLOBALS, lua.globals())
}

/// Returns the globals that all scripts share.
pub(in crate::script) fn globals(lua: &Lua) -> mlua::Result<Table> {
    lua.named_registry_value(GLOBALS)
}

/// Returns true if a table has this metatable.
pub(crate) fn has_metatable(lua: &Lua, table: &Table, metatable: &Table) -> mlua::Result<bool> {
    // Leaves a free slot for the next line.
    drop(without_memory_limit(lua, 0, || lua.create_string(""))?);
    Ok(table.metatable().as_ref() == Some(metatable))
}

/// The size up to which [`without_memory_limit`] lifts the limit, in bytes.
const SMALL_BYTES: usize = 4 << 10;

/// Runs `make`, which creates strings and tables of about that many bytes, without the memory limit if they
/// are small.
///
/// With a limit, mlua makes each string and each table in a protected call, which takes several times as long
/// as making it. The limit can be exceeded by [`SMALL_BYTES`], or by the tables of that much JSON, and only
/// once: the next allocation meets it.
pub(crate) fn without_memory_limit<T>(
    lua: &Lua,
    bytes: usize,
    make: impl FnOnce() -> mlua::Result<T>,
) -> mlua::Result<T> {
    lifting_memory_limit(lua, bytes, |_| make())
}

/// The same, and tells `make` whether the limit is lifted.
pub(in crate::script) fn lifting_memory_limit<T>(
    lua: &Lua,
    bytes: usize,
    make: impl FnOnce(bool) -> mlua::Result<T>,
) -> mlua::Result<T> {
    if bytes > SMALL_BYTES {
        return make(false);
    }
    let limit = lua.set_memory_limit(0)?;
    if limit > 0 && lua.used_memory() > limit {
        lua.set_memory_limit(limit)?;
        return make(false);
    }
    let made = make(true);
    lua.set_memory_limit(limit)?;
    made
}

/// Calls a function of Luau's library without the memory limit. It must allocate little, and run no script code.
pub(in crate::script) fn call_unlimited(
    lua: &Lua,
    (function, argument): (Function, Value),
) -> mlua::Result<MultiValue> {
    let limit = lua.set_memory_limit(0)?;
    let results = function.call(argument);
    lua.set_memory_limit(limit)?;
    results
}

/// Runs the work of a cache, whose memory does not count towards the call's limit.
pub(in crate::script) fn unmetered<T>(
    lua: &Lua,
    work: impl FnOnce() -> mlua::Result<T>,
) -> mlua::Result<T> {
    let (limit, used) = (lua.set_memory_limit(0)?, lua.used_memory());
    let result = work();
    if limit > 0 {
        lua.set_memory_limit(limit + lua.used_memory().saturating_sub(used))?;
    }
    result
}
