//! Checks that apply to all functions alike: surplus arguments, a nil that stands for a missing input, and numbers that have no
//! exact text. It also rejects reads of globals that do not exist.

use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};

use crate::script::arguments::string_or_none;
use crate::script::host::Host;
use crate::script::luau::binding::pure_function;
use crate::script::luau::stack::{raise, script_line};
use crate::script::luau::{fallible, raw};
use crate::script::outline::{Location, reject_ignored};
use crate::script::{hints, numbers, value};

/// The functions below `kvdb`, by their maximum number of arguments. `key`, `log`, `print` and `say` take any number.
const BY_ARGUMENTS: [&str; 4] = [
    "changes commit live now strict uuid",
    "access_token base64.decode base64.encode base64.encode_url cancel duplicate exit files fold hex.decode hex.encode html.escape \
     index int64 json.array json.decode json.encode json.or_nil key_parts password.hash secret secret_reference serve sha256 url.decode url.encode \
     values watch",
    "abort compare delete equal expire fetch get input json.get json.list jwt.sign jwt.verify list password.verify presign redirect respond",
    "cookie ed25519.verify hmac incr json.set muldiv schedule send set",
];

/// The positions at which nil has an effect that a missing parameter must not have.
const NOT_NIL: [(&str, usize, &str); 2] = [
    ("incr", 2, "it would add 1; pass 1, or `amount or 1`, for that"),
    ("exit", 1, "it would keep the status; leave it out for that"),
];
/// The functions that take any number as their first argument, or check it themselves.
const TAKE_NUMBERS: [&str; 6] =
    ["compare", "duplicate", "int64", "json.encode", "json.or_nil", "muldiv"];

/// Adds the checks to the functions below `kvdb`, and one to `table.insert`.
pub(super) fn install(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    info_mt: Table,
) -> mlua::Result<()> {
    let table: Table = fallible::globals(lua)?.raw_get("table")?;
    let check_insert = pure_function(
        lua,
        host,
        move |_, lua, (_, position, item): (Value, Value, Value)| {
            if position.is_string() && value::is_info(lua, &item, &info_mt)? {
                return Err(raise(
                    lua,
                    "`table.insert` takes the results of `kvdb.get` for a position and a value: write `(kvdb.get(key))`",
                ));
            }
            Ok(())
        },
    )?;
    table.raw_set("insert", raw::with_check(lua, &table.raw_get("insert")?, 2, &check_insert)?)?;
    for (count, names) in BY_ARGUMENTS.into_iter().enumerate() {
        for name in names.split(' ') {
            match name.split_once('.') {
                Some((library, _)) => guard(lua, host, &kvdb.raw_get(library)?, name, count)?,
                None => guard(lua, host, kvdb, name, count)?,
            }
        }
    }
    Ok(())
}

/// Adds them to one function of a table.
pub(crate) fn guard(
    lua: &Lua,
    host: &Rc<Host>,
    table: &Table,
    name: &'static str,
    count: usize,
) -> mlua::Result<()> {
    let (field, was_readonly) =
        (name.rsplit(['.', ':']).next().unwrap_or(name), table.is_readonly());
    let library = (!name.contains(':')).then(|| table.to_pointer());
    let check = pure_function(lua, host, move |host, lua, args: MultiValue| {
        // For `kvdb:get(key)`, the function has the better message.
        match args.front().is_some_and(|first| Some(first.to_pointer()) == library) {
            true => Ok(()),
            false => check(host, lua, name, count, &args),
        }
    })?;
    table.set_readonly(false);
    table.raw_set(field, raw::with_check(lua, &table.raw_get(field)?, count, &check)?)?;
    table.set_readonly(was_readonly);
    Ok(())
}

fn check(host: &Host, lua: &Lua, name: &str, count: usize, args: &MultiValue) -> mlua::Result<()> {
    for (position, value) in (1..=count).zip(args) {
        let not_nil = NOT_NIL.iter().find(|(function, at, _)| *at == position && *function == name);
        let problem = match (value, not_nil) {
            (Value::Nil, _) if (name, position) == ("list", 1) => {
                host.end_checks.borrow_mut().note_nil_prefix(script_line(lua).unwrap_or_default());
                continue;
            }
            (Value::Nil, Some((.., effect))) => format!("it is nil, so {effect}"),
            _ if TAKE_NUMBERS.contains(&name)
                || (position == 2 && matches!(name, "set" | "incr")) =>
            {
                continue;
            }
            (Value::Number(float), _) if !float.is_finite() => {
                "it is not a finite number".to_owned()
            }
            _ if position == 1 && numbers::may_be_rounded(value) => numbers::ROUNDED.to_owned(),
            _ => continue,
        };
        return Err(raise(lua, &format!("argument #{position} to `kvdb.{name}`: {problem}")));
    }
    if args.iter().skip(count).all(Value::is_nil) {
        return Ok(());
    }
    let taken = count - usize::from(name.contains(':'));
    reject_ignored(host, lua, name, taken + 1, || {
        format!("`kvdb.{name}` has too many arguments: it takes at most {taken}")
    })
}

/// Makes the metatable that rejects the read of a missing global.
pub(in crate::script) fn globals_metatable(lua: &Lua, host: &Rc<Host>) -> mlua::Result<Table> {
    let read = pure_function(lua, host, |host, lua, (_, name): (Value, Value)| {
        let Some(name) = string_or_none(&name) else { return Ok(()) };
        match Location::running(host, lua)? {
            Some(place) if place.never_assigns(&name) => Err(raise(lua, &hints::undefined(&name))),
            _ => Ok(()),
        }
    })?;
    lua.create_table_from([("__index", read)])
}
