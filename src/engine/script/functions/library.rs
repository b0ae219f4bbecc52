//! Replacements for functions of Luau's standard library, written in Lua in `library.luau`.
//!
//! They replace functions that could run for long without a check of the limits, that show addresses, or that
//! read the real time. This file has the host functions that the Lua code needs. Scripts do not see them.

use std::rc::Rc;

use mlua::{Lua, Table, Value};

use super::json::PAGE_MARK;
use super::numbers::format_int64;
use super::{json_proxy, packing, zones};
use crate::script::arguments::{self, lua_string};
use crate::script::host::Host;
use crate::script::luau::binding::{function, pure_function};
use crate::script::luau::fallible::call_unlimited;
use crate::script::luau::stack::{LIBRARY, raise};
use crate::script::luau::{compile, compiled, raw};
use crate::script::messages::{caught_message, caught_text, mask_if_cut};
use crate::script::numbers::{ROUNDED, integer};
use crate::script::outline::Location;
use crate::script::random::{between, float};
use crate::script::value::unwrapped;

/// Maximum number of bytes that one step of pattern matching may look at. A step cannot be interrupted.
const PATTERN_WORK_MAX: usize = 1 << 26;

/// Maximum size of an error message that can get a hint, in bytes.
const MESSAGE_BYTES_MAX: usize = 1024;

/// Replaces the functions in the globals of a new machine.
pub(in crate::script) fn replace_library(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
) -> mlua::Result<()> {
    const SOURCE: &str = include_str!("library.luau");
    let bytecode = compiled::bytecode(SOURCE, || compile::compile(SOURCE))?;
    let replace = compile::load_bytecode(lua, LIBRARY, &bytecode)?;
    let wrap = |_: &Host, lua: &Lua, (original, adjust)| raw::to_number(lua, &original, &adjust);
    let helpers = helpers(lua, host)?;
    helpers.raw_set("wrap_tonumber", function(lua, host, wrap)?)?;
    replace.call((helpers, kvdb))
}

/// The host functions that `library.luau` gets as `host`.
fn helpers(lua: &Lua, host: &Rc<Host>) -> mlua::Result<Table> {
    let helpers = lua.create_table()?;
    helpers.raw_set(
        "out_of_memory",
        function(lua, host, |host, _, ()| Err::<(), _>(host.budget.out_of_memory()))?,
    )?;
    helpers.raw_set("caught_error", pure_function(lua, host, caught_error)?)?;
    helpers.raw_set(
        "call_unlimited",
        pure_function(lua, host, |_, lua, call| call_unlimited(lua, call))?,
    )?;
    helpers.raw_set("note_error", function(lua, host, note_error)?)?;
    helpers.raw_set("format_int64", pure_function(lua, host, format_int64)?)?;
    helpers.raw_set(
        "charge",
        pure_function(lua, host, |host, _, bytes: Value| host.budget.charge_bytes(size(&bytes)))?,
    )?;
    helpers.raw_set("note_parsed", function(lua, host, json_proxy::note_parsed)?)?;
    helpers.raw_set("formatted_digits", function(lua, host, packing::formatted_digits)?)?;
    helpers.raw_set("pack_integer", function(lua, host, packing::pack_integer)?)?;
    helpers.raw_set("unpack_integer", function(lua, host, packing::unpack_integer)?)?;
    helpers.raw_set("ROUNDED", ROUNDED)?;
    helpers.raw_set("PAGE_MARK", PAGE_MARK)?;
    helpers.raw_set("zone_at", pure_function(lua, host, zones::zone_at)?)?;
    helpers.raw_set("reject_offset", pure_function(lua, host, zones::reject_offset)?)?;
    helpers.raw_set("time_in_zone", pure_function(lua, host, zones::time_in_zone)?)?;
    helpers.raw_set("search", pure_function(lua, host, search)?)?;
    helpers.raw_set(
        "weigh_pattern",
        pure_function(lua, host, |host, lua, (text, pattern): (Value, Value)| {
            weigh_pattern(host, lua, &text, &pattern)
        })?,
    )?;
    helpers.raw_set("seconds", function(lua, host, |host, _, ()| host.seconds())?)?;
    #[expect(clippy::cast_precision_loss, reason = "milliseconds stay below 2^53")]
    let clock = function(lua, host, |host, _, ()| Ok(host.now()? as f64 / 1000.0))?;
    helpers.raw_set("clock", clock)?;
    helpers.raw_set("random", function(lua, host, random)?)?;
    helpers.raw_set("randomseed", function(lua, host, randomseed)?)?;
    Ok(helpers)
}

/// Returns an error as the script that catches it gets it: as text with a hint, and without positions in
/// `library.luau`. Any other error value stays as it is.
fn caught_error(host: &Host, lua: &Lua, error: Value) -> mlua::Result<Value> {
    error
        .as_string()
        .iter()
        .for_each(|text| host.kept_modules.note_caught(&text.as_bytes(), false));
    let message = match &error {
        Value::Error(error) => {
            host.budget.charge_error(error)?;
            let message = caught_message(error);
            host.kept_modules.note_caught(message.as_bytes(), true);
            message
        }
        // Luau's own messages are short.
        Value::String(text) if text.as_bytes().len() <= MESSAGE_BYTES_MAX => {
            let mut message = text.to_string_lossy();
            if !mask_if_cut(&host.session()?.secrets.values, &mut message) && text.to_str().is_err()
            {
                return Ok(error);
            }
            message
        }
        _ => return Ok(error),
    };
    let session = host.session()?;
    lua_string(lua, caught_text(lua, session.modules.sources(), &message))
}

/// Remembers the text of a table that is raised as an error. If nothing catches it, mlua reports only its address.
fn note_error(host: &Host, lua: &Lua, error: Table) -> mlua::Result<()> {
    let (error, mut text) = (unwrapped(&error)?, None);
    for field in ["err", "error", "message", "msg"] {
        text = text.or(error.raw_get::<Value>(field)?.as_string().cloned());
    }
    host.budget.charge_bytes(text.as_ref().map_or(0, |text| text.as_bytes().len()))?;
    let text = text.map(|text| raise(lua, &text.to_string_lossy()));
    host.session()?.table_error = text.map(|text| caught_message(&text));
    Ok(())
}

fn size(value: &Value) -> usize {
    match value {
        Value::Integer(size) => usize::try_from(*size).unwrap_or(0),
        _ => 0,
    }
}

/// Does `string.find` in linear time, if the second argument is a plain text and no pattern: Luau's own
/// search is quadratic and cannot be interrupted. The first result is false for a pattern, which is left to
/// Luau.
fn search(
    host: &Host,
    lua: &Lua,
    (text, pattern, init, plain): (Value, Value, Value, Value),
) -> mlua::Result<(bool, Option<usize>, Option<usize>)> {
    let (Value::String(text_string), Value::String(pattern_string)) = (&text, &pattern) else {
        return Ok((false, None, None));
    };
    let (text_bytes, needle) = (text_string.as_bytes(), pattern_string.as_bytes());
    host.budget.charge_bytes(text_bytes.len() + needle.len())?;
    let plain = !matches!(plain, Value::Nil | Value::Boolean(false));
    if !plain && needle.iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        weigh_pattern(host, lua, &text, &pattern)?;
        return Ok((false, None, None));
    }
    let start = start(&init, text_bytes.len());
    let found = text_bytes.get(start..).and_then(|rest| memchr::memmem::find(rest, &needle));
    Ok((true, found.map(|at| start + at + 1), found.map(|at| start + at + needle.len())))
}

/// The offset of the first byte to search, from the argument `init` of `string.find`.
fn start(init: &Value, length: usize) -> usize {
    let init = match init {
        Value::Integer(init) => *init,
        // Lua rounds towards zero, too.
        #[expect(clippy::cast_possible_truncation, reason = "saturates, and NaN is 0")]
        Value::Number(init) => *init as i64,
        _ => return 0,
    };
    match usize::try_from(init) {
        Ok(init) => init.saturating_sub(1),
        Err(_) => length.saturating_sub(usize::try_from(init.unsigned_abs()).unwrap_or(usize::MAX)),
    }
}

/// Prepares the meter for a pattern. One step of matching can look at the whole text, and for each of its
/// bytes at a whole set such as `[a-z]`.
fn weigh_pattern(host: &Host, lua: &Lua, text: &Value, pattern: &Value) -> mlua::Result<()> {
    let (Value::String(text), Value::String(pattern)) = (text, pattern) else { return Ok(()) };
    let (length, pattern) = (text.as_bytes().len(), pattern.as_bytes());
    let per_byte = if pattern.contains(&b'[') { pattern.len() } else { 1 };
    let work = length.saturating_mul(per_byte);
    if work > PATTERN_WORK_MAX {
        return Err(raise(lua, "the pattern is too long for a string of this size"));
    }
    host.budget.weigh_steps(work);
    Ok(())
}

/// `math.random(low, high)`.
fn random(host: &Host, lua: &Lua, (low, high): (Value, Value)) -> mlua::Result<Value> {
    let bits = || host.random.draw_number(lua);
    let (low, high) = match (arguments::whole(&low), arguments::whole(&high)) {
        _ if low.is_nil() && high.is_nil() => return Ok(Value::Number(float(bits()))),
        (Some(last), None) if high.is_nil() => (1, last),
        (Some(low), Some(high)) => (low, high),
        _ => return Err(raise(lua, "`math.random` takes up to two whole numbers")),
    };
    if low > high {
        return Err(raise(lua, "`math.random`: the interval is empty"));
    }
    integer(lua, between(bits(), low, high))
}

/// `math.randomseed(seed)`.
fn randomseed(host: &Host, lua: &Lua, seed: Value) -> mlua::Result<()> {
    // It would give the same numbers to all calls at that time, and each call is seeded already.
    if is_from_clock(host, lua, arguments::finite(&seed).unwrap_or_default())? {
        return Ok(());
    }
    match seed {
        Value::Integer(seed) => host.random.reseed(seed.cast_unsigned()),
        Value::Number(seed) => host.random.reseed(seed.to_bits()),
        _ => return Err(raise(lua, "`math.randomseed` takes a number")),
    }
    Ok(())
}

/// Returns true if a seed seems to be the current time. A constant or a day's number is meant to repeat.
fn is_from_clock(host: &Host, lua: &Lua, seed: f64) -> mlua::Result<bool> {
    if !host.session()?.observed.inputs.reads_clock {
        return Ok(false);
    }
    let now = (host.session()?.now / 1000) as f64;
    let is_time = (0..10).any(|digits| (now..=now + 1.0).contains(&(seed / 10f64.powi(digits))));
    let mixes_time = |line: Location| {
        ["time", "clock", "now"].iter().any(|name| line.calls(name))
            && ((seed >= now && seed % 60_000.0 != 0.0) || line.calls("reverse"))
    };
    Ok(is_time || Location::running(host, lua)?.is_some_and(mixes_time))
}
