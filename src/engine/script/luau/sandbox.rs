//! The sandbox: a Luau machine in which only listed functions exist.
//!
//! It is an allow-list because a list of forbidden functions is never complete. Luau and mlua bring names
//! that a stranger's code must not have: their `require` reads files, `loadstring` compiles, `getfenv` gets
//! around frozen globals, and there are `newproxy`, `collectgarbage` and `gcinfo`. A new version may
//! bring more. Whatever is not listed in `allowed.rs` is removed from the machine before it runs its first script.
//!
//! `buffer`, `vector`, `debug` and `io` are not listed because no script needs them.
//! Coroutines are: steps and memory are counted for the whole machine, so a coroutine runs within the limits
//! of its call.

use std::rc::Rc;

use mlua::{Lua, LuaOptions, StdLib, Table, Value};

use super::allowed::{GLOBALS, LIBRARIES};
use super::compile::{compile, load_bytecode};
use super::globals::Globals;
use super::layout::Layout;
use super::{compiled, fallible, flags};
use crate::script::host::Host;
use crate::script::{functions, numbers};

/// Changes the globals before they are frozen. Only the machine of `kvdb test` has one.
pub(in crate::script) type Extension = Box<dyn Fn(&Lua, &Rc<Host>, &Globals) -> mlua::Result<()>>;

/// A Luau machine with nothing but the listed names, `kvdb` and our own `require`.
pub(in crate::script) struct Sandbox {
    pub(in crate::script) lua: Lua,
    pub(in crate::script) globals: Globals,
}

impl Sandbox {
    pub(in crate::script) fn new(
        host: &Rc<Host>,
        extension: Option<&Extension>,
    ) -> mlua::Result<Self> {
        flags::enable();
        let libs = StdLib::TABLE
            | StdLib::STRING
            | StdLib::MATH
            | StdLib::UTF8
            | StdLib::BIT
            | StdLib::OS
            | StdLib::COROUTINE;
        // In spite of its name, `true` keeps Luau's own `pcall`: with it, a coroutine can yield inside of a
        // `pcall`. The panics that it is about do not happen in host functions.
        let lua = Lua::new_with(libs, LuaOptions::new().catch_rust_panics(true))?;
        fallible::install(&lua)?;
        let load = |source: &str| {
            load_bytecode(&lua, "probe", &compiled::bytecode(source, || compile(source))?)
        };
        let unknown = || mlua::Error::runtime("this build of Luau has an unknown memory layout");
        host.layout.set(Some(Layout::verify(&lua, load)?.ok_or_else(unknown)?));
        let all = fallible::globals(&lua)?;
        numbers::install(&lua)?;
        let kvdb = functions::kvdb(&lua, host)?;
        functions::replace_library(&lua, host, &kvdb)?;
        remove_unlisted(&all)?;
        all.raw_set("kvdb", &kvdb)?;
        let metatable = lua.create_table()?;
        // Luau looks up names in `all` while it loads a script, so only a copy may report those that are missing.
        let visible = lua.create_table()?;
        visible.set_metatable(Some(functions::globals_metatable(&lua, host)?))?;
        metatable.raw_set("__index", &visible)?;
        metatable.raw_set("__metatable", false)?;
        metatable.set_readonly(true);
        let names = [lua.create_string("kvdb")?, lua.create_string("_G")?];
        let builtin = host.builtin_modules(&lua)?;
        let globals = Globals { kvdb, shared: all.clone(), metatable, names, builtin };
        let frozen = globals.register_frozen(&lua)?;
        all.raw_set("require", functions::require(&lua, host, &globals)?)?;
        extension.map_or(Ok(()), |extend| extend(&lua, host, &globals))?;
        all.for_each(|name: Value, value: Value| visible.raw_set(name, value))?;
        visible.set_readonly(true);
        lua.sandbox(true)?;
        let meter = Rc::clone(host);
        lua.set_interrupt(move |lua| {
            let state = meter.budget.tick(lua);
            if meter.budget.is_sample_due() {
                meter.sample(lua, true);
            }
            state
        });
        if let Some(layout) = host.layout.get() {
            let meter = Rc::clone(host);
            layout.precede_interrupt(&lua, move |used| meter.budget.try_tick(used));
            // An extension may have state that its functions change without a host function.
            if extension.is_none() {
                let of_indexes = lua.named_registry_value(Host::INDEX_METATABLE)?;
                let roots =
                    [all, frozen, of_indexes].into_iter().chain(globals.builtin.iter().cloned());
                host.kept_modules.share(&lua, layout, roots.map(Value::Table).collect())?;
            }
        }
        Ok(Sandbox { lua, globals })
    }
}

fn remove_unlisted(globals: &Table) -> mlua::Result<()> {
    let names: Vec<String> = names(globals)?;
    for name in names {
        match LIBRARIES.iter().find(|(library, _)| *library == name) {
            Some((_, listed)) => retain(&globals.raw_get(name)?, listed)?,
            None if GLOBALS.contains(&name.as_str()) => {}
            None => globals.raw_set(name, Value::Nil)?,
        }
    }
    Ok(())
}

fn retain(library: &Table, listed: &[&str]) -> mlua::Result<()> {
    for name in names(library)? {
        if !listed.contains(&name.as_str()) {
            library.raw_set(name, Value::Nil)?;
        }
    }
    Ok(())
}

fn names(table: &Table) -> mlua::Result<Vec<String>> {
    table.pairs::<String, Value>().map(|pair| pair.map(|(name, _)| name)).collect()
}
