//! The numbers of scripts.
//!
//! All numbers of Luau are floats, which hold integers exactly only up to 2^53. A larger integer from JSON or
//! from a counter reaches the script as an [`Int64`]. It can be printed, stored, encoded and compared without
//! loss. Arithmetic with whole numbers is exact, or fails.
//!
//! **Equal values are one object**, so that they are also one key of a table: Luau asks nobody whether two
//! objects are equal as keys.
//!
//! **Luau does not compare values of different types**, and there is no way to teach it: `n < 10` fails if `n`
//! is an `Int64`. `kvdb.compare` compares them, and the error says so (`hints.rs`).

use std::cmp::Ordering;

use mlua::{
    AnyUserData, Lua, LuaString, MetaMethod, Table, UserData, UserDataFields, UserDataMethods,
    Value,
};

use super::luau::stack::raise;
use crate::values::number::{EXACT_MAX, Number};

/// The name under which a machine keeps the table of all its [`Int64`] values.
const KNOWN: &str = "int64";

/// An integer that a float cannot hold.
#[derive(Clone, Copy, Debug)]
pub(super) struct Int64(i64);

/// Prepares a new machine.
pub(super) fn install(lua: &Lua) -> mlua::Result<()> {
    let weak = lua.create_table()?;
    // The table keeps no value alive, and shrinks.
    weak.raw_set("__mode", "vs")?;
    let known = lua.create_table()?;
    known.set_metatable(Some(weak))?;
    lua.set_named_registry_value(KNOWN, known)
}

/// Makes a Lua number of an integer if that is exact, else an [`Int64`].
pub(super) fn integer(lua: &Lua, int: i64) -> mlua::Result<Value> {
    // A plain 2^53 may be a rounded 2^53 + 1.
    if int.unsigned_abs() < EXACT_MAX {
        return Ok(Value::Integer(int));
    }
    let known: Table = lua.named_registry_value(KNOWN)?;
    let key = lua.create_string(int.to_ne_bytes())?;
    let value: Value = known.raw_get(&key)?;
    if !value.is_nil() {
        return Ok(value);
    }
    let value = Value::UserData(lua.create_userdata(Int64(int))?);
    known.raw_set(key, &value)?;
    Ok(value)
}

/// Makes a Lua value of a counter's value.
pub(super) fn number(lua: &Lua, number: Number) -> mlua::Result<Value> {
    match number {
        Number::Int(int) => integer(lua, int),
        Number::Float(float) => Ok(Value::Number(float)),
    }
}

/// The finding about a number that [`may_be_rounded`].
pub(super) const ROUNDED: &str = "a plain number from 2^53 to 2^64 may have lost digits: compute with `kvdb.muldiv` or with an \
    int64, as from `kvdb.int64(\"1000000000000000000\")`, or keep it as a string";

/// Returns true for a plain number in the range of 64-bit integers where floats have gaps.
pub(super) fn may_be_rounded(value: &Value) -> bool {
    match value {
        Value::Integer(int) => int.unsigned_abs() >= EXACT_MAX,
        Value::Number(float) => (EXACT_MAX as f64..=u64::MAX as f64).contains(&float.abs()),
        _ => false,
    }
}

/// Fails for a number that [`may_be_rounded`].
pub(crate) fn check_exact(lua: &Lua, value: &Value) -> mlua::Result<()> {
    if may_be_rounded(value) { Err(raise(lua, ROUNDED)) } else { Ok(()) }
}

/// The integer of an [`Int64`].
pub(super) fn int64(userdata: &AnyUserData) -> Option<i64> {
    userdata.borrow::<Int64>().ok().map(|int| int.0)
}

/// Returns the integer if the value is one, as a number or as an [`Int64`].
pub(crate) fn whole(value: &Value) -> Option<i64> {
    match value {
        Value::Integer(int) => Some(*int),
        Value::UserData(userdata) => int64(userdata),
        _ => None,
    }
}

/// Returns a value as a counter's value; `None` if it is no finite number.
pub(super) fn as_number(value: &Value) -> Option<Number> {
    match value {
        Value::Number(float) if float.is_finite() => Some(Number::Float(*float)),
        value => whole(value).map(Number::Int),
    }
}

/// Returns a string, or a number as text, like Lua's own functions do with a string argument.
pub(super) fn text(lua: &Lua, value: &Value) -> mlua::Result<Option<LuaString>> {
    match value {
        Value::String(text) => Ok(Some(text.clone())),
        Value::Integer(_) | Value::Number(_) => lua.coerce_string(value.clone()),
        Value::UserData(userdata) => {
            int64(userdata).map(|int| lua.create_string(int.to_string())).transpose()
        }
        _ => Ok(None),
    }
}

/// Compares two numbers exactly. Returns `None` if one is NaN, or no number.
pub(super) fn compare(a: &Value, b: &Value) -> Option<Ordering> {
    let with_float = |int: i64, float: f64| {
        if float.fract() == 0.0 {
            return Some(i128::from(int).cmp(&(float as i128)));
        }
        // Rounding does not matter: all floats with a fraction are small.
        (int as f64).partial_cmp(&float)
    };
    match (whole(a), whole(b), a, b) {
        (Some(a), Some(b), ..) => Some(a.cmp(&b)),
        (Some(a), _, _, Value::Number(b)) => with_float(a, *b),
        (_, Some(b), Value::Number(a), _) => with_float(b, *a).map(Ordering::reverse),
        (_, _, Value::Number(a), Value::Number(b)) => a.partial_cmp(b),
        _ => None,
    }
}

impl UserData for Int64 {
    fn add_fields<F: UserDataFields<Self>>(fields: &mut F) {
        fields.add_meta_field(MetaMethod::Type, "int64");
    }

    fn add_methods<M: UserDataMethods<Self>>(methods: &mut M) {
        methods.add_meta_method(MetaMethod::ToString, |_, this, ()| Ok(this.0.to_string()));
        methods.add_meta_function(MetaMethod::Concat, |lua, (a, b): (Value, Value)| {
            let mut joined = Vec::new();
            for value in [a, b] {
                match text(lua, &value)? {
                    Some(text) => joined.extend_from_slice(&text.as_bytes()),
                    None => return Err(reject(lua, "concatenate", &value)),
                }
            }
            lua.create_string(&joined)
        });
        methods.add_meta_function(MetaMethod::Lt, |lua, (a, b): (Value, Value)| {
            Ok(operand(lua, "compare", &a)? < operand(lua, "compare", &b)?)
        });
        methods.add_meta_function(MetaMethod::Le, |lua, (a, b): (Value, Value)| {
            Ok(operand(lua, "compare", &a)? <= operand(lua, "compare", &b)?)
        });
        methods.add_meta_function(MetaMethod::Unm, |lua, (a, _): (Value, Value)| {
            arithmetic(lua, "negate", &a, &a, |a, _| Some(-a))
        });
        let operators: [(_, _, Operator); 5] = [
            (MetaMethod::Add, "add", |a, b| Some(a + b)),
            (MetaMethod::Sub, "subtract", |a, b| Some(a - b)),
            (MetaMethod::Mul, "multiply", |a, b| Some(a * b)),
            (MetaMethod::IDiv, "divide", floor_div),
            (MetaMethod::Mod, "divide", |a, b| Some(a - b * floor_div(a, b)?)),
        ];
        for (operator, verb, work) in operators {
            methods.add_meta_function(operator, move |lua, (a, b): (Value, Value)| {
                arithmetic(lua, verb, &a, &b, work)
            });
        }
    }
}

/// Works on two int64 without overflow. `None` for a division by zero.
type Operator = fn(i128, i128) -> Option<i128>;

/// Rounds down, like `//` in Lua.
pub(super) fn floor_div(a: i128, b: i128) -> Option<i128> {
    if b < 0 { (-a).checked_div_euclid(-b) } else { a.checked_div_euclid(b) }
}

fn arithmetic(lua: &Lua, verb: &str, a: &Value, b: &Value, work: Operator) -> mlua::Result<Value> {
    // A large divisor is a constant, as in `n // 1e18`.
    let divisor = whole(b).filter(|_| verb == "divide").map(i128::from);
    let result = work(operand(lua, verb, a)?, divisor.map_or_else(|| operand(lua, verb, b), Ok)?);
    match result.and_then(|int| i64::try_from(int).ok()) {
        Some(int) => integer(lua, int),
        None => Err(raise(lua, "the result does not fit in an int64")),
    }
}

fn operand(lua: &Lua, verb: &str, value: &Value) -> mlua::Result<i128> {
    check_exact(lua, value)?;
    whole(value).map(i128::from).ok_or_else(|| reject(lua, verb, value))
}

fn reject(lua: &Lua, verb: &str, value: &Value) -> mlua::Error {
    let what = match value {
        Value::Number(float) => float.to_string(),
        value => format!("a {}", value.type_name()),
    };
    raise(lua, &format!("cannot {verb} an int64 and {what} exactly"))
}
