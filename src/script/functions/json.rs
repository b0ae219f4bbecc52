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
use std::io::Write;
use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::json_origins::{self, NumberTexts};
use super::{headers, json_proxy};
use crate::kv::limits::JSON_DEPTH_MAX as DEPTH_MAX;
use crate::kv::number::{EXACT_MAX, float_text};
use crate::script::arguments::{lua_string, value_or_message, wrong_type};
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::budget::OrMessage;
use crate::script::luau::compile::BYTE_ORDER_MARK;
use crate::script::luau::raw::{Cursor, FIRST, SECOND, Slot, Stack, with_stack};
use crate::script::numbers::{ROUNDED, integer, may_be_rounded, whole};
use crate::script::value::type_name;

/// Maximum size of a text to encode to, in bytes.
const TEXT_BYTES_MAX: usize = 8 << 20;

/// The slot of `array_mt` while a value is encoded or decoded.
const ARRAY_MT: Slot = FIRST;
/// The capacity with which a text begins. Most records fit.
const TEXT_BYTES: usize = 512;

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
    let may_meet_proxy = host.json_origins.borrow().is_some();
    let mut encoder =
        Encoder { host, may_meet_proxy, out: Vec::with_capacity(TEXT_BYTES), has_rounded: false };
    let (done, ()) =
        with_stack(lua, (array_mt, value), |stack| match encoder.value(stack, SECOND, 0) {
            Ok(()) => Ok(Ok(())),
            Err(Failed::Data(message)) => Ok(Err(message)),
            Err(Failed::Stop(error)) => Err(error),
        })?;
    if encoder.has_rounded {
        host.doubt(lua, ROUNDED)?;
    }
    Ok(done.map(|()| encoder.out))
}

fn decode(host: &Host, lua: &Lua, array_mt: &Table, text: &Value) -> mlua::Result<MultiValue> {
    let Value::String(text) = text else {
        return Err(wrong_type(lua, "json.decode", 1, "string", text));
    };
    let decoded = parse(host, lua, array_mt, &text.as_bytes(), true)?;
    if let Ok(Value::Number(float)) = decoded {
        json_proxy::note_parsed(host, lua, (float, text.clone()))?;
    }
    value_or_message(lua, decoded)
}

/// Decodes a text.
pub(super) fn from_text(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    text: &[u8],
) -> mlua::Result<OrMessage<Value>> {
    parse(host, lua, array_mt, text, false)
}

fn parse(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    text: &[u8],
    may_be_request: bool,
) -> mlua::Result<OrMessage<Value>> {
    let text = text.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(text);
    let (decoded, value) = with_stack(lua, array_mt, |stack| {
        let mut decoder = Decoder {
            host,
            lua,
            stack,
            stopped: None,
            depth: 0,
            may_be_request,
            numbers: NumberTexts::new(text),
            original: None,
        };
        let mut deserializer = serde_json::Deserializer::from_slice(text);
        let decoded = decoder.deserialize(&mut deserializer).and_then(|()| deserializer.end());
        decoder.stopped.map_or(Ok(decoded), Err)
    })?;
    Ok(decoded.map(|()| value).map_err(|error| error.to_string()))
}

/// Pushes the next JSON value onto the stack.
struct Decoder<'a, 'l> {
    host: &'a Host,
    lua: &'a Lua,
    stack: &'a mut Stack<'l>,
    /// The Lua error that stopped the decoder, if the text was not the reason.
    stopped: Option<mlua::Error>,
    depth: usize,
    may_be_request: bool,
    numbers: NumberTexts<'a>,
    /// The original text of the number that was just pushed, if it needs one.
    original: Option<Vec<u8>>,
}

impl Decoder<'_, '_> {
    /// Adds that text to those of the number's table.
    fn keep_original<E: serde::de::Error>(
        &mut self,
        texts: &mut Option<Table>,
        key: impl FnOnce(&mut Stack<'_>) -> mlua::Result<Value>,
    ) -> Result<(), E> {
        let Some(text) = self.original.take() else { return Ok(()) };
        let table = texts.take().map_or_else(|| self.lua.create_table(), Ok);
        let kept = table.and_then(|table| {
            texts.insert(table).raw_set(key(self.stack)?, self.lua.create_string(text)?)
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

    /// Pushes the table for an array or object.
    fn open<E: serde::de::Error>(&mut self) -> Result<Slot, E> {
        if self.depth >= DEPTH_MAX {
            return Err(E::custom(format!("more than {DEPTH_MAX} levels")));
        }
        self.depth += 1;
        Ok(self.stack.push_table(0))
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
        self.push(&Value::Number(value))
    }

    fn visit_str<E: serde::de::Error>(self, value: &str) -> Result<(), E> {
        self.carry(self.host.budget.charge_bytes(value.len()))?;
        self.stack.push_text(value);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        let (table, mut texts) = (self.open()?, None);
        while items.next_element_seed(&mut *self)?.is_some() {
            self.stack.pop_item(table);
            self.keep_original(&mut texts, |stack| Ok(Value::Integer(stack.len(table).into())))?;
        }
        self.stack.set_metatable(table, ARRAY_MT);
        self.close(table, texts)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let (table, mut texts, mut is_empty) = (self.open()?, None, true);
        while fields.next_key_seed(&mut *self)?.is_some() {
            let key = self.stack.top();
            fields.next_value_seed(&mut *self)?;
            self.keep_original(&mut texts, |stack| stack.value(key))?;
            self.stack.pop_field(table);
            is_empty = false;
        }
        if is_empty && self.may_be_request {
            let noted = self
                .stack
                .value(table)
                .and_then(|table| json_origins::note_empty(self.host, self.lua, &table));
            self.carry(noted)?;
        }
        self.close(table, texts)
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
    may_meet_proxy: bool,
    out: Vec<u8>,
    has_rounded: bool,
}

impl Encoder<'_> {
    fn value(&mut self, stack: &mut Stack<'_>, slot: Slot, depth: usize) -> Result<(), Failed> {
        self.host.budget.charge(1)?;
        if self.out.len() > TEXT_BYTES_MAX {
            return Err(Failed::Data(format!("the text is longer than {TEXT_BYTES_MAX} bytes")));
        }
        match stack.text(slot) {
            Some(text) => self.string(text),
            None if stack.is_table(slot) => self.table(stack, slot, depth),
            None => self.scalar(&stack.value(slot)?),
        }
    }

    /// Writes the original text of a field, and returns true if there is one.
    fn original(&mut self, texts: &Table, key: &Value, value: &Value) -> mlua::Result<bool> {
        let Some(text) = json_proxy::text_of(texts, key, value)? else { return Ok(false) };
        self.host.budget.charge_bytes(text.as_bytes().len())?;
        self.out.extend_from_slice(&text.as_bytes());
        Ok(true)
    }

    fn scalar(&mut self, value: &Value) -> Result<(), Failed> {
        self.has_rounded |= may_be_rounded(value);
        match value {
            Value::Nil => self.raw("null"),
            value if value.is_null() => self.raw("null"),
            Value::Boolean(true) => self.raw("true"),
            Value::Boolean(false) => self.raw("false"),
            Value::Number(float) if float.is_finite() => self.raw(&float_text(*float)),
            Value::Number(_) => return Err(Failed::Data("a number is not finite".to_owned())),
            value => match whole(value) {
                Some(int) => write!(self.out, "{int}").map_err(|e| Failed::Data(e.to_string()))?,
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

    fn table(&mut self, stack: &mut Stack<'_>, table: Slot, depth: usize) -> Result<(), Failed> {
        if depth >= DEPTH_MAX {
            return Err(Failed::Data(format!("more than {DEPTH_MAX} levels")));
        }
        headers::fill_slot(self.host, stack, table)?;
        let proxy =
            if self.may_meet_proxy { json_proxy::open(&stack.value(table)?)? } else { None };
        let (table, texts) = match &proxy {
            // The caller removes this slot together with the proxy's.
            Some((fields, texts)) => (stack.push_reference(fields)?, texts.as_ref()),
            None => (table, None),
        };
        if self.is_array(stack, table)? {
            self.array(stack, table, texts, depth)
        } else {
            self.object(stack, table, texts, depth)
        }
    }

    /// Returns true if the keys are 1 to n, and n is at least 1. A marked table may be empty, or have gaps.
    fn is_array(&self, stack: &mut Stack<'_>, table: Slot) -> Result<bool, Failed> {
        let (length, is_marked) = (i64::from(stack.len(table)), is_marked(stack, table)?);
        if length == 0 && !is_marked {
            return Ok(false);
        }
        let (mut cursor, mut count, mut has_others) = (Cursor::default(), 0, false);
        while let Some((key, _)) = stack.push_next(table, &mut cursor) {
            let index = stack.value(key)?.as_integer();
            count += 1;
            has_others |= !index.is_some_and(|index| (1..=length).contains(&index));
            stack.remove_from(key);
            self.host.budget.charge(1)?;
        }
        Ok(!has_others && (is_marked || count == length))
    }

    fn array(
        &mut self,
        stack: &mut Stack<'_>,
        table: Slot,
        texts: Option<&Table>,
        depth: usize,
    ) -> Result<(), Failed> {
        self.raw("[");
        for index in 1..=stack.len(table) {
            if index > 1 {
                self.raw(",");
            }
            let item = stack.push_item(table, index);
            match texts {
                Some(texts)
                    if self.original(
                        texts,
                        &Value::Integer(index.into()),
                        &stack.value(item)?,
                    )? => {}
                _ => self.value(stack, item, depth + 1)?,
            }
            stack.remove_from(item);
        }
        self.raw("]");
        Ok(())
    }

    fn object(
        &mut self,
        stack: &mut Stack<'_>,
        table: Slot,
        texts: Option<&Table>,
        depth: usize,
    ) -> Result<(), Failed> {
        let (mut cursor, mut is_first) = (Cursor::default(), true);
        self.raw("{");
        while let Some((key, value)) = stack.push_next(table, &mut cursor) {
            if !std::mem::take(&mut is_first) {
                self.raw(",");
            }
            self.key(stack, key)?;
            self.raw(":");
            match texts {
                Some(texts)
                    if self.original(texts, &stack.value(key)?, &stack.value(value)?)? => {}
                _ => self.value(stack, value, depth + 1)?,
            }
            stack.remove_from(key);
        }
        self.raw("}");
        Ok(())
    }

    fn key(&mut self, stack: &mut Stack<'_>, slot: Slot) -> Result<(), Failed> {
        if let Some(text) = stack.text(slot) {
            return self.string(text);
        }
        let key = stack.value(slot)?;
        let wrong = || Failed::Data(format!("a {} cannot be a key", type_name(&key)));
        self.raw(&format!("\"{}\"", whole(&key).ok_or_else(wrong)?));
        Ok(())
    }
}

/// Returns true for a table with `array_mt`, and for an empty page of an index.
fn is_marked(stack: &mut Stack<'_>, table: Slot) -> mlua::Result<bool> {
    let Some(metatable) = stack.push_metatable(table) else { return Ok(false) };
    let mut is_marked = stack.is_same_table(metatable, ARRAY_MT);
    if !is_marked && stack.len(table) == 0 {
        let mark = stack.push_field(metatable, PAGE_MARK);
        is_marked = !matches!(stack.value(mark)?, Value::Nil | Value::Boolean(false));
    }
    stack.remove_from(metatable);
    Ok(is_marked)
}
