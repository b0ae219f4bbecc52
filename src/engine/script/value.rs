//! Converts values between Lua and Rust.

use std::borrow::Cow;

use bytes::Bytes;
use mlua::{BString, Either, Lua, LuaString, MultiValue, Table, Value};

use super::luau::fallible::has_metatable;
use super::luau::raw::{PROXY_STATE, ShortBytes};
use super::numbers::{Int64, text, whole};
use crate::values::number::{EXACT_MAX, float_text};

/// Returns the bytes that `kvdb.set` stores for a value; `None` if it is neither a string nor a finite
/// number.
pub(crate) fn stored(value: &Value) -> Option<ShortBytes> {
    match value {
        Value::String(text) => Some(ShortBytes::from(&*text.as_bytes())),
        Value::Number(float) if float.is_finite() => Some(float_text(*float).into_bytes().into()),
        value => whole(value).map(|int| itoa::Buffer::new().format(int).as_bytes().into()),
    }
}

/// Copies the bytes of a Lua string.
pub(crate) fn bytes(text: &LuaString) -> Bytes {
    Bytes::copy_from_slice(&text.as_bytes())
}

/// Bytes as mlua makes a Lua string of them at the least cost: text goes straight onto the machine's stack.
pub(crate) fn pushed(bytes: &[u8]) -> Either<&str, BString> {
    std::str::from_utf8(bytes).map_or_else(|_| Either::Right(bytes.into()), Either::Left)
}

/// The types that [`print()`] accepts.
pub(super) const PRINTABLE: &str = "string, number, boolean or nil";

/// Appends a value as `kvdb.print` prints it. Returns false for a type that cannot be printed.
pub(super) fn print(lua: &Lua, value: &Value, out: &mut Vec<u8>) -> mlua::Result<bool> {
    match value {
        Value::Nil => out.extend_from_slice(b"nil"),
        Value::Boolean(true) => out.extend_from_slice(b"true"),
        Value::Boolean(false) => out.extend_from_slice(b"false"),
        Value::String(text) => out.extend_from_slice(&text.as_bytes()),
        // Same digits as `text` gives, without making a Lua string.
        Value::Integer(int) if int.unsigned_abs() <= EXACT_MAX => {
            out.extend_from_slice(itoa::Buffer::new().format(*int).as_bytes());
        }
        value if *value == Value::NULL => out.extend_from_slice(b"null"),
        value => match text(lua, value)? {
            Some(text) => out.extend_from_slice(&text.as_bytes()),
            None => return Ok(false),
        },
    }
    Ok(true)
}

/// Returns true for an `info` table, the second result of `kvdb.get`.
pub(super) fn is_info(lua: &Lua, value: &Value, info_mt: &Table) -> mlua::Result<bool> {
    value.as_table().map_or(Ok(false), |table| has_metatable(lua, table, info_mt))
}

/// Removes the `info` tables from arguments.
pub(super) fn without_info(
    lua: &Lua,
    mut args: MultiValue,
    info_mt: &Table,
) -> mlua::Result<MultiValue> {
    let mut failed = None;
    args.retain(|arg| !is_info(lua, arg, info_mt).map_err(|e| failed = Some(e)).unwrap_or(true));
    failed.map_or(Ok(args), Err)
}

/// The name of a value's type, for error messages.
pub(crate) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) => "number",
        Value::UserData(userdata) if userdata.is::<Int64>() => "int64",
        value if *value == Value::NULL => "JSON null",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        value => value.type_name(),
    }
}

/// Returns the real table behind a proxy (`functions/json_proxy.rs`), and any other table as it is.
pub(crate) fn unwrapped(table: &Table) -> mlua::Result<Cow<'_, Table>> {
    let state: Option<Table> = if table.is_readonly() { table.raw_get(PROXY_STATE)? } else { None };
    state.map_or(Ok(Cow::Borrowed(table)), |state| state.raw_get(1).map(Cow::Owned))
}
