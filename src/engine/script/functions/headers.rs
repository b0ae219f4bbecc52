//! `kvdb.req.headers`, and the observation of its reads.
//!
//! Luau reports only reads of fields that a table lacks. So in a call whose response is recorded, the table starts empty, and
//! its metatable looks up each name. Everything that could notice the difference, such as `pairs` or the JSON encoder, first
//! fills it. Other calls get a full table, whose metatable only finds names that are not in lower case.

use std::rc::Rc;
use std::sync::Arc;

use mlua::{Function, Lua, Table, Value};

use crate::script::arguments::{lua_string, string_or_none};
use crate::script::call::HttpRequest;
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::raw::{self, FIRST, Slot, Stack, with_stack};
use crate::script::session::Session;

/// The functions that ignore or show a metatable: global ones, and those of `table`. `compile.rs` keeps Luau from inlining them.
const RAW_GLOBALS: &[&str] = &["getmetatable", "next", "pairs", "rawget", "rawset", "setmetatable"];
const RAW_OF_TABLE: &[&str] = &["clear", "clone", "foreach", "freeze"];

/// Makes the metatable of the empty table, and has the standard library fill a table that has it.
pub(super) fn install(lua: &Lua, host: &Rc<Host>, globals: &Table) -> mlua::Result<Table> {
    let next: Function = globals.raw_get("next")?;
    let iterate = move |host: &Host, lua: &Lua, table: Table| {
        fill(host, lua, &table).map(|()| (next.clone(), table))
    };
    let assign = |host: &Host, lua: &Lua, (table, name, value): (Table, Value, Value)| {
        fill(host, lua, &table)?;
        table.raw_set(name, value)
    };
    let metatable = lua.create_table_from([
        ("__index", function(lua, host, look_up)?),
        ("__iter", function(lua, host, iterate)?),
        ("__newindex", function(lua, host, assign)?),
    ])?;
    metatable.set_readonly(true);
    let filling = function(lua, host, |host, lua, table: Table| fill(host, lua, &table))?;
    let removing = function(lua, host, |host, lua, table: Table| {
        fill(host, lua, &table).and_then(|()| table.set_metatable(None))
    })?;
    for (library, names) in [(globals, RAW_GLOBALS), (&globals.raw_get("table")?, RAW_OF_TABLE)] {
        for name in names {
            // A script must not see the metatable, and it could not be removed from a frozen table.
            let hook =
                if name.ends_with("metatable") || *name == "freeze" { &removing } else { &filling };
            library
                .raw_set(*name, raw::with_hook(lua, &library.raw_get(*name)?, &metatable, hook)?)?;
        }
    }
    Ok(metatable)
}

fn look_up(host: &Host, lua: &Lua, (table, name): (Table, Value)) -> mlua::Result<Value> {
    let Some(name) = string_or_none(&name).map(|name| name.to_ascii_lowercase()) else {
        return Ok(Value::Nil);
    };
    host.check_listed(lua, "header", &name)?;
    if host.lazy_headers.borrow().as_ref() != Some(&table) {
        return table.raw_get(name);
    }
    let name = name.as_bytes();
    let mut session = host.session()?;
    session.observed.headers.note(name);
    let values: Vec<_> = session
        .request
        .headers
        .iter()
        .filter(|(header, _)| header.as_bytes() == name)
        .map(|(_, value)| value.as_bytes())
        .collect();
    if values.is_empty() { Ok(Value::Nil) } else { lua_string(lua, values.join(separator(name))) }
}

/// HTTP allows a header to come several times; its values then are one list.
fn separator(name: &[u8]) -> &'static [u8] {
    if name == b"cookie" { b"; " } else { b", " }
}

/// Pushes the table, which is empty if the call observes its reads.
pub(super) fn push(
    host: &Host,
    stack: &mut Stack<'_>,
    session: &Session,
    metatable: &Table,
) -> mlua::Result<()> {
    let table = stack.push_table(0);
    stack.push_reference(metatable)?;
    stack.pop_metatable(table);
    if session.observed.records_headers() {
        host.lazy_headers.replace(stack.value(table)?.as_table().cloned());
    } else {
        set_all(stack, table, &session.request);
    }
    Ok(())
}

pub(super) fn set_all(stack: &mut Stack<'_>, table: Slot, request: &HttpRequest) {
    for (name, value) in request.headers.iter() {
        let earlier = stack.push_field(table, name);
        let joined = stack
            .text(earlier)
            .map(|text| [text, separator(name.as_bytes()), value.as_bytes()].concat());
        stack.remove_from(earlier);
        stack.set_text(table, name, joined.as_deref().unwrap_or(value.as_bytes()));
    }
}

/// Fills a table if it is the empty one. A host function must call this before it enumerates a script's table.
pub(crate) fn fill(host: &Host, lua: &Lua, table: &Table) -> mlua::Result<()> {
    if host.lazy_headers.borrow().as_ref() != Some(table) {
        return Ok(());
    }
    host.session()?.observed.headers.has_all = true;
    let request = Arc::clone(&host.session()?.request);
    let ((), ()) = with_stack(lua, table, |stack| {
        set_all(stack, FIRST, &request);
        Ok(())
    })?;
    host.lazy_headers.take();
    Ok(())
}

/// The same for a table on the stack.
pub(super) fn fill_slot(host: &Host, lua: &Lua, stack: &Stack<'_>, slot: Slot) -> mlua::Result<()> {
    let lazy = host.lazy_headers.borrow().as_ref().filter(|lazy| stack.holds(slot, lazy)).cloned();
    lazy.map_or(Ok(()), |lazy| fill(host, lua, &lazy))
}
