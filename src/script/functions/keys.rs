//! Functions for keys: `kvdb.get`, `kvdb.set`, `kvdb.incr` and `kvdb.delete`.

use std::rc::Rc;

use bytes::Bytes;
use mlua::{Lua, Table, Value};

use crate::error::{Error, Result};
use crate::kv::record::is_media_type;
use crate::kv::{Condition, Key, Lifetime, Number, Permission, Record, Transaction};
use crate::script::arguments::{self, Options, lua_string, wrong_type};
use crate::script::binding::function;
use crate::script::budget::OrMessage;
use crate::script::host::Host;
use crate::script::numbers;
use crate::script::raw::{Argument, Results, Stack, results};
use crate::script::stack::raise;
use crate::script::value;

/// Makes the metatable of the `info` tables that `kvdb.get` returns as its second result.
///
/// The metatable tells them from other tables. A script that writes `kvdb.say(kvdb.get(key))` or
/// `kvdb.set(to, kvdb.get(from))` means only the value: functions with this metatable at hand ignore the
/// `info`.
pub(super) fn info_metatable(lua: &Lua) -> mlua::Result<Table> {
    let metatable = lua.create_table()?;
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
    let for_get = info_mt.clone();
    let get = move |host: &Host, lua: &Lua, key| get(host, lua, &for_get, key);
    kvdb.raw_set("get", function(lua, host, get)?)?;
    let for_set = info_mt.clone();
    let set = move |host: &Host, lua: &Lua, args| set(host, lua, &for_set, args);
    kvdb.raw_set("set", function(lua, host, set)?)?;
    kvdb.raw_set("incr", function(lua, host, incr)?)?;
    kvdb.raw_set("delete", function(lua, host, delete)?)
}

/// Returns value and `info`, only nil if there is no key, or nil, nil and a message. There are no more
/// results than that, so that `kvdb.say(kvdb.get(key))` prints a single `nil`.
fn get(host: &Host, lua: &Lua, info_mt: &Table, key: Argument) -> mlua::Result<Results> {
    let key = match host.key(lua, "get", key, Permission::Read)? {
        Ok(key) => key,
        Err(error) => return get_error(lua, &error),
    };
    let found = host.session()?.txn.get(&key);
    match host.or_message(found)? {
        Ok(None) => {
            host.budget.charge(1)?;
            results(lua, 0, |stack| stack.push(&Value::Nil))
        }
        Ok(Some(record)) => {
            host.budget.charge_bytes(record.value.len())?;
            let now = host.expiry_time()?;
            if let Some(expires_at) = record.expires_at {
                // `info.ttl` counts down in whole seconds.
                host.note_change(now + expires_at.saturating_sub(now + 1) % 1000 + 1)?;
            }
            results(lua, record.value.len(), |stack| {
                stack.push_text(&record.value);
                push_info(stack, info_mt, &record, now)
            })
        }
        Err(error) => get_error(lua, &error),
    }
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
    now: u64,
) -> mlua::Result<()> {
    let info = stack.push_record(1);
    stack.set_number(info, "version", record.version);
    if let Some(expires_at) = record.expires_at {
        stack.set_number(info, "expires_at", expires_at);
        stack.set_number(info, "ttl", expires_at.saturating_sub(now).div_ceil(1000));
    }
    if let Some(content_type) = &record.content_type {
        stack.set_text(info, "type", content_type);
    }
    stack.push_reference(info_mt)?;
    stack.pop_metatable(info);
    Ok(())
}

/// The options of `kvdb.set`, its third argument.
#[derive(Default)]
pub(super) struct SetOptions {
    condition: Condition,
    /// Time to live in seconds.
    ttl: Option<i64>,
    /// The key keeps the time at which it expires.
    keep_ttl: bool,
    pub(super) content_type: Option<String>,
}

fn set(
    host: &Host,
    lua: &Lua,
    info_mt: &Table,
    (key, value, options): (Argument, Argument, Value),
) -> mlua::Result<Value> {
    let options = set_options(lua, "set", info_mt, &options)?;
    let bytes = match value {
        Argument::Text(bytes) => bytes,
        Argument::Other(value) => match value::stored(&value) {
            Some(bytes) => bytes,
            None if value.is_number() => {
                let error = Err(Error::invalid("the value is not a finite number"));
                return message_or_nil(lua, host.write_or_message(lua, "set", error)?);
            }
            None => return Err(wrong_type(lua, "set", 2, "string or number", &value)),
        },
    };
    let key = match host.key(lua, "set", key, Permission::Write)? {
        Ok(key) => key,
        Err(error) => return lua_string(lua, error),
    };
    host.budget.charge_bytes(bytes.len())?;
    let done =
        put(&mut host.session()?.txn, &key, bytes, options, host.budget.limits().value_bytes);
    message_or_nil(lua, host.write_or_message(lua, "set", done)?)
}

pub(super) fn put(
    txn: &mut Transaction,
    key: &Key,
    value: Bytes,
    options: SetOptions,
    bytes_max: usize,
) -> Result<()> {
    if value.len() > bytes_max {
        return Err(Error::Invalid(
            Error::TooLarge { limit: "a value", max: bytes_max as u64 }.to_string(),
        ));
    }
    let mut lifetime = options.ttl.map_or(Ok(Lifetime::Default), lifetime)?;
    options.condition.check(txn, key)?;
    if options.keep_ttl
        && let Some(old) = txn.get(key)?
    {
        lifetime = old.expires_at.map_or(Lifetime::Unlimited, Lifetime::Until);
    }
    txn.set(key, value, options.content_type, lifetime)
}

fn lifetime(ttl: i64) -> Result<Lifetime> {
    match u64::try_from(ttl) {
        Ok(seconds) => Lifetime::of_seconds(seconds),
        Err(_) => Err(Error::invalid("a ttl is not negative: 0 is for ever")),
    }
}

pub(super) fn set_options(
    lua: &Lua,
    function: &'static str,
    info_mt: &Table,
    options: &Value,
) -> mlua::Result<SetOptions> {
    if options.is_nil() || value::is_info(lua, options, info_mt)? {
        return Ok(SetOptions::default());
    }
    let mut content_type = None;
    let (mut absent, mut if_version, mut ttl, mut keep_ttl) = (false, None, None, false);
    let names = &["ttl", "keep_ttl", "if_absent", "if_version", "type"];
    Options { lua, function, names }.for_each(3, options, |name, value| {
        match (name, value) {
            ("keep_ttl", Value::Boolean(wanted)) => keep_ttl = *wanted,
            ("if_absent", Value::Boolean(wanted)) => absent = *wanted,
            ("keep_ttl" | "if_absent", _) => return Err("true or false"),
            ("type", value) => {
                let text = arguments::string_or_none(value).filter(|text| is_media_type(text));
                content_type = Some(text.ok_or("a media type")?);
            }
            ("ttl", value) => {
                ttl = Some(arguments::whole(value).ok_or("a whole number of seconds")?);
            }
            (_, version) => {
                let version = arguments::whole(version).and_then(|v| u64::try_from(v).ok());
                if_version = Some(version.ok_or("the version of a key")?);
            }
        }
        Ok(())
    })?;
    let condition = match (absent, if_version) {
        (true, Some(_)) => {
            return Err(raise(lua, "`if_absent` and `if_version` exclude each other"));
        }
        (true, None) => Condition::Absent,
        (false, Some(version)) => Condition::Version(version),
        (false, None) => Condition::Any,
    };
    if keep_ttl && ttl.is_some() {
        return Err(raise(lua, "`ttl` and `keep_ttl` exclude each other"));
    }
    Ok(SetOptions { condition, ttl, keep_ttl, content_type })
}

fn incr(host: &Host, lua: &Lua, (key, by): (Argument, Value)) -> mlua::Result<(Value, Value)> {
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
            // With the default lifetime, a key keeps the time at which it expires.
            let sum = match by {
                Ok(by) => host.session()?.txn.increment(&key, by, Lifetime::Default),
                Err(error) => Err(error),
            };
            host.write_or_message(lua, "incr", sum)?
        }
        Err(error) => Err(error),
    };
    match sum {
        Ok(sum) => Ok((Value::Nil, numbers::number(lua, sum)?)),
        Err(error) => Ok((lua_string(lua, error)?, Value::Nil)),
    }
}

fn delete(host: &Host, lua: &Lua, key: Argument) -> mlua::Result<Value> {
    let key = match host.key(lua, "delete", key, Permission::Delete)? {
        Ok(key) => key,
        Err(error) => return lua_string(lua, error),
    };
    host.budget.charge(1)?;
    let done = host.session()?.txn.delete(&key).map(drop);
    message_or_nil(lua, host.write_or_message(lua, "delete", done)?)
}

fn message_or_nil(lua: &Lua, result: OrMessage<()>) -> mlua::Result<Value> {
    match result {
        Ok(()) => Ok(Value::Nil),
        Err(error) => lua_string(lua, error),
    }
}
