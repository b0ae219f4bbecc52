//! `kvdb.key`: joins parts to a key. Different parts give different keys, and integers sort by value.

use std::rc::Rc;

use kvdb_rows::kv::limits::KEY_BYTES_MAX;
use mlua::{Lua, LuaString, MultiValue, Table, Value};

use crate::script::arguments::{lua_string, wrong_type};
use crate::script::host::Host;
use crate::script::luau::binding::pure_function;
use crate::script::luau::raw::{Argument, Arguments, Results, results};
use crate::script::luau::stack::raise;
use crate::script::{numbers, value};
use crate::values::key_parts::{is_integer, push_digits, push_text};

/// Adds `kvdb.key` and `kvdb.key_parts`.
pub(super) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    info_mt: &Table,
) -> mlua::Result<()> {
    let info_mt = info_mt.clone();
    let key = move |host: &Host, lua: &Lua, Arguments(mut parts)| {
        host.budget.charge(parts.len())?;
        for at in (0..parts.len()).rev() {
            match parts.get(at) {
                Some(Argument::Other(part)) if value::is_info(lua, part, &info_mt)? => {
                    drop(parts.remove(at))
                }
                Some(Argument::Other(part)) => numbers::check_exact(lua, part)?,
                _ => {}
            }
        }
        join(lua, &parts)
    };
    kvdb.raw_set("key_parts", pure_function(lua, host, split)?)?;
    kvdb.raw_set("key", pure_function(lua, host, key)?)
}

fn join(lua: &Lua, parts: &[Argument]) -> mlua::Result<Results> {
    let mut key = Vec::with_capacity(128);
    for (index, part) in parts.iter().enumerate() {
        if index > 0 {
            key.push(b':');
        }
        match part {
            Argument::Text(text) => push_text(&mut key, text),
            Argument::Other(Value::String(text)) => push_text(&mut key, &text.as_bytes()),
            Argument::Other(other) => match numbers::whole(other) {
                Some(int @ 0..) => push_digits(&mut key, int.unsigned_abs()),
                _ => {
                    return Err(wrong_type(
                        lua,
                        "key",
                        index + 1,
                        "string or whole number from 0",
                        other,
                    ));
                }
            },
        }
        if key.len() > KEY_BYTES_MAX {
            return Err(raise(
                lua,
                &format!("`kvdb.key`: a key is limited to {KEY_BYTES_MAX} bytes"),
            ));
        }
    }
    results(lua, key.len(), |stack| {
        stack.push_text(&key);
        Ok(())
    })
}

/// `kvdb.key_parts(key)`: the inverse of `kvdb.key`.
fn split(host: &Host, lua: &Lua, key: Value) -> mlua::Result<MultiValue> {
    let text = key.as_string().map(LuaString::as_bytes).filter(|text| text.len() <= KEY_BYTES_MAX);
    let text = text.ok_or_else(|| wrong_type(lua, "key_parts", 1, "key", &key))?;
    let decode = |part: &[u8]| {
        host.budget.charge(1)?;
        match str::from_utf8(part)
            .ok()
            .filter(|_| is_integer(part))
            .and_then(|digits| digits.parse().ok())
        {
            Some(int) => numbers::integer(lua, int),
            None => lua_string(lua, Vec::from_iter(percent_encoding::percent_decode(part))),
        }
    };
    text.split(|byte| *byte == b':').map(decode).collect()
}
