//! The global variables of a script.
//!
//! Each run of a script gets a new table of globals. What the script assigns stays in this table and ends
//! with the call. A name that the table does not have is looked up in the machine's own globals, which are
//! frozen and the same for all. Scripts that cannot change their globals all share one frozen table instead.

use mlua::{Function, Lua, LuaString, Table};

use super::bytecode::global_uses;
use super::raw::{Stack, briefly};

/// The registry key of the globals of scripts that cannot change them.
const FROZEN: &str = "frozen globals";

/// The function of a script.
#[derive(Clone)]
pub(in crate::script) struct Loaded {
    function: Function,
    needs_new_globals: bool,
}

impl Loaded {
    /// Prepares a function that has just been loaded from this bytecode.
    pub(super) fn new(lua: &Lua, function: Function, bytecode: &[u8]) -> mlua::Result<Self> {
        // Without `getfenv`, only an assignment or `_G` reaches the table.
        let needs_new_globals = global_uses(bytecode).is_none_or(|uses| {
            uses.iter().any(|global| global.is_assignment || global.name == "_G")
        });
        if !needs_new_globals {
            function.set_environment(lua.named_registry_value(FROZEN)?)?;
        }
        Ok(Loaded { function, needs_new_globals })
    }
}

/// Makes tables of globals.
#[derive(Clone)]
pub(in crate::script) struct Globals {
    pub(in crate::script) kvdb: Table,
    /// The frozen globals behind those of each run.
    pub(in crate::script) shared: Table,
    /// Leads to the machine's own globals.
    pub(in crate::script) metatable: Table,
    /// `kvdb` and `_G`, interned once.
    pub(in crate::script) names: [LuaString; 2],
    /// The originals of the built-in modules.
    pub(in crate::script) builtin: Vec<Table>,
}

impl Globals {
    /// Makes the table that [`Loaded::new`] uses.
    pub(super) fn register_frozen(&self, lua: &Lua) -> mlua::Result<Table> {
        let frozen = lua.create_table_from([("kvdb", &self.kvdb)])?;
        frozen.set_metatable(Some(self.metatable.clone()))?;
        frozen.set_readonly(true);
        frozen.set_safeenv(true);
        lua.set_named_registry_value(FROZEN, &frozen).map(|()| frozen)
    }

    /// Lets `call` run the function of a script, with globals that no earlier run has changed.
    pub(in crate::script) fn run<R>(
        &self,
        lua: &Lua,
        Loaded { function, needs_new_globals }: &Loaded,
        call: impl FnOnce(&Function) -> mlua::Result<R>,
    ) -> mlua::Result<R> {
        if !needs_new_globals {
            return call(function);
        }
        briefly(lua, |stack| self.renew(stack, function))?;
        let result = call(function);
        // The function stays in the cache, and would keep its last globals alive.
        function.set_environment(self.shared.clone())?;
        result
    }

    fn renew(&self, stack: &mut Stack<'_>, function: &Function) -> mlua::Result<()> {
        let (function, globals) = (stack.push_reference(function)?, stack.push_record(2));
        let [kvdb, itself] = &self.names;
        stack.push_reference(kvdb)?;
        stack.push_reference(&self.kvdb)?;
        stack.pop_field(globals);
        stack.push_reference(itself)?;
        stack.push_copy(globals);
        stack.pop_field(globals);
        stack.push_reference(&self.metatable)?;
        stack.pop_metatable(globals);
        // Luau may look up library functions when it loads a script: the frozen globals behind cannot change.
        stack.pop_environment(function);
        Ok(())
    }
}
