//! JSON records: `kvdb.json.get`, `kvdb.json.set` and `kvdb.json.array`. Unlike `kvdb.get` and `kvdb.set`, they raise errors.

use std::rc::Rc;

use mlua::{Function, IntoLuaMulti, Lua, Table, Value};

use super::key_options::KeyOptions;
use super::{json, keys};
use crate::policy::permission::Permission;
use crate::script::arguments::{Options, wrong_type};
use crate::script::host::Host;
use crate::script::luau::binding::{function, pure_function};
use crate::script::luau::fallible;
use crate::script::luau::raw::{Argument, Results};
use crate::script::luau::stack::raise;

/// Adds the functions to `kvdb.json`.
pub(super) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    json: &Table,
    array_mt: &Table,
    info_mt: &Table,
) -> mlua::Result<()> {
    let (mark, info) = (array_mt.clone(), info_mt.clone());
    let get = move |host: &Host, lua: &Lua, (key, options): (Argument, Value)| {
        if !options.is_nil() {
            KeyOptions::of_surplus(
                host,
                &Options { lua, function: "json.get", names: &[] },
                &info,
                &options,
            )?;
        }
        get(host, lua, &mark, key)
    };
    json.raw_set("get", function(lua, host, get)?)?;
    let (mark, info_mt) = (array_mt.clone(), info_mt.clone());
    json.raw_set(
        "set",
        function(lua, host, move |host, lua, args| set(host, lua, (&mark, &info_mt), args))?,
    )?;
    // Luau's own function protects frozen tables and their metatables.
    let (mark, set_metatable): (_, Function) =
        (array_mt.clone(), fallible::globals(lua)?.get("setmetatable")?);
    let array = move |_: &Host, lua: &Lua, table: Value| match table {
        Value::Nil => set_metatable.call::<Value>((lua.create_table()?, &mark)),
        Value::Table(_) => set_metatable.call((table, &mark)),
        other => Err(wrong_type(lua, "json.array", 1, "table", &other)),
    };
    json.raw_set("array", pure_function(lua, host, array)?)
}

fn get(host: &Host, lua: &Lua, array_mt: &Table, key: Argument) -> mlua::Result<Results> {
    let name = host.key_text(lua, "json.get", key)?;
    let key = host.session()?.key(name, Permission::Read);
    let key = host.or_raise(lua, "json.get", key)?;
    let found = host.session()?.txn.get(&key);
    host.budget.charge(1)?;
    let Some(record) = host.or_raise(lua, "json.get", found)? else {
        return Value::Nil.into_lua_multi(lua).map(Results::from);
    };
    host.budget.charge_bytes(record.value.len())?;
    json::to_results(host, lua, array_mt, &record.value, false)?
        .map_err(|why| raise(lua, &format!("`kvdb.json.get`: the value is not JSON: {why}")))
}

fn set(
    host: &Host,
    lua: &Lua,
    (array_mt, info_mt): (&Table, &Table),
    (key, value, options): (Argument, Value, Value),
) -> mlua::Result<()> {
    let name = host.key_text(lua, "json.set", key)?;
    if value.is_nil() {
        return Err(raise(
            lua,
            "`kvdb.json.set`: the value is nil; use `kvdb.delete`, or `kvdb.json.null`",
        ));
    }
    let mut options = KeyOptions::of_set(lua, "json.set", info_mt, &options)?;
    options.content_type.get_or_insert_with(|| "application/json".to_owned());
    let text = json::to_text(host, lua, array_mt, &value)?;
    let text = text.map_err(|why| raise(lua, &format!("`kvdb.json.set`: {why}")))?;
    let done = {
        let session = &mut *host.session()?;
        let key = session.key(name, Permission::Write);
        key.and_then(|key| {
            keys::put(session, &key, &text, options, host.budget.limits().value_bytes)
        })
    };
    host.or_raise(lua, "json.set", done)
}
