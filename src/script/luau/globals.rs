//! The global variables of a script.
//!
//! Each run of a script gets a new table of globals. What the script assigns stays in this table and ends
//! with the call. A name that the table does not have is looked up in the machine's own globals, which are
//! frozen and the same for all.

use mlua::{FromLuaMulti, Function, IntoLuaMulti, Lua, LuaString, Table};

use super::raw::{Stack, briefly};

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
}

impl Globals {
    /// Runs the function of a script with new globals.
    pub(in crate::script) fn run<R: FromLuaMulti>(
        &self,
        lua: &Lua,
        function: &Function,
        arguments: impl IntoLuaMulti,
    ) -> mlua::Result<R> {
        briefly(lua, |stack| self.renew(stack, function))?;
        let result = function.call(arguments);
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
