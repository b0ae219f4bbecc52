//! The functions that scripts call.
//!
//! This module builds the table `kvdb`; the other functions are in its submodules. A function of the database
//! first checks its arguments, then the permission of the script, and then asks the transaction.
//!
//! There are three kinds of failure:
//! - A wrong argument, such as a table for a key, is a Lua error.
//! - If the data or the permissions refuse an operation, the function returns a message if the script looks at
//!   it, and otherwise raises it.
//! - A limit, or damaged data, ends the call.

pub(crate) mod checks;
pub(crate) mod continuation;
mod cookies;
pub(crate) mod encoding;
pub(crate) mod headers;
mod input;
pub(crate) mod json;
mod json_encoder;
pub(crate) mod json_origins;
mod json_proxy;
mod key_options;
mod key_parts;
mod keys;
mod library;
pub(crate) mod list;
mod log;
mod numbers;
mod packing;
mod records;
mod request;
mod require;
pub(crate) mod response;
mod tokens;
mod zones;

use std::rc::Rc;

use kvdb_rows::error::Error;
use mlua::{Lua, Table, Value};

pub(super) use self::checks::globals_metatable;
pub(super) use self::library::replace_library;
pub(super) use self::require::{relative_name, require};
use super::arguments::string_or_none;
use super::host::Host;
use super::luau::binding::{freeze, function};
use super::luau::fallible;
use super::luau::raw::{Argument, Results, Slot, Stack, results};
use super::luau::stack::raise;

/// Makes `kvdb`.
pub(super) fn kvdb(lua: &Lua, host: &Rc<Host>) -> mlua::Result<Table> {
    let headers_mt = headers::install(lua, host, &fallible::globals(lua)?)?;
    json_proxy::install(lua, host)?;
    let kvdb = lua.create_table()?;
    let info_mt = keys::info_metatable(lua, host)?;
    keys::register(lua, host, &kvdb, &info_mt)?;
    let array_mt = lua.create_table()?;
    kvdb.raw_set("now", function(lua, host, |host, _, ()| host.now())?)?;
    let strict = |host: &Host, _: &Lua, ()| {
        host.is_strict.set(true);
        Ok(())
    };
    kvdb.raw_set("strict", function(lua, host, strict)?)?;
    tokens::register(lua, host, &kvdb)?;
    numbers::register(lua, host, &kvdb)?;
    let json = json::table(lua, host, array_mt.clone())?;
    records::register(lua, host, &json, &array_mt, &info_mt)?;
    list::register(lua, host, (&kvdb, &json), &array_mt)?;
    json.set_readonly(true);
    key_parts::register(lua, host, &kvdb, &info_mt)?;
    kvdb.raw_set("cookie", function(lua, host, cookies::set)?)?;

    let req_mt = request::metatable(lua, host, &json, headers_mt.clone())?;
    let var_mt = request::vars_metatable(lua, host)?;
    kvdb.raw_set("json", json)?;
    encoding::register(lua, host, &kvdb)?;
    response::register(lua, host, &kvdb, &info_mt)?;
    log::register(lua, host, &kvdb, &info_mt)?;
    input::register(lua, host, &kvdb, &array_mt)?;
    host.register_features(lua, &kvdb, &array_mt)?;
    checks::install(lua, host, &kvdb, info_mt)?;
    let read = function(lua, host, move |host, lua, (fields, name): (Table, Argument)| {
        field(host, lua, fields, &name, [&req_mt, &headers_mt, &var_mt, &array_mt])
    })?;
    let fields = lua.create_table()?;
    fields.set_metatable(Some(lua.create_table_from([("__index", read)])?))?;
    let write = function(lua, host, |host, lua, (_, name, value): (Value, Value, Value)| {
        assign(host, lua, &name, &value)
    })?;
    freeze(lua, &kvdb, fields, write)?;
    Ok(kvdb)
}

/// Reads a field of `kvdb` that differs from call to call. A table is kept in `fields` until the call ends: there the
/// machine finds it without calling this function again.
fn field(
    host: &Host,
    lua: &Lua,
    fields: Table,
    name: &Argument,
    [req_mt, headers_mt, var_mt, array_mt]: [&Table; 4],
) -> mlua::Result<Results> {
    let just = |value| results(lua, 0, |stack| stack.push(&value));
    let Argument::Text(name) = name else { return just(Value::Nil) };
    if let Some(table) = host.kept_modules.hidden_field(name)? {
        return just(Value::Table(table));
    }
    let session = &mut *host.session()?;
    let keep = |bytes, push: &dyn Fn(&mut Stack<'_>) -> mlua::Result<Slot>| {
        results(lua, bytes, |stack| {
            let (table, kept) = (push(stack)?, stack.push_reference(&fields)?);
            stack.push_text(name);
            stack.push_copy(table);
            stack.pop_field(kept);
            stack.remove_from(kept);
            Ok(())
        })
    };
    let form_error = session.request.app.as_ref().and_then(|app| app.form_error.as_ref());
    let table = match (&name[..], form_error, session.kind.job()) {
        (b"status", ..) => return just(response::read_status(session)),
        (b"var", Some(why), _) => return Err(host.budget.fail(Error::invalid(why))),
        (b"var", None, _) => {
            keep(request::vars_bytes(session), &|stack| request::push_vars(stack, session, var_mt))
        }
        (b"req", ..) => keep(request::request_bytes(session), &|stack| {
            request::push_request(host, stack, session, [req_mt, headers_mt])
        }),
        (b"job", _, Some(job)) => {
            let context = host.job_table(lua, array_mt, job)?;
            keep(0, &|stack| stack.push_reference(&context))
        }
        _ => return just(Value::Nil),
    };
    // Also after an error, which may have come after the table was kept.
    session.fields = Some(fields);
    table
}

fn assign(host: &Host, lua: &Lua, name: &Value, value: &Value) -> mlua::Result<()> {
    match string_or_none(name).as_deref() {
        Some("status") => response::write_status(host, lua, value),
        name => Err(raise(lua, &format!("`kvdb.{}` cannot be assigned", name.unwrap_or("?")))),
    }
}
