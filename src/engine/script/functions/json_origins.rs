//! Finds what decoding JSON would otherwise lose.
//!
//! - A number that no float holds exactly reaches the script as the nearest float. A [proxy](super::json_proxy) keeps its text.
//! - An empty object of a request looks like the `{}` with which a script asks an index for all records.

use mlua::{Lua, Table, Value};

use crate::script::host::Host;
use crate::script::numbers::may_be_rounded;
use crate::values::number::float_text;

/// A decimal with at most this many digits can be the text of a float.
const FLOAT_DIGITS: usize = 17;
/// One with at most this many always is.
const EXACT_DIGITS: usize = 15;

/// The digits of a number, without its exponent and without zeros at either end.
fn significant_digits(text: &[u8]) -> impl Iterator<Item = &u8> {
    let mantissa = text.split(|byte| b"eE".contains(byte)).next().unwrap_or_default();
    let is_significant = |byte: &u8| matches!(byte, b'1'..=b'9');
    let end = mantissa.iter().rposition(is_significant).map_or(0, |last| last + 1);
    let digits = mantissa.iter().take(end).skip_while(move |byte| !is_significant(byte));
    digits.filter(|byte| byte.is_ascii_digit())
}

/// Returns a table that lasts for the call, and counts towards its memory limit. It maps each decoded empty object to `true`,
/// and the proxies note in it which long integers the script has read.
pub(super) fn origins(host: &Host, lua: &Lua) -> mlua::Result<Table> {
    host.kept_modules.note_effect(lua);
    if let Some(origins) = &*host.json_origins.borrow() {
        return Ok(origins.clone());
    }
    let origins = lua.create_table()?;
    origins.set_metatable(Some(lua.create_table_from([("__mode", "k")])?))?;
    Ok(host.json_origins.borrow_mut().insert(origins).clone())
}

pub(super) fn note_empty(host: &Host, lua: &Lua, object: &Value) -> mlua::Result<()> {
    origins(host, lua)?.raw_set(object, true)
}

/// Returns true for a table that has been noted.
pub(crate) fn is_decoded(host: &Host, table: &Table) -> mlua::Result<bool> {
    host.json_origins.borrow().as_ref().map_or(Ok(false), |origins| origins.raw_get(table))
}

/// Finds the texts of a document's numbers, which the parser does not report.
pub(super) struct NumberTexts<'t> {
    rest: &'t [u8],
    /// The numbers in `rest` that the parser has passed.
    passed: usize,
    /// False if no number can have more than [`EXACT_DIGITS`] digits. It is found out at the first float.
    may_be_long: Option<bool>,
}

impl<'t> NumberTexts<'t> {
    pub(super) fn new(document: &'t [u8]) -> Self {
        NumberTexts { rest: document, passed: 0, may_be_long: None }
    }

    /// Passes a number that the script gets exactly.
    pub(super) fn skip(&mut self) {
        self.passed += 1;
    }

    /// Passes a number that the script gets as this float. Returns the text to write in its place, if it needs one.
    pub(super) fn original(&mut self, float: f64) -> Option<Vec<u8>> {
        // Sixteen digits in a row cover one of these pieces.
        let is_numeric =
            |piece: &[u8; 8]| piece.iter().all(|byte| byte.is_ascii_digit() || *byte == b'.');
        let rest = self.rest;
        if !*self.may_be_long.get_or_insert_with(|| rest.as_chunks().0.iter().any(is_numeric)) {
            return may_be_rounded(&Value::Number(float)).then(|| float_text(float).into());
        }
        let text = (0..=std::mem::take(&mut self.passed)).fold(None, |_, _| self.next_number())?;
        let is_rounded = significant_digits(text).count() > EXACT_DIGITS
            && significant_digits(text).ne(significant_digits(float_text(float).as_bytes()));
        let is_long_integer =
            text.len() > FLOAT_DIGITS && !text.iter().any(|byte| b".eE".contains(byte));
        if is_rounded || is_long_integer {
            return Some(text.into());
        }
        // A float such as 1e18 was not rounded by the script, so it must not be reported.
        may_be_rounded(&Value::Number(float)).then(|| float_text(float).into())
    }

    fn next_number(&mut self) -> Option<&'t [u8]> {
        let (mut is_quoted, mut is_escaped) = (false, false);
        let start = self.rest.iter().position(|byte| {
            is_quoted ^= *byte == b'"' && !is_escaped;
            is_escaped = *byte == b'\\' && !is_escaped;
            !is_quoted && matches!(byte, b'-' | b'0'..=b'9')
        })?;
        let rest = self.rest.get(start..)?;
        let number =
            rest.split(|byte| !byte.is_ascii_digit() && !b"+-.eE".contains(byte)).next()?;
        self.rest = rest.get(number.len()..)?;
        Some(number)
    }
}
