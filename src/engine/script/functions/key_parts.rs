//! `kvdb.key`: joins parts to a key. Different parts give different keys, and integers sort by value.

use std::rc::Rc;

use kvdb_core::kv::limits::KEY_BYTES_MAX;
use mlua::{Lua, Table, Value};

use crate::script::arguments::wrong_type;
use crate::script::host::Host;
use crate::script::luau::binding::pure_function;
use crate::script::luau::raw::{Argument, Arguments, Results, results};
use crate::script::luau::stack::raise;
use crate::script::{numbers, value};

/// The digits of the largest int64.
const DIGITS: usize = 19;

/// Adds `kvdb.key`.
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
                Some(Argument::Other(part)) => host.check_exact(lua, part)?,
                _ => {}
            }
        }
        join(lua, &parts)
    };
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

/// Padding with `format!` would take most of the function's time.
fn push_digits(key: &mut Vec<u8>, mut int: u64) {
    let mut digits = [b'0'; DIGITS];
    for digit in digits.iter_mut().rev() {
        *digit += (int % 10) as u8;
        int /= 10;
        if int == 0 {
            break;
        }
    }
    key.extend_from_slice(&digits);
}

fn push_text(key: &mut Vec<u8>, text: &[u8]) {
    let looks_like_integer = text.len() == DIGITS && text.iter().all(u8::is_ascii_digit);
    for (index, &byte) in text.iter().take(KEY_BYTES_MAX + 1).enumerate() {
        if matches!(byte, b'%' | b':') || (looks_like_integer && index == 0) {
            key.extend_from_slice(format!("%{byte:02X}").as_bytes());
        } else {
            key.push(byte);
        }
    }
}
