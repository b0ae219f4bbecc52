//! The global variables of a script.
//!
//! Each run of a script gets a new table of globals. What the script assigns stays in this table and ends
//! with the call. A name that the table does not have is looked up in the machine's own globals, which are
//! frozen and the same for all.

use mlua::{Function, Lua, LuaString, Table, Value};

use super::fallible::without_memory_limit;

/// Makes tables of globals.
#[derive(Clone)]
pub(super) struct Globals {
    pub(super) kvdb: Table,
    /// The frozen globals behind those of each run.
    pub(super) shared: Table,
    /// Leads to the machine's own globals.
    pub(super) metatable: Table,
    /// `kvdb` and `_G`, interned once.
    pub(super) names: [LuaString; 2],
}

impl Globals {
    /// Runs the function of a script with new globals.
    pub(super) fn run(&self, lua: &Lua, function: &Function) -> mlua::Result<Value> {
        function.set_environment(without_memory_limit(lua, 0, || self.make(lua))?)?;
        let result = function.call(());
        // The function stays in the cache, and would keep its last globals alive.
        function.set_environment(self.shared.clone())?;
        result
    }

    fn make(&self, lua: &Lua) -> mlua::Result<Table> {
        let globals = lua.create_table_with_capacity(0, 2)?;
        let [kvdb, itself] = &self.names;
        globals.raw_set(kvdb, &self.kvdb)?;
        globals.raw_set(itself, &globals)?;
        globals.set_metatable(Some(self.metatable.clone()))?;
        // Luau may look up library functions when it loads a script: the frozen globals behind cannot change.
        globals.set_safeenv(true);
        Ok(globals)
    }
}
