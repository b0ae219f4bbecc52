//! `kvdb.json`: converts values to JSON and back, without loss.
//!
//! - An integer that fits in an int64 comes back as the same integer. Beyond 2^53 it is an
//!   [`Int64`](crate::script::numbers::Int64). Larger numbers and fractions are floats, but keep
//!   their [original text](super::json_proxy) while the script leaves them alone.
//! - JSON's `null` is the value `kvdb.json.null`, because a Lua table cannot hold nil.
//! - A decoded array has the metatable `kvdb.json.array_mt`, so that an empty array stays an array.
//!   `kvdb.json.empty_array` is an empty array. Any other table is an array if its keys are 1 to n, else an
//!   object. So is a marked table that has other keys: no entry is left out.
//!
//! Both directions work directly between text and Lua values. A tree of Rust values in between could grow
//! without the memory limit of the machine noticing it.

use std::fmt;
use std::rc::Rc;

use kvdb_rows::text::without_bom;
use mlua::{Lua, Table, Value};
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::json_encoder::BEFORE_PATH;
pub(crate) use super::json_encoder::{PAGE_MARK, to_text};
use super::json_origins::{self, NumberTexts};
use super::json_proxy;
use crate::script::arguments::{lua_string, value_or_message, wrong_type};
use crate::script::host::Host;
use crate::script::luau::binding::pure_function;
use crate::script::luau::budget::OrMessage;
use crate::script::luau::raw::{Results, Slot, Stack, results};
use crate::script::luau::shapes::{self, FIELDS_MAX, NAME_END, NAMES_BYTES_MAX};
use crate::script::luau::stack::raise;
use crate::script::numbers::integer;
use crate::values::limits::JSON_DEPTH_MAX as DEPTH_MAX;
use crate::values::number::EXACT_MAX;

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
    let or_nil =
        |_: &Host, _: &Lua, value: Value| Ok(if value.is_null() { Value::Nil } else { value });
    json.raw_set("or_nil", pure_function(lua, host, or_nil)?)?;
    let mark = array_mt.clone();
    json.raw_set(
        "decode",
        pure_function(lua, host, move |host, lua, text| decode(host, lua, &mark, &text))?,
    )?;
    json.raw_set(
        "encode",
        pure_function(lua, host, move |host, lua, value| {
            match to_text(host, lua, &array_mt, &value)? {
                Ok(text) => value_or_message(lua, Ok(lua_string(lua, text)?)),
                Err(message) => {
                    if !host.looks_at_error(lua, "json.encode")? {
                        return Err(raise(lua, &format!("`kvdb.json.encode`: {message}")));
                    }
                    // Scripts may compare the returned message, so it has no path.
                    value_or_message(lua, Err(message.split(BEFORE_PATH).take(1).collect()))
                }
            }
        })?,
    )?;
    Ok(json)
}

fn decode(host: &Host, lua: &Lua, array_mt: &Table, text: &Value) -> mlua::Result<Results> {
    let Value::String(text) = text else {
        return Err(wrong_type(lua, "json.decode", 1, "string", text));
    };
    let bytes = text.as_bytes();
    let decoded = match to_results(host, lua, array_mt, &bytes, true)? {
        Ok(object) if bytes.starts_with(b"{") => return Ok(object),
        Ok(other) => Ok(other.into_value(lua)?),
        Err(message) => Err(message),
    };
    if let Ok(Value::Number(float)) = decoded {
        json_proxy::note_parsed(host, lua, (float, text.clone()))?;
    }
    value_or_message(lua, decoded).map(Results::from)
}

/// Decodes a text.
pub(crate) fn from_text(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    text: &[u8],
) -> mlua::Result<OrMessage<Value>> {
    parse(host, lua, array_mt, text, false)
}

/// The same. If the text may be a request, its empty objects are noted.
pub(super) fn parse(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    text: &[u8],
    may_be_request: bool,
) -> mlua::Result<OrMessage<Value>> {
    match to_results(host, lua, array_mt, text, may_be_request)? {
        Ok(value) => value.into_value(lua).map(Ok),
        Err(message) => Ok(Err(message)),
    }
}

/// The same, for a function that only returns the value. A record then needs neither a protected call nor a reference.
pub(super) fn to_results(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    text: &[u8],
    may_be_request: bool,
) -> mlua::Result<OrMessage<Results>> {
    let text = without_bom(text);
    let mut decoded = Ok(());
    let value = results(lua, text.len(), |stack| {
        let below = stack.top();
        let mut decoder = Decoder {
            host,
            lua,
            array_mt,
            stack,
            stopped: None,
            depth: 0,
            may_be_request,
            numbers: NumberTexts::new(text),
            original: None,
            names: Vec::with_capacity(512),
        };
        // One check of the whole text is quicker than one of each string.
        decoded = match str::from_utf8(text) {
            Ok(text) => decoder.run(serde_json::Deserializer::from_str(text)),
            Err(_) => decoder.run(serde_json::Deserializer::from_slice(text)),
        };
        if decoded.is_err() {
            decoder.stack.remove_above(below);
        }
        decoder.stopped.map_or(Ok(()), Err)
    })?;
    host.shapes.borrow_mut().learn(lua)?;
    Ok(decoded.map(|()| value).map_err(|error| error.to_string()))
}

/// Pushes the next JSON value onto the stack. The values of an object stay there until all its names are known.
struct Decoder<'a, 'l> {
    host: &'a Host,
    lua: &'a Lua,
    array_mt: &'a Table,
    stack: &'a mut Stack<'l>,
    /// The Lua error that stopped the decoder, if the text was not the reason.
    stopped: Option<mlua::Error>,
    depth: usize,
    may_be_request: bool,
    numbers: NumberTexts<'a>,
    /// The original text of the number that was just pushed, if it needs one.
    original: Option<Vec<u8>>,
    /// The names of the values that wait on the stack, for all open objects.
    names: Vec<u8>,
}

/// Adds the next name of an object to the decoder's names. It costs the same steps as a string.
struct Name<'d, 'a, 'l>(&'d mut Decoder<'a, 'l>);

impl<'de> DeserializeSeed<'de> for Name<'_, '_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.0.carry(self.0.host.budget.charge(1))?;
        deserializer.deserialize_any(self)
    }
}

impl Visitor<'_> for Name<'_, '_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_str<E: serde::de::Error>(self, name: &str) -> Result<(), E> {
        self.0.names.extend_from_slice(name.as_bytes());
        self.0.names.push(NAME_END);
        self.0.carry(self.0.host.budget.charge_bytes(name.len()))
    }
}

impl Decoder<'_, '_> {
    fn run<'t>(
        &mut self,
        mut text: serde_json::Deserializer<impl serde_json::de::Read<'t>>,
    ) -> serde_json::Result<()> {
        self.deserialize(&mut text).and_then(|()| text.end())
    }

    /// Adds that text to those of the number's table.
    fn keep_original<E: serde::de::Error>(
        &mut self,
        texts: &mut Option<Table>,
        key: impl FnOnce(&Self) -> mlua::Result<Value>,
    ) -> Result<(), E> {
        let Some(text) = self.original.take() else { return Ok(()) };
        let table = texts.take().map_or_else(|| self.lua.create_table(), Ok);
        let kept = table.and_then(|table| {
            texts.insert(table).raw_set(key(self)?, self.lua.create_string(text)?)
        });
        self.carry(kept)
    }

    /// Ends an array or object.
    fn close<E: serde::de::Error>(&mut self, table: Slot, texts: Option<Table>) -> Result<(), E> {
        self.depth -= 1;
        let Some(texts) = texts else { return Ok(()) };
        let fields = self.stack.value(table);
        let proxy = self.carry(
            fields.and_then(|fields| json_proxy::wrap(self.host, self.lua, &fields, &texts)),
        )?;
        self.stack.remove_from(table);
        self.push(&Value::Table(proxy))
    }

    /// Begins an array or object.
    fn open<E: serde::de::Error>(&mut self) -> Result<(), E> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            Err(E::custom(format!("more than {DEPTH_MAX} levels")))
        } else {
            Ok(())
        }
    }

    /// Keeps a Lua error while serde reports its own.
    fn carry<T, E: serde::de::Error>(&mut self, result: mlua::Result<T>) -> Result<T, E> {
        result.map_err(|error| {
            self.stopped = Some(error);
            E::custom("stopped")
        })
    }

    fn push<E: serde::de::Error>(&mut self, value: &Value) -> Result<(), E> {
        let pushed = self.stack.push(value);
        self.carry(pushed)
    }
}

impl<'de> DeserializeSeed<'de> for &mut Decoder<'_, '_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        self.carry(self.host.budget.charge(1))?;
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Decoder<'_, '_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E: serde::de::Error>(self) -> Result<(), E> {
        self.push(&Value::NULL)
    }

    fn visit_bool<E: serde::de::Error>(self, value: bool) -> Result<(), E> {
        self.push(&Value::Boolean(value))
    }

    fn visit_i64<E: serde::de::Error>(self, value: i64) -> Result<(), E> {
        // The one integer that is exact as a float, but looks rounded.
        if value.unsigned_abs() == EXACT_MAX {
            return self.visit_f64(value as f64);
        }
        self.numbers.skip();
        if value.unsigned_abs() < EXACT_MAX {
            self.stack.push_number(value as f64);
            return Ok(());
        }
        let value = self.carry(integer(self.lua, value))?;
        self.push(&value)
    }

    fn visit_u64<E: serde::de::Error>(self, value: u64) -> Result<(), E> {
        match i64::try_from(value) {
            Ok(value) => self.visit_i64(value),
            #[expect(clippy::cast_precision_loss, reason = "beyond int64 a number is a float")]
            Err(_) => self.visit_f64(value as f64),
        }
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<(), E> {
        self.original = self.numbers.original(value);
        self.stack.push_number(value);
        Ok(())
    }

    fn visit_str<E: serde::de::Error>(self, value: &str) -> Result<(), E> {
        self.carry(self.host.budget.charge_bytes(value.len()))?;
        self.stack.push_text(value);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.open()?;
        let (table, mut texts) = (self.stack.push_table(0), None);
        while items.next_element_seed(&mut *self)?.is_some() {
            self.stack.pop_item(table);
            self.keep_original(&mut texts, |this| {
                Ok(Value::Integer(this.stack.len(table).into()))
            })?;
        }
        let pushed = self.stack.push_reference(self.array_mt);
        self.carry(pushed)?;
        self.stack.pop_metatable(table);
        self.close(table, texts)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        self.open()?;
        // This only holds the table's place.
        self.stack.push_number(0.0);
        let (table, start) = (self.stack.top(), self.names.len());
        let (mut texts, mut count, mut is_large) = (None, 0, false);
        while let (known, Some(())) = (self.names.len(), fields.next_key_seed(Name(self))?) {
            fields.next_value_seed(&mut *self)?;
            let name = known..self.names.len() - 1;
            self.keep_original(&mut texts, |this| {
                lua_string(this.lua, this.names.get(name).unwrap_or_default())
            })?;
            count += 1;
            if is_large || count > FIELDS_MAX || self.names.len() - start > NAMES_BYTES_MAX {
                if !std::mem::replace(&mut is_large, true) {
                    self.stack.push_table(0);
                    self.stack.pop_into(table);
                }
                shapes::add_fields(self.stack, table, self.names.drain(start..).as_slice());
            }
        }
        if !is_large {
            let names = self.names.drain(start..);
            let built = self.host.shapes.borrow_mut().build(self.stack, table, names.as_slice());
            drop(names);
            self.carry(built)?;
        }
        if count == 0 && self.may_be_request {
            let noted = self
                .stack
                .value(table)
                .and_then(|table| json_origins::note_empty(self.host, self.lua, &table));
            self.carry(noted)?;
        }
        self.close(table, texts)
    }
}
