//! `kvdb.json`: converts values to JSON and back, without loss.
//!
//! - An integer that fits in an int64 comes back as the same integer. Beyond 2^53 it is an
//!   [`Int64`](crate::script::numbers::Int64). Larger numbers and fractions are floats.
//! - JSON's `null` is the value `kvdb.json.null`, because a Lua table cannot hold nil.
//! - A decoded array has the metatable `kvdb.json.array_mt`, so that an empty array stays an array.
//!   `kvdb.json.empty_array` is an empty array. Any other table is an array if its keys are 1 to n, else an
//!   object. So is a marked table that has other keys: no entry is left out.
//!
//! Both directions work directly between text and Lua values. A tree of Rust values in between could grow
//! without the memory limit of the machine noticing it.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};
use serde::de::{DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};

use crate::kv::limits::JSON_DEPTH_MAX as DEPTH_MAX;
use crate::kv::number::float_text;
use crate::script::arguments::{lua_string, value_or_message, wrong_type};
use crate::script::binding::function;
use crate::script::budget::OrMessage;
use crate::script::compile::BYTE_ORDER_MARK;
use crate::script::fallible::{has_metafield, has_metatable};
use crate::script::host::Host;
use crate::script::numbers::{integer, whole};
use crate::script::value::type_name;

/// Maximum size of a text to encode to, in bytes.
const TEXT_BYTES_MAX: usize = 8 << 20;

/// A field in the metatable of an index's page. It makes an empty page encode as an array.
pub(super) const PAGE_MARK: &str = "__page";

/// Builds `kvdb.json`.
pub(super) fn table(lua: &Lua, host: &Rc<Host>, array_mt: Table) -> mlua::Result<Table> {
    array_mt.set_readonly(true);
    let empty = lua.create_table()?;
    empty.set_metatable(Some(array_mt.clone()))?;
    empty.set_readonly(true);
    let json = lua.create_table()?;
    json.raw_set("null", Value::NULL)?;
    json.raw_set("array_mt", &array_mt)?;
    json.raw_set("empty_array", empty)?;
    let mark = array_mt.clone();
    json.raw_set(
        "decode",
        function(lua, host, move |host, lua, text| decode(host, lua, &mark, &text))?,
    )?;
    json.raw_set(
        "encode",
        function(lua, host, move |host, lua, value| {
            match to_text(host, lua, &array_mt, &value)? {
                Ok(text) => value_or_message(lua, Ok(lua_string(lua, text)?)),
                Err(message) => value_or_message(lua, Err(message)),
            }
        })?,
    )?;
    Ok(json)
}

/// Encodes a value.
pub(super) fn to_text(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    value: &Value,
) -> mlua::Result<OrMessage<Vec<u8>>> {
    let mut encoder = Encoder { host, lua, array_mt, out: Vec::new() };
    match encoder.value(value, 0) {
        Ok(()) => Ok(Ok(encoder.out)),
        Err(Failed::Data(message)) => Ok(Err(message)),
        Err(Failed::Stop(error)) => Err(error),
    }
}

fn decode(host: &Host, lua: &Lua, array_mt: &Table, text: &Value) -> mlua::Result<MultiValue> {
    let Value::String(text) = text else {
        return Err(wrong_type(lua, "json.decode", 1, "string", text));
    };
    value_or_message(lua, from_text(host, lua, array_mt, &text.as_bytes())?)
}

/// Decodes a text.
pub(super) fn from_text(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    text: &[u8],
) -> mlua::Result<OrMessage<Value>> {
    let text = text.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(text);
    let stopped = RefCell::new(None);
    let decoder = Decoder { host, lua, array_mt, stopped: &stopped, depth: 0 };
    let mut deserializer = serde_json::Deserializer::from_slice(text);
    let value = decoder.deserialize(&mut deserializer).and_then(|v| deserializer.end().map(|()| v));
    stopped.take().map_or(Ok(value.map_err(|error| error.to_string())), Err)
}

/// Makes a Lua value of the next JSON value.
#[derive(Clone, Copy)]
struct Decoder<'a> {
    host: &'a Host,
    lua: &'a Lua,
    array_mt: &'a Table,
    /// The Lua error that stopped the decoder, if the text was not the reason.
    stopped: &'a RefCell<Option<mlua::Error>>,
    depth: usize,
}

impl Decoder<'_> {
    /// The decoder for the values of an array or object.
    fn inner<E: serde::de::Error>(self) -> Result<Self, E> {
        if self.depth >= DEPTH_MAX {
            return Err(E::custom(format!("more than {DEPTH_MAX} levels")));
        }
        Ok(Decoder { depth: self.depth + 1, ..self })
    }

    /// Keeps a Lua error while serde reports its own.
    fn carry<T, E: serde::de::Error>(&self, result: mlua::Result<T>) -> Result<T, E> {
        result.map_err(|error| {
            *self.stopped.borrow_mut() = Some(error);
            E::custom("stopped")
        })
    }

    fn string<E: serde::de::Error>(&self, text: &str) -> Result<Value, E> {
        self.carry(self.host.budget.charge_bytes(text.len()))?;
        self.carry(lua_string(self.lua, text))
    }
}

impl<'de> DeserializeSeed<'de> for Decoder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        self.carry(self.host.budget.charge(1))?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Decoder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E: serde::de::Error>(self) -> Result<Value, E> {
        Ok(Value::NULL)
    }

    fn visit_bool<E: serde::de::Error>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Boolean(value))
    }

    fn visit_i64<E: serde::de::Error>(self, value: i64) -> Result<Value, E> {
        self.carry(integer(self.lua, value))
    }

    fn visit_u64<E: serde::de::Error>(self, value: u64) -> Result<Value, E> {
        match i64::try_from(value) {
            Ok(value) => self.visit_i64(value),
            #[expect(clippy::cast_precision_loss, reason = "beyond int64 a number is a float")]
            Err(_) => Ok(Value::Number(value as f64)),
        }
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<Value, E> {
        Ok(Value::Number(value))
    }

    fn visit_str<E: serde::de::Error>(self, value: &str) -> Result<Value, E> {
        self.string(value)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let inner = self.inner()?;
        let table = self.carry(self.lua.create_table())?;
        while let Some(value) = items.next_element_seed(inner)? {
            self.carry(table.raw_push(value))?;
        }
        self.carry(table.set_metatable(Some(self.array_mt.clone())))?;
        Ok(Value::Table(table))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let inner = self.inner()?;
        let table = self.carry(self.lua.create_table())?;
        while let Some(key) = fields.next_key_seed(inner)? {
            if !key.is_string() {
                return Err(A::Error::custom("a key is a string"));
            }
            let value = fields.next_value_seed(inner)?;
            self.carry(table.raw_set(key, value))?;
        }
        Ok(Value::Table(table))
    }
}

/// The reason why a value was not encoded.
enum Failed {
    /// It has no JSON. The script gets this message.
    Data(String),
    /// A Lua error, such as a limit.
    Stop(mlua::Error),
}

impl From<mlua::Error> for Failed {
    fn from(error: mlua::Error) -> Self {
        Failed::Stop(error)
    }
}

struct Encoder<'a> {
    host: &'a Host,
    lua: &'a Lua,
    array_mt: &'a Table,
    out: Vec<u8>,
}

impl Encoder<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> Result<(), Failed> {
        self.host.budget.charge(1)?;
        if self.out.len() > TEXT_BYTES_MAX {
            return Err(Failed::Data(format!("the text is longer than {TEXT_BYTES_MAX} bytes")));
        }
        match value {
            Value::Nil => self.raw("null"),
            value if *value == Value::NULL => self.raw("null"),
            Value::Boolean(true) => self.raw("true"),
            Value::Boolean(false) => self.raw("false"),
            Value::Number(float) if float.is_finite() => self.raw(&float_text(*float)),
            Value::Number(_) => return Err(Failed::Data("a number is not finite".to_owned())),
            Value::String(text) => self.string(&text.as_bytes())?,
            Value::Table(table) => self.table(table, depth)?,
            value => match whole(value) {
                Some(int) => self.raw(&int.to_string()),
                None => return Err(Failed::Data(format!("a {} has no JSON", type_name(value)))),
            },
        }
        Ok(())
    }

    fn raw(&mut self, text: &str) {
        self.out.extend_from_slice(text.as_bytes());
    }

    fn string(&mut self, bytes: &[u8]) -> Result<(), Failed> {
        self.host.budget.charge_bytes(bytes.len())?;
        let Ok(text) = std::str::from_utf8(bytes) else {
            self.host.session()?.met_invalid_text = true;
            return Err(Failed::Data("a string is not UTF-8".to_owned()));
        };
        serde_json::to_writer(&mut self.out, text).map_err(|e| Failed::Data(e.to_string()))
    }

    fn table(&mut self, table: &Table, depth: usize) -> Result<(), Failed> {
        if depth >= DEPTH_MAX {
            return Err(Failed::Data(format!("more than {DEPTH_MAX} levels")));
        }
        let marked = has_metatable(self.lua, table, self.array_mt)?
            || (table.raw_len() == 0 && has_metafield(self.lua, table, PAGE_MARK)?);
        if self.is_array(table, marked)? {
            self.array(table, depth)
        } else {
            self.object(table, depth)
        }
    }

    /// Returns true if the keys are 1 to n, and n is at least 1. A marked table may be empty, or have gaps.
    fn is_array(&self, table: &Table, is_marked: bool) -> Result<bool, Failed> {
        let length = table.raw_len();
        if length == 0 && !is_marked {
            return Ok(false);
        }
        let (mut count, mut has_others) = (0, false);
        table.for_each(|key: Value, _: Value| {
            count += 1;
            has_others |= !key.as_usize().is_some_and(|index| (1..=length).contains(&index));
            self.host.budget.charge(1)
        })?;
        Ok(!has_others && (is_marked || count == length))
    }

    fn array(&mut self, table: &Table, depth: usize) -> Result<(), Failed> {
        self.raw("[");
        for index in 1..=table.raw_len() {
            if index > 1 {
                self.raw(",");
            }
            self.value(&table.raw_get(index)?, depth + 1)?;
        }
        self.raw("]");
        Ok(())
    }

    fn object(&mut self, table: &Table, depth: usize) -> Result<(), Failed> {
        let mut failed = None;
        let mut first = true;
        self.raw("{");
        table
            .for_each(|key: Value, value: Value| {
                if !std::mem::take(&mut first) {
                    self.raw(",");
                }
                self.field(&key, &value, depth).map_err(|why| match why {
                    Failed::Stop(error) => error,
                    Failed::Data(message) => {
                        failed = Some(message);
                        mlua::Error::RuntimeError(String::new())
                    }
                })
            })
            .map_err(|error| failed.take().map_or(Failed::Stop(error), Failed::Data))?;
        self.raw("}");
        Ok(())
    }

    fn field(&mut self, key: &Value, value: &Value, depth: usize) -> Result<(), Failed> {
        match key {
            Value::String(key) => self.string(&key.as_bytes())?,
            key => match whole(key) {
                Some(int) => self.raw(&format!("\"{int}\"")),
                None => return Err(Failed::Data(format!("a {} cannot be a key", type_name(key)))),
            },
        }
        self.raw(":");
        self.value(value, depth + 1)
    }
}
