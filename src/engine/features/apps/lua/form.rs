//! `kvdb.values` and `kvdb.files`: the parts of a query or form that `kvdb.var` cannot hold.

use std::rc::Rc;
use std::sync::Arc;

use kvdb_rows::error::Error;
use mlua::{Lua, Table, Value};

use crate::script::arguments::{string_or_none, wrong_type};
use crate::script::call::{Field, REMOTE_ADDR};
use crate::script::host::Host;
use crate::script::luau::binding::function;

/// Makes a list item of a field, or skips the field.
type Item = fn(&Lua, &Field) -> mlua::Result<Option<Value>>;

/// Adds the functions to `kvdb`.
pub(crate) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    array_mt: &Table,
) -> mlua::Result<()> {
    let functions: [(&str, Item); 2] = [("values", value), ("files", file)];
    for (name, item) in functions {
        let array_mt = array_mt.clone();
        let body = move |host: &Host, lua: &Lua, field: Value| {
            let field =
                string_or_none(&field).ok_or_else(|| wrong_type(lua, name, 1, "string", &field))?;
            let list = lua.create_table()?;
            for field in fields(host, &field)? {
                host.budget.charge_bytes(field.value.len())?;
                item(lua, &field)?.map_or(Ok(()), |item: Value| list.raw_push(item))?;
            }
            list.set_metatable(Some(array_mt.clone()))?;
            Ok(list)
        };
        kvdb.raw_set(name, function(lua, host, body)?)?;
    }
    Ok(())
}

/// The fields of a name, in the order in which they were sent.
fn fields(host: &Host, name: &str) -> mlua::Result<Vec<Field>> {
    let session = host.session()?;
    let request = Arc::clone(&session.request);
    if let Some(why) = request.app.as_ref().and_then(|app| app.form_error.as_ref()) {
        return Err(host.budget.fail(Error::invalid(why)));
    }
    host.budget.charge(request.fields.len())?;
    let mut fields: Vec<_> =
        request.fields.iter().filter(|field| field.name == name).cloned().collect();
    if fields.is_empty() && name != REMOTE_ADDR {
        let single = session.vars.get(name).cloned();
        fields.extend(single.map(|value| Field { name: name.into(), value, file: None }));
    }
    Ok(fields)
}

fn value(lua: &Lua, field: &Field) -> mlua::Result<Option<Value>> {
    lua.create_string(&field.value).map(|text| Some(Value::String(text)))
}

fn file(lua: &Lua, field: &Field) -> mlua::Result<Option<Value>> {
    let Some(upload) = &field.file else { return Ok(None) };
    let table = lua.create_table_from([("name", &*upload.name), ("type", &*upload.media_type)])?;
    table.raw_set("body", lua.create_string(&field.value)?)?;
    Ok(Some(Value::Table(table)))
}
