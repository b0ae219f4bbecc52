//! `kvdb.index` with its methods, `kvdb.duplicate` and `kvdb.fold`. Like `kvdb.json.get`, the methods raise errors.

use std::borrow::Cow;
use std::rc::Rc;

use bytes::Bytes;
use kvdb_rows::error::{DUPLICATE, Error, Result};
use kvdb_rows::kv::Key;
use mlua::{Lua, MultiValue, Table, Value};

use crate::features::indexes;
use crate::features::indexes::{Paging, Query, Reader, Scalar};
use crate::script::arguments::{self, Options, lua_string, string_or_none, wrong_type};
use crate::script::functions::continuation::Continuation;
use crate::script::functions::json::{self, PAGE_MARK};
use crate::script::functions::{checks, json_origins};
use crate::script::host::Host;
use crate::script::luau::binding::{function, pure_function};
use crate::script::luau::fallible::has_metatable;
use crate::script::luau::raw::{FIRST, Stack, with_stack};
use crate::script::luau::stack::raise;
use crate::script::numbers;
use crate::script::value::{self, unwrapped};
use crate::transaction::Transaction;
use crate::values::limits::{INDEX_FIELDS_MAX, INDEX_LIMIT_DEFAULT, VALUE_BYTES_MAX};

/// The registry key of the metatable that all indexes share.
pub(crate) const INDEX_METATABLE: &str = "index metatable";
const SCALAR: &str = "a string, a finite number, a boolean or kvdb.json.null";
const OTHER_TYPE: &str = "the index has values of another type than the bound of this range: pass `start = false` to exclude \
    records without the field, and convert a parameter with `tonumber`";
const VALUE_TYPE: &str = "the index has values of another type than this query, so nothing can match: convert the value with `tonumber` or `tostring`, or to a boolean";
const EMPTY_FILTER: &str = "an empty list or object from the request matches all records: check its type, or pass the value as `{value}`";
/// The fuel of a query, besides that of its results. It makes a loop of queries reach the clock check in time.
const QUERY_FUEL: usize = 200;

/// One call of a method.
struct Call<'c> {
    host: &'c Host,
    lua: &'c Lua,
    array_mt: &'c Table,
    cursor: &'c Continuation,
    method: &'static str,
    reader: Reader,
    /// The arguments that are not read yet.
    args: MultiValue,
}

/// The arguments of a query.
struct Arguments {
    query: Query<'static>,
    paging: Paging,
    has_limit: bool,
    /// True if records are wanted, and not only keys.
    has_values: bool,
}

type Method = fn(&mut Call<'_>) -> mlua::Result<MultiValue>;

/// Adds the functions to `kvdb`.
pub(crate) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    array_mt: &Table,
) -> mlua::Result<()> {
    let (methods, cursor) = (lua.create_table()?, Continuation::new(lua, host, "cursor")?);
    let all: [(_, _, Method); 4] = [
        ("list", "index:list", list),
        ("get", "index:get", get),
        ("count", "index:count", count),
        ("rank", "index:rank", rank),
    ];
    for (name, method, run) in all {
        let (array_mt, cursor) = (array_mt.clone(), cursor.clone());
        let call = move |host: &Host, lua: &Lua, mut args: MultiValue| {
            let reader = open(host, lua, method, args.pop_front())?;
            run(&mut Call { host, lua, array_mt: &array_mt, cursor: &cursor, method, reader, args })
        };
        methods.raw_set(name, function(lua, host, call)?)?;
        checks::guard(lua, host, &methods, method, if name == "rank" { 4 } else { 3 })?;
    }
    let metatable = lua.create_table_from([("__index", &methods)])?;
    metatable.raw_set("__metatable", false)?;
    methods.set_readonly(true);
    metatable.set_readonly(true);
    lua.set_named_registry_value(INDEX_METATABLE, &metatable)?;
    // The name is looked up by each query, so a module may name an index that only some of its routes need.
    let index = move |_: &Host, lua: &Lua, name: Value| {
        if !name.is_string() {
            return Err(wrong_type(lua, "index", 1, "string", &name));
        }
        let index = lua.create_table_from([("name", name)])?;
        index.set_metatable(Some(metatable.clone()))?;
        index.set_readonly(true);
        Ok(index)
    };
    kvdb.raw_set("index", pure_function(lua, host, index)?)?;
    kvdb.raw_set("fold", pure_function(lua, host, |host, lua, text| fold(host, lua, &text))?)?;
    kvdb.raw_set("duplicate", function(lua, host, |host, _, error| duplicate(host, &error))?)
}

/// Folds a text as an index does. Bytes that are not UTF-8 stay as they are.
fn fold(host: &Host, lua: &Lua, text: &Value) -> mlua::Result<Value> {
    let bytes = arguments::string(lua, "fold", 1, text)?;
    // Folding can make a text many times as long, outside the memory limit.
    if bytes.len() > VALUE_BYTES_MAX {
        return Err(raise(
            lua,
            &format!("`kvdb.fold`: the text is limited to {VALUE_BYTES_MAX} bytes"),
        ));
    }
    host.budget.charge(bytes.len() / 4)?;
    lua_string(
        lua,
        std::str::from_utf8(&bytes).map_or(bytes.to_vec(), |text| indexes::fold(text).into()),
    )
}

/// Returns the name of the unique index that has caused an error.
fn duplicate(host: &Host, error: &Value) -> mlua::Result<Option<String>> {
    let message = string_or_none(error).unwrap_or_default();
    let Some((before, rest)) = message.split_once(DUPLICATE) else { return Ok(None) };
    let mut session = host.session()?;
    // Other errors may quote users' text, so the message counts only if this call had such an error.
    if host.rejections.borrow().by_index.is_none() {
        return Ok(None);
    }
    // A raised error has a position before it, and was not noted as a rejected write.
    if before.is_empty() {
        session.rejected_writes.withdraw_duplicate();
    }
    Ok(rest.split_once('`').map(|(name, _)| name.to_owned()))
}

fn open(host: &Host, lua: &Lua, method: &str, index: Option<Value>) -> mlua::Result<Reader> {
    let name = index
        .as_ref()
        .and_then(Value::as_table)
        .map(|index| index.raw_get::<Value>("name"))
        .transpose()?;
    let name = name
        .as_ref()
        .and_then(string_or_none)
        .ok_or_else(|| raise(lua, &format!("write `{method}` with a colon")))?;
    host.budget.charge(QUERY_FUEL)?;
    let reader = {
        let session = &mut *host.session()?;
        Reader::open(&mut session.txn, session.scope.effective(), &name)
    };
    match reader {
        Err(error @ Error::NotFound { .. }) => {
            Err(raise(lua, &format!("{error}: declare it in app.toml, or run `kvdb index create`")))
        }
        Err(error @ Error::IndexNotReady(_)) => Err(raise(lua, &error.to_string())),
        reader => host.or_raise(lua, method, reader),
    }
}

fn list(call: &mut Call<'_>) -> mlua::Result<MultiValue> {
    let Arguments { query, paging, has_limit, has_values } =
        call.query(&["start", "stop", "reverse", "limit", "cursor", "skip", "values", "partial"])?;
    let page = call.read(|reader, txn| reader.list(txn, &query, &paging))?;
    if page.has_other_type {
        return Err(call.host.bad_request(call.lua, OTHER_TYPE));
    } else if page.keys.is_empty() {
        call.check_bounds(&query)?;
        call.check_values(&query.values)?;
    }
    let (lua, budget) = (call.lua, &call.host.budget);
    page.keys.iter().try_for_each(|key| budget.charge_bytes(key.len()))?;
    let push_keys = |stack: &mut Stack<'_>| {
        let list = stack.push_table(0);
        for key in &page.keys {
            stack.push_text(key);
            stack.pop_item(list);
        }
        Ok(list)
    };
    // In the metatable, so that the page stays an array.
    let ((), metatable): ((), Table) = with_stack(lua, call.array_mt, |stack| {
        let metatable = stack.push_table(0);
        stack.push_text("__index");
        let fields = stack.push_table(0);
        stack.push_text("keys");
        let keys = push_keys(stack)?;
        stack.set_metatable(keys, FIRST);
        stack.pop_field(fields);
        stack.pop_field(metatable);
        stack.push_text(PAGE_MARK);
        stack.push(&Value::Boolean(true))?;
        stack.pop_field(metatable);
        Ok(())
    })?;
    if let Some(cursor) = page.cursor() {
        let fields = metatable.raw_get("__index")?;
        match has_limit {
            true => call.cursor.set(lua, &fields, cursor.into())?,
            false => call.cursor.watch(call.host, lua, &fields, cursor.into())?,
        }
    }
    let items: Table =
        if has_values { lua.create_table()? } else { with_stack(lua, (), push_keys)?.1 };
    for key in page.keys.iter().filter(|_| has_values) {
        items.raw_push(call.record(key)?)?;
    }
    items.set_metatable(Some(metatable))?;
    Ok(MultiValue::from_vec(vec![Value::Table(items)]))
}

fn get(call: &mut Call<'_>) -> mlua::Result<MultiValue> {
    let none = MultiValue::from_vec(vec![Value::Nil]);
    // Like a missing form field, nil matches nothing.
    if call.lacks_value()? {
        return Ok(none);
    }
    let values = call.values()?;
    if !call.args.iter().all(Value::is_nil) {
        return Err(raise(
            call.lua,
            "`index:get` takes one argument: put several values in a table",
        ));
    }
    match call.read(|reader, txn| reader.get(txn, values.clone()))? {
        Some(key) => Ok(MultiValue::from_vec(vec![call.record(&key)?, lua_string(call.lua, key)?])),
        None => call.check_values(&values).map(|()| none),
    }
}

fn count(call: &mut Call<'_>) -> mlua::Result<MultiValue> {
    let query = call.query(&["start", "stop", "reverse", "partial"])?.query;
    let count = call.read(|reader, txn| reader.count(txn, &query))?;
    call.check_bounds(&query)?;
    if count == 0 {
        call.check_values(&query.values)?;
    }
    Ok(MultiValue::from_vec(vec![Value::Number(count as f64)]))
}

fn rank(call: &mut Call<'_>) -> mlua::Result<MultiValue> {
    let key =
        arguments::string(call.lua, call.method, 1, &call.args.pop_front().unwrap_or(Value::Nil))?;
    let query = call.query(&["start", "stop", "reverse"])?.query;
    let rank = Key::parse(key)
        .ok()
        .map(|key| call.read(|reader, txn| reader.rank(txn, &key, &query)))
        .transpose()?;
    if rank.flatten().is_none() {
        call.check_bounds(&query)?;
        call.check_values(&query.values)?;
    }
    Ok(MultiValue::from_vec(vec![
        rank.flatten().map_or(Value::Nil, |rank| Value::Number(rank as f64)),
    ]))
}

impl Call<'_> {
    fn read<T>(
        &self,
        read: impl FnOnce(&Reader, &mut Transaction) -> Result<T>,
    ) -> mlua::Result<T> {
        let result = read(&self.reader, &mut self.host.session()?.txn);
        match result {
            // Cursors and search texts come from clients.
            Err(error @ Error::InvalidQuery(_)) => Err(self.host.budget.fail(error)),
            // The form of a query is the author's mistake, and a visitor must not learn the names of indexes.
            Err(Error::Invalid(why)) if self.host.session()?.request.app.is_some() => {
                Err(raise(self.lua, &format!("`kvdb.{}`: {why}", self.method)))
            }
            result => self.host.or_raise(self.lua, self.method, result),
        }
    }

    fn check_bounds(&self, query: &Query<'_>) -> mlua::Result<()> {
        let is_wrong = self.read(|reader, txn| reader.has_wrong_bound(txn, query))?;
        if is_wrong { Err(self.host.bad_request(self.lua, OTHER_TYPE)) } else { Ok(()) }
    }

    /// Rejects a value that has matched nothing because of its type.
    fn check_values(&self, values: &[Scalar<'_>]) -> mlua::Result<()> {
        let is_wrong = self.read(|reader, txn| reader.has_wrong_value(txn, values))?;
        if is_wrong { Err(self.host.bad_request(self.lua, VALUE_TYPE)) } else { Ok(()) }
    }

    fn record(&self, key: &Bytes) -> mlua::Result<Value> {
        let record = self.read(|reader, txn| reader.record(txn, key))?;
        self.host.budget.charge_bytes(record.value.len())?;
        json::from_text(self.host, self.lua, self.array_mt, &record.value)?
            .map_err(|why| raise(self.lua, &why))
    }

    /// Returns true if the values are nil, or a list with nil for a field.
    fn lacks_value(&self) -> mlua::Result<bool> {
        let Some(Value::Table(list)) = self.args.front() else {
            return Ok(self.args.front().is_some_and(Value::is_nil));
        };
        let list = unwrapped(list)?;
        let (fields, mut present) = (self.read(|reader, _| reader.fields())?, 0);
        for position in 1..=fields {
            present += usize::from(!list.raw_get::<Value>(position)?.is_nil());
        }
        Ok(present < fields && list.pairs::<Value, Value>().take(fields).count() == present)
    }

    /// Rejects an empty table that the script has not written itself. That is the client's mistake.
    fn check_empty(&self, table: &Table) -> mlua::Result<()> {
        if !has_metatable(self.lua, table, self.array_mt)?
            && !json_origins::is_decoded(self.host, table)?
        {
            return Ok(());
        }
        Err(self.host.bad_request(self.lua, EMPTY_FILTER))
    }

    /// Reads the values of the leading fields: none, one, or a list.
    fn values(&mut self) -> mlua::Result<Vec<Scalar<'static>>> {
        let wrong = |why: &str| raise(self.lua, &format!("`kvdb.{}`: {why}", self.method));
        let values = match self.args.pop_front() {
            None => Vec::new(),
            Some(Value::Nil) => {
                return Err(wrong("the values are nil; pass {} to match all records"));
            }
            Some(Value::Table(table)) => {
                let table = unwrapped(&table)?;
                let values: Vec<Value> = table
                    .sequence_values()
                    .take(INDEX_FIELDS_MAX + 1)
                    .collect::<mlua::Result<_>>()?;
                if table.pairs::<Value, Value>().take(INDEX_FIELDS_MAX + 1).count() != values.len()
                {
                    return Err(wrong(
                        "the values must be a list without nil, in the order of the fields; options come after it",
                    ));
                }
                if values.is_empty() {
                    self.check_empty(&table)?;
                }
                values
            }
            Some(value) => vec![value],
        };
        let bytes: usize =
            values.iter().filter_map(Value::as_string).map(|text| text.as_bytes().len()).sum();
        self.host.budget.charge_bytes(bytes)?;
        values.iter().try_for_each(|value| numbers::check_exact(self.lua, value))?;
        values
            .iter()
            .map(|value| scalar(value).ok_or_else(|| wrong(&format!("a value is {SCALAR}"))))
            .collect()
    }

    /// Reads the values and the options.
    fn query(&mut self, names: &'static [&'static str]) -> mlua::Result<Arguments> {
        let mut query = Query { values: self.values()?, ..Query::default() };
        let (mut paging, mut has_limit, mut has_values) =
            (Paging { limit: INDEX_LIMIT_DEFAULT, ..Paging::default() }, false, true);
        let options = self.args.pop_front().unwrap_or(Value::Nil);
        let whole = |value: &Value| {
            arguments::whole(value)
                .and_then(|whole| u64::try_from(whole).ok())
                .ok_or("a whole number of 0 or more")
        };
        Options { lua: self.lua, function: self.method, names }.for_each(
            2,
            &options,
            |name, value| {
                match (name, value) {
                    ("reverse", Value::Boolean(reverse)) => query.reverse = *reverse,
                    ("values", Value::Boolean(wanted)) => has_values = *wanted,
                    ("partial", Value::Boolean(partial)) => query.partial = *partial,
                    ("reverse" | "values" | "partial", _) => return Err("true or false"),
                    ("start", value) => query.start = Some(scalar(value).ok_or(SCALAR)?),
                    ("stop", value) => query.end = Some(scalar(value).ok_or(SCALAR)?),
                    ("cursor", Value::String(cursor)) => paging.cursor = value::bytes(cursor),
                    ("cursor", _) => return Err("the cursor of the previous page"),
                    ("skip", value) => paging.skip = whole(value)?,
                    (_, value) => {
                        has_limit = true;
                        paging.limit = usize::try_from(whole(value)?).unwrap_or(usize::MAX)
                    }
                }
                Ok(())
            },
        )?;
        Ok(Arguments { query, paging, has_limit, has_values })
    }
}

fn scalar(value: &Value) -> Option<Scalar<'static>> {
    match value {
        Value::Boolean(value) => Some(Scalar::Bool(*value)),
        Value::Number(float) => float.is_finite().then_some(Scalar::Float(*float)),
        Value::String(text) => {
            // The copy is outside the memory limit, and no stored value is as long.
            let bytes = text.as_bytes();
            Some(Scalar::Text(Cow::Owned(bytes.get(..VALUE_BYTES_MAX).unwrap_or(&bytes).into())))
        }
        value if *value == Value::NULL => Some(Scalar::Null),
        value => numbers::whole(value).map(|int| Scalar::Int(int.into())),
    }
}
