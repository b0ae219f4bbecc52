//! `kvdb.log` and `print`: write a line to the node's log, or show it to the author of a script in a dry run.

use std::rc::Rc;

use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};

use crate::script::arguments::wrong_type;
use crate::script::host::Host;
use crate::script::log::LINE_BYTES_MAX;
use crate::script::luau::binding::function;
use crate::script::luau::fallible;
use crate::script::value;

/// Adds `kvdb.log`, and `print` to the globals. `info_mt` is the metatable of `info` tables, which are not
/// printed.
pub(super) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    info_mt: &Table,
) -> mlua::Result<()> {
    let mt = info_mt.clone();
    let log = move |host: &Host, lua: &Lua, args: MultiValue| {
        let args = value::without_info(lua, args, &mt)?;
        write_line(host, lua, args.iter(), "", |position, arg| {
            Err(wrong_type(lua, "log", position, value::PRINTABLE, arg))
        })
    };
    kvdb.raw_set("log", function(lua, host, log)?)?;
    let mt = info_mt.clone();
    // As in Lua, it takes any value, and separates them.
    let print = move |host: &Host, lua: &Lua, args: MultiValue| {
        let args = value::without_info(lua, args, &mt)?;
        let tostring: Function = fallible::globals(lua)?.get("tostring")?;
        write_line(host, lua, args.iter(), " ", |_, arg| tostring.call(arg))
    };
    fallible::globals(lua)?.raw_set("print", function(lua, host, print)?)
}

/// Logs values as one line. `other` makes the text of a value that `kvdb.print` would refuse.
fn write_line<'a>(
    host: &Host,
    lua: &Lua,
    args: impl Iterator<Item = &'a Value>,
    separator: &str,
    other: impl Fn(usize, &Value) -> mlua::Result<LuaString>,
) -> mlua::Result<()> {
    // The line is cut at a smaller size: the rest need not be collected.
    let (mut line, kept) =
        (Vec::new(), LINE_BYTES_MAX + 1 + host.session()?.secrets.values.longest());
    for (index, arg) in args.enumerate() {
        let before = line.len();
        if index > 0 {
            line.extend_from_slice(separator.as_bytes());
        }
        if !value::print(lua, arg, &mut line)? {
            line.extend_from_slice(&other(index + 1, arg)?.as_bytes());
        }
        host.budget.charge_bytes(line.len() - before)?;
        line.truncate(kept);
    }
    let session = &mut *host.session()?;
    let secrets = &session.secrets.values;
    session.log.push(&if line.len() < kept {
        secrets.mask(&line)
    } else {
        secrets.mask_cut(&line, 0)
    });
    Ok(())
}
