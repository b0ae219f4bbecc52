//! `kvdb.compare`, `kvdb.int64`, `kvdb.muldiv`, and `string.format` for integers beyond 2^53.

use std::cmp::Ordering;
use std::rc::Rc;

use mlua::{Lua, Table, Value};

use crate::script::arguments::wrong_type;
use crate::script::host::Host;
use crate::script::luau::binding::pure_function;
use crate::script::luau::stack::raise;
use crate::script::numbers::{self, int64};

/// Adds the functions to `kvdb`.
pub(super) fn register(lua: &Lua, host: &Rc<Host>, kvdb: &Table) -> mlua::Result<()> {
    kvdb.raw_set("int64", pure_function(lua, host, make_int64)?)?;
    kvdb.raw_set("muldiv", pure_function(lua, host, muldiv)?)?;
    kvdb.raw_set("compare", pure_function(lua, host, compare)?)
}

/// Returns -1, 0 or 1: the first number is less than the second, equal, or greater.
fn compare(_: &Host, lua: &Lua, (a, b): (Value, Value)) -> mlua::Result<i8> {
    for (position, value) in [(1, &a), (2, &b)] {
        numbers::check_exact(lua, value)?;
        if numbers::whole(value).is_none() && !value.is_number() {
            return Err(wrong_type(lua, "compare", position, "number", value));
        }
    }
    let order = numbers::compare(&a, &b);
    order.map(|order| order as i8).ok_or_else(|| raise(lua, "nan cannot be compared"))
}

/// Makes an exact integer of digits, or of a number that is exact already.
fn make_int64(_: &Host, lua: &Lua, value: Value) -> mlua::Result<Value> {
    numbers::check_exact(lua, &value)?;
    let int = numbers::whole(&value).or_else(|| value.as_string()?.to_str().ok()?.parse().ok());
    let int = int.ok_or_else(|| {
        raise(lua, "`kvdb.int64` takes a whole number or its digits, from -2^63 to 2^63 - 1")
    })?;
    numbers::integer(lua, int)
}

/// Returns `a * b // c` and `a * b % c`, with an exact product.
fn muldiv(_: &Host, lua: &Lua, (a, b, c): (Value, Value, Value)) -> mlua::Result<(Value, Value)> {
    let exact = |position, value: &Value| {
        numbers::check_exact(lua, value)?;
        numbers::whole(value)
            .map(i128::from)
            .ok_or_else(|| wrong_type(lua, "muldiv", position, "whole number", value))
    };
    let (product, divisor) = (exact(1, &a)? * exact(2, &b)?, exact(3, &c)?);
    let quotient = numbers::floor_div(product, divisor)
        .ok_or_else(|| raise(lua, "`kvdb.muldiv`: division by zero"))?;
    let result = |int| match i64::try_from(int) {
        Ok(int) => numbers::integer(lua, int),
        Err(_) => Err(raise(lua, "`kvdb.muldiv`: the result does not fit in an int64")),
    };
    Ok((result(quotient)?, result(product - quotient * divisor)?))
}

/// Makes the text of an `Int64` for a conversion of `string.format`: with its flags, width and precision, as in
/// `+20.3`, and its letter.
pub(super) fn format_int64(
    _: &Host,
    _: &Lua,
    (value, how, kind): (mlua::AnyUserData, String, String),
) -> mlua::Result<Option<String>> {
    Ok(int64(&value).map(|int| formatted(int, &how, &kind)))
}

fn formatted(int: i64, how: &str, kind: &str) -> String {
    let (flags, size) = how.split_at(how.find(|c| !"-+ #0".contains(c)).unwrap_or(how.len()));
    let (width, precision) = size.split_once('.').unwrap_or((size, "none"));
    let (width, precision) = (width.parse().unwrap_or(0), precision.parse::<usize>().ok());
    let sign = match (int.cmp(&0), kind) {
        (_, "x" | "X") if flags.contains('#') => "0x",
        (_, "x" | "X" | "o" | "u") => "",
        (Ordering::Less, _) => "-",
        _ if flags.contains('+') => "+",
        _ if flags.contains(' ') => " ",
        _ => "",
    };
    let digits = match kind {
        "x" => format!("{int:x}"),
        "X" => format!("{int:X}"),
        "o" => format!("{int:o}"),
        "u" => int.cast_unsigned().to_string(),
        _ => int.unsigned_abs().to_string(),
    };
    let digits = match (kind, precision) {
        ("f", Some(0)) => digits,
        ("f", decimals) => format!("{digits}.{:0<1$}", "", decimals.unwrap_or(6)),
        (_, digits_min) => format!("{digits:0>0$}", digits_min.unwrap_or(0)),
    };
    if flags.contains('-') {
        format!("{:<width$}", sign.to_owned() + &digits)
    } else if flags.contains('0') {
        format!("{sign}{digits:0>0$}", width.saturating_sub(sign.len()))
    } else {
        format!("{:>width$}", sign.to_owned() + &digits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected texts are those of C's `printf("%…ld")`, and of `%…lf` for a type that is wide enough.
    #[test]
    fn integers_are_formatted_as_in_c() {
        const INT: i64 = 702_740_689_846_272_002;
        for (int, how, kind, text) in [
            (INT, "", "d", "702740689846272002"),
            (INT, "+", "i", "+702740689846272002"),
            (INT, "020", "d", "00702740689846272002"),
            (-INT, "020", "d", "-0702740689846272002"),
            (INT, "20", "d", "  702740689846272002"),
            (INT, "-20", "d", "702740689846272002  "),
            (INT, ".20", "d", "00702740689846272002"),
            (INT, "", "x", "9c0a2ef23800002"),
            (-1, "#", "x", "0xffffffffffffffff"),
            (-1, "", "u", "18446744073709551615"),
            (INT, ".0", "f", "702740689846272002"),
            (INT, " .2", "f", " 702740689846272002.00"),
            (INT, "", "f", "702740689846272002.000000"),
        ] {
            assert_eq!(formatted(int, how, kind), text, "%{how}{kind}");
        }
    }
}
