//! The fields `more` of a list and `cursor` of a page. If a default limit has cut the result, it matters whether the script
//! reads them. The name of the other kind of page is nil, which looks like the end, so reading that fails.

use std::rc::Rc;

use bytes::Bytes;
use mlua::{Lua, Table, Value};

use crate::script::arguments::lua_string;
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::results::{Use, Uses};
use crate::script::luau::stack::{raise, script_line};

/// One of the two fields.
#[derive(Clone)]
pub(crate) struct Continuation {
    name: &'static str,
    /// Reads the field from the key `true`, and notes that.
    metatable: Table,
}

impl Continuation {
    pub(crate) fn new(lua: &Lua, host: &Rc<Host>, name: &'static str) -> mlua::Result<Self> {
        let read = function(lua, host, move |host, lua, (fields, wanted): (Table, Value)| {
            let other = if name == "more" { "cursor" } else { "more" };
            if wanted.as_string().is_some_and(|wanted| wanted == other) {
                let option = if name == "more" { "after" } else { "cursor" };
                let text = format!(
                    "this page has no `{other}`, although there are further records: read `{name}`, and pass it as `{option}`"
                );
                return Err(raise(lua, &text));
            }
            let is_wanted = wanted.as_string().is_some_and(|wanted| wanted == name);
            let value = if is_wanted { fields.raw_get(true)? } else { Value::Nil };
            if let Value::String(text) = &value {
                host.end_checks.borrow_mut().note_continued(&text.as_bytes());
            }
            Ok(value)
        })?;
        let metatable = lua.create_table_from([("__index", read)])?;
        metatable.set_readonly(true);
        Ok(Continuation { name, metatable })
    }

    /// Makes the fields of a page that has a continuation reject the other name.
    fn guard(&self, fields: &Table) -> mlua::Result<()> {
        fields.set_metatable(Some(self.metatable.clone()))
    }

    /// Sets the field for a script that has chosen its own limit.
    pub(crate) fn set(&self, lua: &Lua, fields: &Table, value: Bytes) -> mlua::Result<()> {
        fields.raw_set(self.name, lua_string(lua, value)?)?;
        self.guard(fields)
    }

    /// Sets the field so that the call fails unless it is read, or the script wants only the first item.
    pub(crate) fn watch(
        &self,
        host: &Host,
        lua: &Lua,
        fields: &Table,
        value: Bytes,
    ) -> mlua::Result<()> {
        if host.uses(lua, 0, |used| used != Use::FirstItem && used != Use::Test)? == Uses::None {
            return self.set(lua, fields, value);
        }
        fields.raw_set(true, lua_string(lua, &value)?)?;
        self.guard(fields)?;
        host.end_checks.borrow_mut().note_cut_list(
            self.name,
            value,
            &script_line(lua).unwrap_or_default(),
        );
        Ok(())
    }
}
