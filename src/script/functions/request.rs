//! The request that called the script: `kvdb.var` and `kvdb.req`.

use std::rc::Rc;

use bytes::Bytes;
use mlua::{Function, Lua, Table, Value};

use super::cookies;
use crate::script::arguments::lua_string;
use crate::script::binding::function;
use crate::script::call::HttpRequest;
use crate::script::fallible::without_memory_limit;
use crate::script::host::{Host, Session};
use crate::script::value::pushed;

/// Memory of a variable in the machine besides its text, in bytes.
const VAR_OVERHEAD: usize = 96;

/// Makes `kvdb.var`.
pub(super) fn vars(session: &Session, lua: &Lua) -> mlua::Result<Table> {
    let cost = |(name, value): (&String, &Bytes)| name.len() + value.len() + VAR_OVERHEAD;
    let bytes: usize = session.vars.iter().map(cost).sum();
    let vars = session.vars.iter().map(|(name, value)| (name.as_str(), pushed(value)));
    without_memory_limit(lua, bytes, || lua.create_table_from(vars))
}

/// Makes the metatable of `kvdb.req`, which makes `json` and the fields of apps when they are first read.
pub(super) fn metatable(lua: &Lua, host: &Rc<Host>, json: &Table) -> mlua::Result<Table> {
    let decode: Function = json.raw_get("decode")?;
    let read = function(lua, host, move |host, lua, (request, name): (Table, Value)| {
        if let Some(value) = app_field(lua, &host.session()?.request, &name)? {
            request.raw_set(name, &value)?;
            return Ok(value);
        }
        let body = host.session()?.request.body.clone();
        if body.is_empty() || name.as_string().is_none_or(|name| name != "json") {
            return Ok(Value::Nil);
        }
        let (value, error): (Value, Option<String>) = decode.call(lua.create_string(&body)?)?;
        if let Some(error) = error {
            // The caller's mistake, not the script's.
            let message = format!("the body is not JSON: {error}\n");
            host.session()?.answer.abort(400, message.into());
            return Err(host.budget.stop());
        }
        request.raw_set(name, &value)?;
        Ok(value)
    })?;
    let metatable = lua.create_table()?;
    metatable.raw_set("__index", read)?;
    metatable.set_readonly(true);
    Ok(metatable)
}

fn app_field(lua: &Lua, request: &HttpRequest, name: &Value) -> mlua::Result<Option<Value>> {
    let (Some(app), Some(name)) = (&request.app, name.as_string()) else { return Ok(None) };
    Ok(Some(match &*name.as_bytes() {
        b"base" => lua_string(lua, &app.base)?,
        b"query" => lua_string(lua, &app.query)?,
        b"cookies" => Value::Table(cookies::of_request(lua, request)?),
        _ => return Ok(None),
    }))
}

/// Makes `kvdb.req`.
pub(super) fn request(session: &Session, lua: &Lua, metatable: &Table) -> mlua::Result<Table> {
    let headers = lua.create_table()?;
    for (name, value) in session.request.headers.iter() {
        // HTTP allows a header to come several times; its values then are one list.
        let value = match headers.raw_get::<Option<String>>(name.as_str())? {
            Some(first) if name == "cookie" => format!("{first}; {value}"),
            Some(first) => format!("{first}, {value}"),
            None => value.clone(),
        };
        headers.raw_set(name.as_str(), value)?;
    }
    let table = lua.create_table()?;
    table.raw_set("method", session.request.method.as_str())?;
    table.raw_set("path", session.request.path.as_str())?;
    table.raw_set("headers", headers)?;
    table.raw_set("body", lua.create_string(&session.request.body)?)?;
    table.set_metatable(Some(metatable.clone()))?;
    Ok(table)
}
