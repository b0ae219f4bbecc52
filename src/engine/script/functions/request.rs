//! The request that called the script: `kvdb.var` and `kvdb.req`.

use std::rc::Rc;

use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use mlua::{Function, Lua, Table, Value};
use smol_str::SmolStr;

use super::{cookies, headers};
use crate::script::arguments::{lua_string, string_or_none};
use crate::script::call::REMOTE_ADDR;
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::raw::{Slot, Stack, with_stack};
use crate::script::session::Session;

/// Approximate memory of a field besides its name and value, in bytes.
const FIELD_BYTES: usize = 64;

/// The approximate size of `kvdb.var`.
pub(super) fn vars_bytes(session: &Session) -> usize {
    session.vars.iter().map(|(name, value)| FIELD_BYTES + name.len() + value.len()).sum()
}

/// Pushes `kvdb.var`.
pub(super) fn push_vars(
    stack: &mut Stack<'_>,
    session: &Session,
    metatable: &Table,
) -> mlua::Result<Slot> {
    let (table, is_tracked) = (stack.push_record(session.vars.len()), session.tracks_inputs());
    for (name, value) in session.vars.iter() {
        if !is_tracked || name != REMOTE_ADDR {
            stack.set_text(table, name, value);
        }
    }
    if is_tracked || session.observed.is_cached() {
        stack.push_reference(metatable)?;
        stack.pop_metatable(table);
    }
    Ok(table)
}

/// Makes the metatable of a live or cached call's `kvdb.var`, which notices a read of the client's address.
pub(super) fn vars_metatable(lua: &Lua, host: &Rc<Host>) -> mlua::Result<Table> {
    let read = function(lua, host, |host, lua, (_, name): (Value, Value)| {
        if name.as_string().is_none_or(|name| name != REMOTE_ADDR) {
            return Ok(Value::Nil);
        }
        host.check_address(lua)?;
        let mut session = host.session()?;
        session.observed.inputs.is_personal = true;
        session.vars.get(REMOTE_ADDR).map_or(Ok(Value::Nil), |address| lua_string(lua, address))
    })?;
    reading_by(lua, read)
}

fn reading_by(lua: &Lua, read: Function) -> mlua::Result<Table> {
    let metatable = lua.create_table_from([("__index", read)])?;
    metatable.set_readonly(true);
    Ok(metatable)
}

/// Makes the metatable of `kvdb.req`, which makes `json` and the fields of apps when they are first read.
pub(super) fn metatable(
    lua: &Lua,
    host: &Rc<Host>,
    json: &Table,
    headers_mt: Table,
) -> mlua::Result<Table> {
    let decode: Function = json.raw_get("decode")?;
    let missing_cookie = function(lua, host, |host, lua, (_, name): (Value, Value)| {
        let Some(name) = string_or_none(&name) else { return Ok(()) };
        host.check_listed(lua, "cookie", &name)
    })?;
    let cookies_mt = reading_by(lua, missing_cookie)?;
    let read = function(lua, host, move |host, lua, (request, name): (Table, Value)| {
        if let Some(value) =
            lazy_field(lua, &mut *host.session()?, &name, [&cookies_mt, &headers_mt])?
        {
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
            host.session()?.response.abort(400, message.into());
            return Err(host.budget.stop());
        }
        request.raw_set(name, &value)?;
        Ok(value)
    })?;
    reading_by(lua, read)
}

fn lazy_field(
    lua: &Lua,
    session: &mut Session,
    name: &Value,
    [cookies_mt, headers_mt]: [&Table; 2],
) -> mlua::Result<Option<Value>> {
    let Some(name) = name.as_string() else { return Ok(None) };
    let is_tracked = session.tracks_inputs();
    let (is_cached, request, inputs) =
        (session.observed.is_cached(), &session.request, &mut session.observed.inputs);
    Ok(Some(match (&*name.as_bytes(), &request.app) {
        (b"base", Some(app)) => lua_string(lua, &app.base)?,
        (b"raw_path", Some(app)) => {
            lua_string(lua, app.raw_path.as_ref().unwrap_or(&request.path))?
        }
        (b"query", Some(app)) => lua_string(lua, &app.query)?,
        (b"cookies", Some(_)) => {
            inputs.is_personal |= !mutant::is(Mutant::LiveSharesCookies);
            let cookies = cookies::of_request(lua, request)?;
            cookies.set_metatable(is_cached.then(|| cookies_mt.clone()))?;
            Value::Table(cookies)
        }
        (b"headers", _) if is_tracked => {
            inputs.is_personal = true;
            with_stack(lua, (), |stack| {
                let table = stack.push_table(0);
                headers::set_all(stack, table, request);
                stack.push_reference(headers_mt)?;
                stack.pop_metatable(table);
                Ok(())
            })?
            .1
        }
        _ => return Ok(None),
    }))
}

/// The approximate size of `kvdb.req`.
pub(super) fn request_bytes(Session { request, .. }: &Session) -> usize {
    let header = |(name, value): &(SmolStr, SmolStr)| FIELD_BYTES + name.len() + value.len();
    request.path.len() + request.body.len() + request.headers.iter().map(header).sum::<usize>()
}

/// Pushes `kvdb.req`.
pub(super) fn push_request(
    host: &Host,
    stack: &mut Stack<'_>,
    session: &Session,
    [metatable, of_headers]: [&Table; 2],
) -> mlua::Result<Slot> {
    let (table, request) = (stack.push_table(0), &session.request);
    stack.set_text(table, "method", &request.method);
    stack.set_text(table, "path", &request.path);
    if !session.tracks_inputs() {
        stack.push_text("headers");
        headers::push(host, stack, session, of_headers)?;
        stack.pop_field(table);
    }
    stack.set_text(table, "body", &request.body);
    stack.push_reference(metatable)?;
    stack.pop_metatable(table);
    Ok(table)
}
