//! Integers beyond 2^53 for `string.format`, `string.pack` and `string.unpack`, which Luau converts through a float.

use mlua::{Lua, LuaString, Value};

use crate::script::arguments::{lua_string, string_or_none};
use crate::script::host::Host;
use crate::script::luau::stack::raise;
use crate::script::numbers;
use crate::values::number::EXACT_MAX;

/// Returns the bytes of a large integer, least significant first. For any other value it returns nil, and Luau packs that.
pub(super) fn pack_integer(
    _: &Host,
    lua: &Lua,
    (value, size, is_signed): (Value, u32, bool),
) -> mlua::Result<Value> {
    let exact: Option<i128> = match &value {
        Value::UserData(_) => numbers::whole(&value).map(Into::into),
        value => string_or_none(value).and_then(|text| text.trim().parse().ok()),
    };
    // As in Lua, eight unsigned bytes also take a negative number.
    let fits = |int: &i128| {
        let rest = int.unbounded_shr((8 * size).saturating_sub(1));
        rest == 0 || (rest == -1 && (is_signed || size == 8)) || (rest == 1 && !is_signed)
    };
    if let Some(int) = exact.filter(|int| int.unsigned_abs() >= EXACT_MAX.into()).filter(fits) {
        return lua_string(lua, int.to_le_bytes().get(..size as usize).unwrap_or_default());
    }
    let is_inexact = |float: f64| float.fract() != 0.0 || float.abs() >= EXACT_MAX as f64;
    if lua.coerce_number(value)?.is_some_and(is_inexact) {
        return Err(raise(
            lua,
            "`string.pack` cannot store this number exactly as an integer: round a fraction, and pass an integer beyond 2^53 as an int64 or as a string that fits the size",
        ));
    }
    Ok(Value::Nil)
}

/// Returns the large integer with these bytes.
pub(super) fn unpack_integer(
    _: &Host,
    lua: &Lua,
    (bytes, is_signed): (LuaString, bool),
) -> mlua::Result<Value> {
    let bytes = bytes.as_bytes();
    let sign = -i128::from(is_signed && bytes.last().is_some_and(|byte| *byte >= 0x80));
    match i64::try_from(bytes.iter().rfold(sign, |int, byte| int << 8 | i128::from(*byte))) {
        Ok(int) => numbers::integer(lua, int),
        Err(_) => Err(raise(
            lua,
            "`string.unpack` cannot return an integer from 2^63 exactly: unpack it as signed, or as two halves",
        )),
    }
}

/// Returns the value that `string.format` should write as a number, given a string.
pub(super) fn formatted_digits(_: &Host, lua: &Lua, text: Value) -> mlua::Result<Value> {
    let exact = string_or_none(&text).and_then(|text| text.trim().parse::<i128>().ok());
    match exact.filter(|int| int.unsigned_abs() > EXACT_MAX.into()).map(i64::try_from) {
        None => Ok(text),
        Some(Ok(int)) => numbers::integer(lua, int),
        Some(Err(_)) => {
            Err(raise(lua, "`string.format` cannot convert an integer from 2^63 exactly: use `%s`"))
        }
    }
}
