//! Keeps the digits of a JSON number that no float holds, until the script assigns its field.
//!
//! The script sees the nearest float, and may assign the very same float. Luau reports no assignment to an existing field. So
//! the decoder wraps a table that has such a number in a *proxy*: a frozen table whose metatable forwards each access
//! (`json_proxy.luau`). The proxy's only field holds its state: the real table, the original texts by key, and the table's
//! original length. Other tables pay nothing for this.
//!
//! A host function that reads a script's table must first call [`unwrapped`](crate::script::value::unwrapped).

use std::rc::Rc;

use mlua::{Function, Lua, LuaString, Table, Value};

use super::json_origins;
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::raw::{PROXY_STATE, with_detour};
use crate::script::luau::stack::{LIBRARY, raise};
use crate::script::luau::{compile, compiled};

/// The registry keys of the results of `json_proxy.luau`.
const METATABLE: &str = "JSON proxy";
const NOTE_TEXT: &str = "JSON digits";
const COPIED: &str = "the assigned number has more digits than Lua keeps, so it cannot be told from similar ones: store integers from 2^63 as strings";

/// Makes the metatable, and teaches the standard library to look through a proxy.
pub(super) fn install(lua: &Lua, host: &Rc<Host>) -> mlua::Result<()> {
    const SOURCE: &str = include_str!("json_proxy.luau");
    let detour = |_: &Host, lua: &Lua, (original, other): (Function, Function)| {
        with_detour(lua, &original, &other)
    };
    let reject_copy = |_: &Host, lua: &Lua, ()| Err::<(), _>(raise(lua, COPIED));
    let helpers = lua.create_table_from([
        ("detour", function(lua, host, detour)?),
        ("bind", function(lua, host, |_, _, (proxy, metatable)| bind(&proxy, metatable))?),
        ("reject_copy", function(lua, host, reject_copy)?),
    ])?;
    helpers.raw_set("state", PROXY_STATE)?;
    let bytecode = compiled::bytecode(SOURCE, || compile::compile(SOURCE))?;
    let (metatable, note_text): (Table, Function) =
        compile::load_bytecode(lua, LIBRARY, &bytecode)?.call(helpers)?;
    lua.set_named_registry_value(NOTE_TEXT, note_text)?;
    lua.set_named_registry_value(METATABLE, metatable)
}

/// Notes a text that the script has parsed by itself, if it is a long integer. The script may assign it to a proxy's field.
pub(super) fn note_parsed(
    host: &Host,
    lua: &Lua,
    (float, text): (f64, LuaString),
) -> mlua::Result<()> {
    let bytes = text.as_bytes();
    let number = bytes.trim_ascii();
    let digits = number.strip_prefix(b"-").unwrap_or(number);
    if float.abs() < i64::MAX as f64
        || digits.starts_with(b"0")
        || !digits.iter().all(u8::is_ascii_digit)
    {
        return Ok(());
    }
    host.kept_modules.note_effect(lua);
    let note: Function = lua.named_registry_value(NOTE_TEXT)?;
    note.call((json_origins::origins(host, lua)?, float, lua.create_string(number)?))
}

/// Sets a proxy's metatable. The proxy is frozen, because Luau's inlined `table.insert` would otherwise write into it.
fn bind(proxy: &Table, metatable: Table) -> mlua::Result<()> {
    proxy.set_readonly(false);
    let result = proxy.set_metatable(Some(metatable));
    proxy.set_readonly(true);
    result
}

/// Makes the proxy of a decoded table.
pub(super) fn wrap(host: &Host, lua: &Lua, fields: &Value, texts: &Table) -> mlua::Result<Table> {
    let state = lua.create_table_with_capacity(4, 0)?;
    state.raw_push(fields)?;
    state.raw_push(texts)?;
    state.raw_push(fields.as_table().map(Table::raw_len))?;
    state.raw_push(json_origins::origins(host, lua)?)?;
    let proxy = lua.create_table_from([(PROXY_STATE, state)])?;
    bind(&proxy, lua.named_registry_value(METATABLE)?).map(|()| proxy)
}

/// Returns the real table and its original texts, if the value is a proxy. An array whose length has changed has no texts,
/// because its items may have moved.
pub(super) fn open(value: &Value) -> mlua::Result<Option<(Table, Option<Table>)>> {
    let Some(proxy) = value.as_table() else { return Ok(None) };
    let Some(state) = proxy.raw_get::<Option<Table>>(PROXY_STATE)? else { return Ok(None) };
    let (fields, texts, length): (Table, Table, usize) =
        (state.raw_get(1)?, state.raw_get(2)?, state.raw_get(3)?);
    let texts = (fields.raw_len() == length).then_some(texts);
    Ok(Some((fields, texts)))
}

/// The original text of a field, if the field still has the nearest float.
pub(super) fn text_of(
    texts: &Table,
    key: &Value,
    value: &Value,
) -> mlua::Result<Option<LuaString>> {
    let Value::String(text) = texts.raw_get(key)? else { return Ok(None) };
    let float = value.as_number().or(value.as_integer().map(|int| int as f64));
    let is_same = text.to_str()?.parse().ok() == float;
    Ok(is_same.then_some(text))
}
