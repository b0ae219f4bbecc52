//! Encodes Lua values as JSON, by the rules in [`super::json`].

use std::io::Write;

use mlua::{Lua, Table, Value};

use super::{headers, json_proxy};
use crate::script::host::Host;
use crate::script::luau::budget::OrMessage;
use crate::script::luau::raw::{Cursor, Peeked, Slot, Stack, briefly};
use crate::script::luau::stack::raise;
use crate::script::numbers::{ROUNDED, may_be_rounded, whole};
use crate::script::value::type_name;
use crate::values::limits::JSON_DEPTH_MAX as DEPTH_MAX;
use crate::values::number::{EXACT_MAX, float_text};

/// Maximum size of a text to encode to, in bytes.
const TEXT_BYTES_MAX: usize = 8 << 20;
/// The capacity with which a text begins. Most records fit.
const TEXT_BYTES: usize = 2048;
/// A field in the metatable of an index's page. It makes an empty page encode as an array.
pub(crate) const PAGE_MARK: &str = "__page";
/// Separates the cause of an error from its path.
pub(super) const BEFORE_PATH: &str = ", at ";
/// Maximum size of the path in an error, in bytes.
const PATH_BYTES_MAX: usize = 200;

/// Encodes a value. The message of a failure has the path to its cause.
pub(crate) fn to_text(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    value: &Value,
) -> mlua::Result<OrMessage<Vec<u8>>> {
    let may_meet_proxy = host.json_origins.borrow().is_some();
    let mut encoder = Encoder {
        host,
        lua,
        array_mt,
        may_meet_proxy,
        out: Vec::with_capacity(TEXT_BYTES),
        has_rounded: false,
        repeated_key: None,
        path: String::new(),
    };
    let mut done = Ok(());
    briefly(lua, |stack| {
        let slot = stack.push_reference(value)?;
        match encoder.value(stack, slot, 0) {
            Ok(()) => {}
            Err(Failed::Data(message)) => done = Err(message),
            Err(Failed::Stop(error)) => return Err(error),
        }
        Ok(())
    })?;
    if encoder.has_rounded {
        return Err(raise(lua, ROUNDED));
    }
    if let Some(key) = encoder.repeated_key {
        return Err(raise(
            lua,
            &format!(
                "a table has both the number key {key} and the string \"{key}\", which are one name in JSON: always use `tostring(key)`"
            ),
        ));
    }
    match (done, encoder.path.trim_start_matches('.')) {
        (Ok(()), _) => Ok(Ok(encoder.out)),
        (Err(message), "") => Ok(Err(message)),
        (Err(message), path) => Ok(Err(format!("{message}{BEFORE_PATH}`{path}`"))),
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
    may_meet_proxy: bool,
    out: Vec<u8>,
    has_rounded: bool,
    /// A number key of an object that has the same name as another key.
    repeated_key: Option<i64>,
    /// The path to the value that has failed. It grows at its front while the error returns.
    path: String,
}

/// Returns true for a number that [`Encoder::usual_number`] can write.
fn is_usual(number: f64) -> bool {
    number.to_bits() == 0 || (1e-6..EXACT_MAX as f64).contains(&number.abs())
}

impl Encoder<'_> {
    fn begin_value(&mut self) -> Result<(), Failed> {
        self.host.budget.charge(1)?;
        if self.out.len() > TEXT_BYTES_MAX {
            return Err(Failed::Data(format!("the text is longer than {TEXT_BYTES_MAX} bytes")));
        }
        Ok(())
    }

    fn value(&mut self, stack: &mut Stack<'_>, slot: Slot, depth: usize) -> Result<(), Failed> {
        self.begin_value()?;
        match stack.peek(slot) {
            Peeked::Text(text) => self.string(text),
            Peeked::Table => self.table(stack, slot, depth),
            Peeked::Number(number) if is_usual(number) => self.usual_number(number),
            _ => self.scalar(&stack.value(slot)?),
        }
    }

    /// Writes the same as [`float_text`], without an allocation.
    fn usual_number(&mut self, number: f64) -> Result<(), Failed> {
        let int = number as i64;
        if int as f64 == number {
            self.raw(itoa::Buffer::new().format(int));
            return Ok(());
        }
        // A decimal of at most 15 digits is the shortest text of its float. Prices and measurements are such decimals.
        let scaled = (number.abs() * 10_000.0 + 0.5) as u64;
        if scaled < 10_u64.pow(15) && scaled as f64 / 10_000.0 == number.abs() {
            self.raw(if number < 0.0 { "-" } else { "" });
            self.raw(itoa::Buffer::new().format(scaled / 10_000));
            self.raw(".");
            let mut fraction = scaled % 10_000;
            while fraction > 0 {
                self.out.push(b'0' + (fraction / 1000) as u8);
                fraction = fraction % 1000 * 10;
            }
            return Ok(());
        }
        write!(self.out, "{number}").map_err(|e| Failed::Data(e.to_string()))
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
        // Without a branch for each byte, the compiler checks many at once.
        let is_plain = |byte: u8| (byte.wrapping_sub(b' ') < 95) & (byte != b'"') & (byte != b'\\');
        if bytes.iter().fold(true, |all, byte| all & is_plain(*byte)) {
            self.out.push(b'"');
            self.out.extend_from_slice(bytes);
            self.out.push(b'"');
            return Ok(());
        }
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
        headers::fill_slot(self.host, self.lua, stack, table)?;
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
        let (length, is_marked) =
            (i64::from(stack.len(table)), is_marked(stack, table, self.array_mt)?);
        if length == 0 && !is_marked {
            return Ok(false);
        }
        let (mut cursor, mut count, mut has_others) = (Cursor::default(), 0, false);
        while let Some((key, _)) = stack.push_next(table, &mut cursor) {
            let is_index =
                |key: f64| (1..=length).contains(&(key as i64)) && key as i64 as f64 == key;
            count += 1;
            has_others |= !matches!(stack.peek(key), Peeked::Number(key) if is_index(key));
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
                _ => self
                    .value(stack, item, depth + 1)
                    .inspect_err(|_| self.within(&format!("[{index}]")))?,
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
        let (start, mut cursor) = (self.out.len(), Cursor::default());

        self.raw("{");
        loop {
            if let Some(layout) = self.host.layout.get().filter(|_| texts.is_none()) {
                let take = |name: &[u8], value: Peeked<'_>| self.plain_field(start, name, &value);
                layout.take_plain_fields(stack, (table, &mut cursor), take)?;
            }
            let Some((key, value)) = stack.push_next(table, &mut cursor) else { break };
            let mut digits = String::new();
            if self.out.len() > start + 1 {
                self.raw(",");
            }
            if let Some(name) = stack.text(key) {
                self.string(name)?;
            } else {
                let number = self.number_key(&stack.value(key)?)?;
                digits = number.to_string();
                let as_string = stack.push_field(table, &digits);
                if !stack.value(as_string)?.is_nil() {
                    self.repeated_key = Some(number);
                }
                self.string(digits.as_bytes())?;
            }
            self.raw(":");
            match texts {
                Some(texts)
                    if self.original(texts, &stack.value(key)?, &stack.value(value)?)? => {}
                _ => self.value(stack, value, depth + 1).inspect_err(|_| {
                    let name =
                        String::from_utf8_lossy(stack.text(key).unwrap_or(digits.as_bytes()));
                    self.within(&format!(".{name}"));
                })?,
            }
            stack.remove_from(key);
        }
        self.raw("}");
        Ok(())
    }

    /// Adds a field to the object that begins at this offset, unless its value is an unusual number.
    fn plain_field(
        &mut self,
        start: usize,
        name: &[u8],
        value: &Peeked<'_>,
    ) -> Result<bool, Failed> {
        if matches!(value, Peeked::Number(number) if !is_usual(*number)) {
            return Ok(false);
        }
        if self.out.len() > start + 1 {
            self.raw(",");
        }
        self.string(name)?;
        self.raw(":");
        let written = self.begin_value().and_then(|()| match value {
            Peeked::Text(text) => self.string(text).map(|()| true),
            Peeked::Number(number) => self.usual_number(*number).map(|()| true),
            Peeked::Table | Peeked::Other => unreachable!("a plain field has no such value"),
        });
        written.inspect_err(|_| self.within(&format!(".{}", String::from_utf8_lossy(name))))
    }

    fn number_key(&mut self, key: &Value) -> Result<i64, Failed> {
        self.has_rounded |= may_be_rounded(key);
        whole(key).ok_or_else(|| Failed::Data(format!("a {} cannot be a key", type_name(key))))
    }

    /// Adds a step to the front of the path. A step is never cut, because a part of a secret could not be masked.
    fn within(&mut self, step: &str) {
        if self.path.len() + step.len() > PATH_BYTES_MAX {
            self.path = "…".to_owned();
        }
        if step.len() < PATH_BYTES_MAX {
            self.path.insert_str(0, step);
        }
    }
}

/// Returns true for a table with `array_mt`, and for an empty page of an index.
fn is_marked(stack: &mut Stack<'_>, table: Slot, array_mt: &Table) -> mlua::Result<bool> {
    let Some(metatable) = stack.push_metatable(table) else { return Ok(false) };
    let mut is_marked = stack.holds(metatable, array_mt);
    if !is_marked && stack.len(table) == 0 {
        let mark = stack.push_field(metatable, PAGE_MARK);
        is_marked = !matches!(stack.value(mark)?, Value::Nil | Value::Boolean(false));
    }
    stack.remove_from(metatable);
    Ok(is_marked)
}
