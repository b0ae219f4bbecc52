//! Arguments and results of the functions that scripts call.

use bytes::Bytes;
use mlua::{Lua, MultiValue, Table, Value};

use super::luau::budget::OrMessage;
use super::luau::fallible::without_memory_limit;
use super::luau::stack::raise;
use super::numbers;
use super::value::{self, type_name};
use crate::values::number::Number;

/// Reads a string argument. A number counts as its text.
pub(crate) fn string(
    lua: &Lua,
    function: &str,
    position: usize,
    value: &Value,
) -> mlua::Result<Bytes> {
    if let Value::String(text) = value {
        return Ok(value::bytes(text));
    }
    match numbers::text(lua, value)? {
        Some(text) => Ok(value::bytes(&text)),
        None => Err(wrong_type(lua, function, position, "string", value)),
    }
}

/// The Lua error for an argument of the wrong type.
pub(crate) fn wrong_type(
    lua: &Lua,
    function: &str,
    position: usize,
    expected: &str,
    value: &Value,
) -> mlua::Error {
    let got = type_name(value);
    raise(
        lua,
        &format!("bad argument #{position} to `kvdb.{function}`: {expected} expected, got {got}"),
    )
}

/// Reads a whole number. Text that is one counts, too: parameters of a request are always text.
pub(crate) fn whole(value: &Value) -> Option<i64> {
    let Value::String(text) = value else { return numbers::whole(value) };
    match Number::parse(&text.as_bytes()) {
        Ok(Number::Int(int)) => Some(int),
        _ => None,
    }
}

/// Reads a finite number, or its text.
pub(crate) fn finite(value: &Value) -> Option<f64> {
    let number = match value {
        Value::String(text) => Number::parse(&text.as_bytes()).ok()?,
        value => numbers::as_number(value)?,
    };
    Some(match number {
        Number::Int(int) => int as f64,
        Number::Float(float) => float,
    })
}

/// The options of a function, which are the fields of its last argument.
pub(crate) struct Options<'a> {
    pub(crate) lua: &'a Lua,
    pub(crate) function: &'static str,
    /// The options that the function has.
    pub(crate) names: &'static [&'static str],
}

impl Options<'_> {
    /// Calls `read` with name and value of each option. It returns what it wants instead if a value has the
    /// wrong type. This is a Lua error, and so is an option that does not exist.
    pub(crate) fn for_each(
        &self,
        position: usize,
        options: &Value,
        read: impl FnMut(&str, &Value) -> Result<(), &'static str>,
    ) -> mlua::Result<()> {
        let table = match options {
            Value::Nil => return Ok(()),
            Value::Table(table) => table,
            other => return Err(wrong_type(self.lua, self.function, position, "table", other)),
        };
        self.for_each_known(table, read, |problem| Err(raise(self.lua, problem)))
    }

    /// The same, but `unknown` gets the message about each option that does not exist.
    pub(super) fn for_each_known(
        &self,
        table: &Table,
        mut read: impl FnMut(&str, &Value) -> Result<(), &'static str>,
        mut unknown: impl FnMut(&str) -> mlua::Result<()>,
    ) -> mlua::Result<()> {
        value::unwrapped(table)?.for_each(|name: Value, value: Value| {
            let name = string_or_none(&name).unwrap_or_default();
            let problem = if self.names.contains(&name.as_str()) {
                let Err(wanted) = read(&name, &value) else { return Ok(()) };
                let has_wrong_entry = value.is_table() && wanted.starts_with("a table");
                let got = if has_wrong_entry { "this table".to_owned() } else { shown(&value) };
                format!("`{name}` of `kvdb.{}` is {wanted}, not {got}", self.function)
            } else {
                let (name, names) = (name.escape_default(), self.names.join("`, `"));
                let names = if names.is_empty() { "none".to_owned() } else { format!("`{names}`") };
                return unknown(&format!(
                    "`{name}` is no option of `kvdb.{}`: it has {names}",
                    self.function
                ));
            };
            Err(raise(self.lua, &problem))
        })
    }
}

/// A value in an error message: a number or short text itself, of others the type.
fn shown(value: &Value) -> String {
    match value {
        Value::String(text) if text.as_bytes().len() <= 32 => {
            format!("{:?}", text.to_string_lossy())
        }
        Value::String(text) if text.as_bytes().len() > NAME_BYTES_MAX => {
            format!("a string of {} bytes", text.as_bytes().len())
        }
        Value::Number(float) => float.to_string(),
        value => match numbers::whole(value) {
            Some(int) => int.to_string(),
            None => format!("a {}", type_name(value)),
        },
    }
}

/// Maximum size of a name that is copied out of the VM, where the memory limit does not count it. No valid name is as long.
const NAME_BYTES_MAX: usize = 4096;

/// The text of a string value, such as the name of a field; `None` for any other value. A huge one is truncated.
pub(crate) fn string_or_none(value: &Value) -> Option<String> {
    let bytes = value.as_string()?.as_bytes();
    let bytes = bytes.get(..NAME_BYTES_MAX).unwrap_or(&bytes);
    // The lossy conversion is several times slower, even for valid text.
    Some(
        str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes).into(), str::to_owned),
    )
}

/// Makes a Lua string.
pub(crate) fn lua_string(lua: &Lua, text: impl AsRef<[u8]>) -> mlua::Result<Value> {
    let text = text.as_ref();
    without_memory_limit(lua, text.len(), || lua.create_string(text)).map(Value::String)
}

/// The results of a function that returns a value, or nil and an error message. There is only one result if
/// all is well, so that `kvdb.say(f(x))` prints just the value.
pub(crate) fn value_or_message(lua: &Lua, result: OrMessage<Value>) -> mlua::Result<MultiValue> {
    let results = match result {
        Ok(value) => vec![value],
        Err(error) => vec![Value::Nil, lua_string(lua, error)?],
    };
    Ok(MultiValue::from_vec(results))
}
