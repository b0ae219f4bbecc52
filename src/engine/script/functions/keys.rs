//! Functions for keys: `kvdb.get`, `kvdb.set`, `kvdb.incr`, `kvdb.expire` and `kvdb.delete`.

use std::rc::Rc;

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{Key, Record};
use mlua::{FromLuaMulti, Function, IntoLuaMulti, Lua, Table, Value};

use super::key_options::KeyOptions;
use crate::policy::permission::Permission;
use crate::script::arguments::{self, Options, lua_string, wrong_type};
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::budget::OrMessage;
use crate::script::luau::raw::{Argument, Results, Stack, results};
use crate::script::session::Session;
use crate::script::{CallKind, numbers, value};
use crate::transaction::Lifetime;
use crate::values::number::Number;

/// Makes the metatable of the `info` tables that `kvdb.get` returns as its second result.
///
/// The metatable tells them from other tables. A script that writes `kvdb.say(kvdb.get(key))` or
/// `kvdb.set(to, kvdb.get(from))` means only the value: functions with this metatable at hand ignore the
/// `info`.
pub(super) fn info_metatable(lua: &Lua, host: &Rc<Host>) -> mlua::Result<Table> {
    // On a cached path, `ttl` is computed when it is read. Otherwise each read of a session would end its response in a second.
    let late_ttl = function(lua, host, |host, _, (info, name): (Table, Value)| {
        let is_ttl = name.as_string().is_some_and(|name| name == "ttl")
            && host.session()?.observed.is_cached();
        let expires_at: Option<u64> = if is_ttl { info.raw_get("expires_at")? } else { None };
        expires_at.map(|at| seconds_left(host, at)).transpose()
    })?;
    let metatable = lua.create_table_from([("__index", late_ttl)])?;
    metatable.raw_set("__metatable", false)?;
    metatable.set_readonly(true);
    Ok(metatable)
}

/// Adds the functions to `kvdb`.
pub(super) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    info_mt: &Table,
) -> mlua::Result<()> {
    kvdb.raw_set("get", with_info(lua, host, info_mt, get)?)?;
    kvdb.raw_set("set", with_info(lua, host, info_mt, set)?)?;
    kvdb.raw_set("incr", with_info(lua, host, info_mt, incr)?)?;
    kvdb.raw_set("expire", function(lua, host, expire)?)?;
    kvdb.raw_set("delete", with_info(lua, host, info_mt, delete)?)
}

fn with_info<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    host: &Rc<Host>,
    info_mt: &Table,
    body: impl Fn(&Host, &Lua, &Table, A) -> mlua::Result<R> + 'static,
) -> mlua::Result<Function> {
    let info_mt = info_mt.clone();
    function(lua, host, move |host, lua, args| body(host, lua, &info_mt, args))
}

/// Returns value and `info`, only nil if there is no key, or nil, nil and a message. There are no more
/// results than that, so that `kvdb.say(kvdb.get(key))` prints a single `nil`.
fn get(
    host: &Host,
    lua: &Lua,
    info_mt: &Table,
    (key, options): (Argument, Value),
) -> mlua::Result<Results> {
    let key = host.key(lua, "get", key, Permission::Read)?;
    if !options.is_nil() {
        let known = Options { lua, function: "get", names: &[] };
        KeyOptions::of_surplus(host, &known, info_mt, &options)?;
    }
    let key = match key {
        Ok(key) => key,
        Err(error) => return get_error(lua, &error),
    };
    let found = host.session()?.txn.get(&key);
    match host.read_or_message(lua, "get", found)? {
        Ok(None) => {
            host.budget.charge(1)?;
            results(lua, 0, |stack| stack.push(&Value::Nil))
        }
        Ok(Some(record)) => {
            host.budget.charge_bytes(record.value.len())?;
            let is_eager = record.expires_at.is_some() && !host.session()?.observed.is_cached();
            let expires_at = record.expires_at.filter(|_| is_eager);
            let ttl = expires_at.map(|at| seconds_left(host, at)).transpose()?;
            let is_alone = host.layout.get().is_some_and(|layout| layout.wants_one_result(lua));
            results(lua, record.value.len(), |stack| {
                stack.push_text(&record.value);
                if is_alone { Ok(()) } else { push_info(stack, info_mt, &record, ttl) }
            })
        }
        Err(error) => get_error(lua, &error),
    }
}

/// The value of `info.ttl`, which counts down in whole seconds.
fn seconds_left(host: &Host, expires_at: u64) -> mlua::Result<u64> {
    let now = host.expiry_time()?;
    host.note_change(now + expires_at.saturating_sub(now + 1) % 1000 + 1)?;
    Ok(expires_at.saturating_sub(now).div_ceil(1000))
}

fn get_error(lua: &Lua, error: &str) -> mlua::Result<Results> {
    results(lua, error.len(), |stack| {
        stack.push(&Value::Nil)?;
        stack.push(&Value::Nil)?;
        stack.push_text(error);
        Ok(())
    })
}

fn push_info(
    stack: &mut Stack<'_>,
    info_mt: &Table,
    record: &Record,
    ttl: Option<u64>,
) -> mlua::Result<()> {
    let info = stack.push_record(1);
    stack.set_number(info, "version", record.version);
    if let Some(expires_at) = record.expires_at {
        stack.set_number(info, "expires_at", expires_at);
    }
    if let Some(ttl) = ttl {
        stack.set_number(info, "ttl", ttl);
    }
    if let Some(content_type) = &record.content_type {
        stack.set_text(info, "type", content_type);
    }
    stack.push_reference(info_mt)?;
    stack.pop_metatable(info);
    Ok(())
}

fn set(
    host: &Host,
    lua: &Lua,
    info_mt: &Table,
    (key, value, options): (Argument, Argument, Value),
) -> mlua::Result<Value> {
    let options = KeyOptions::of_set(lua, "set", info_mt, &options)?;
    let bytes = match value {
        Argument::Text(bytes) => bytes,
        Argument::Other(value) => match value::stored(&value) {
            Some(bytes) => numbers::check_exact(lua, &value).map(|()| bytes)?,
            None if value.is_number() => {
                let error = Err(Error::invalid("the value is not a finite number"));
                return message_or_nil(lua, host.write_or_message(lua, "set", error, |_| false)?);
            }
            None => return Err(wrong_type(lua, "set", 2, "string or number", &value)),
        },
    };
    let key = match host.key(lua, "set", key, Permission::Write)? {
        Ok(key) => key,
        Err(error) => return lua_string(lua, error),
    };
    host.budget.charge_bytes(bytes.len())?;
    let is_taken = options.expects_taken();
    let done = put(&mut *host.session()?, &key, &bytes, options, host.budget.limits().value_bytes);
    message_or_nil(lua, host.write_or_message(lua, "set", done, is_taken)?)
}

pub(super) fn put(
    Session { txn, kind, .. }: &mut Session,
    key: &Key,
    value: &[u8],
    options: KeyOptions,
    bytes_max: usize,
) -> Result<()> {
    if value.len() > bytes_max {
        return Err(Error::Invalid(
            Error::TooLarge { limit: "a value", max: bytes_max as u64 }.to_string(),
        ));
    }
    let mut lifetime = options.lifetime()?;
    options.condition().check(txn, key)?;
    if options.keep_ttl
        && let Some(old) = txn.get(key)?
    {
        lifetime = old.expires_at.map_or(Lifetime::Unlimited, Lifetime::Until);
    }
    if matches!(kind, CallKind::Migration) && lifetime == Lifetime::Default {
        txn.check_expiry_kept(key)?;
    }
    txn.set_borrowed(key, value, options.content_type.as_deref(), lifetime)
}

fn incr(
    host: &Host,
    lua: &Lua,
    info_mt: &Table,
    (key, by, options): (Argument, Value, Value),
) -> mlua::Result<(Value, Value)> {
    let names = &["ttl", "initial_ttl", "if_absent", "if_version"];
    let options =
        KeyOptions::of_surplus(host, &Options { lua, function: "incr", names }, info_mt, &options)?;
    numbers::check_exact(lua, &by)?;
    let by = match &by {
        Value::Nil => Ok(Number::Int(1)),
        Value::String(text) => Number::parse(&text.as_bytes()),
        by => match numbers::as_number(by) {
            Some(by) => Ok(by),
            None if by.is_number() => Err(Error::invalid("the increment is not a finite number")),
            None => return Err(wrong_type(lua, "incr", 2, "number or string", by)),
        },
    };
    let sum = match host.key(lua, "incr", key, Permission::Write)? {
        Ok(key) => {
            host.budget.charge(1)?;
            let sum = {
                let txn = &mut host.session()?.txn;
                options
                    .condition()
                    .check(txn, &key)
                    .and_then(|()| txn.increment(&key, by?, options.lifetime()?))
            };
            host.write_or_message(lua, "incr", sum, options.expects_taken())?
        }
        Err(error) => Err(error),
    };
    match sum {
        Ok(sum) => Ok((Value::Nil, numbers::number(lua, sum)?)),
        Err(error) => Ok((lua_string(lua, error)?, Value::Nil)),
    }
}

/// Changes only the expiry of a key, and returns false if there is no such key. It raises its errors.
fn expire(host: &Host, lua: &Lua, (key, ttl): (Value, Value)) -> mlua::Result<bool> {
    let name = arguments::string(lua, "expire", 1, &key)?;
    let ttl = arguments::finite(&ttl)
        .ok_or_else(|| wrong_type(lua, "expire", 2, "number of seconds (0 for no expiry)", &ttl))?;
    let found = {
        let session = &mut *host.session()?;
        session
            .key(name, Permission::Write)
            .and_then(|key| session.txn.expire(&key, Lifetime::of_fraction(ttl)?))
    };
    host.budget.charge(1)?;
    host.or_raise(lua, "expire", found)
}

fn delete(
    host: &Host,
    lua: &Lua,
    info_mt: &Table,
    (key, options): (Argument, Value),
) -> mlua::Result<Value> {
    let options = KeyOptions::of_surplus(
        host,
        &Options { lua, function: "delete", names: &["if_version"] },
        info_mt,
        &options,
    )?;
    let key = match host.key(lua, "delete", key, Permission::Delete)? {
        Ok(key) => key,
        Err(error) => return lua_string(lua, error),
    };
    host.budget.charge(1)?;
    let done = {
        let txn = &mut host.session()?.txn;
        options.condition().check(txn, &key).and_then(|()| txn.delete(&key).map(drop))
    };
    message_or_nil(lua, host.write_or_message(lua, "delete", done, |_| false)?)
}

fn message_or_nil(lua: &Lua, result: OrMessage<()>) -> mlua::Result<Value> {
    match result {
        Ok(()) => Ok(Value::Nil),
        Err(error) => lua_string(lua, error),
    }
}
