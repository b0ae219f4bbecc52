//! `kvdb.list` and `kvdb.json.list`.

use std::rc::Rc;

use bytes::Bytes;
use kvdb_rows::error::Result;
use kvdb_rows::kv::Record;
use mlua::{Lua, MultiValue, Table, Value};

use super::continuation::Continuation;
use super::json::{self, PAGE_MARK};
use crate::policy::permission::Permission;
use crate::script::arguments::{self, Options, value_or_message};
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::raw::{FIRST, with_stack};
use crate::script::luau::stack::raise;
use crate::script::outline::is_open_prefix;
use crate::script::session::Session;
use crate::script::tools::prefixes::OPEN_PREFIX;
use crate::script::value;
use crate::transaction::ListRange;
use crate::values::limits::LIST_LIMIT_DEFAULT;

/// Number of keys in the first batch. The size of the values decides about the following ones.
const BATCH_KEYS: usize = 32;
/// Maximum number of keys in a batch.
const BATCH_KEYS_MAX: usize = 1024;
/// Intended size of a batch's values, in bytes: they take memory that the machine's limit does not see.
const BATCH_BYTES: usize = 256 << 10;

/// The arguments of `kvdb.list`.
struct Listing {
    range: ListRange,
    limit: Option<usize>,
    skip: usize,
    values: bool,
}

/// Adds the functions to `kvdb` and `kvdb.json`.
pub(super) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    (kvdb, json): (&Table, &Table),
    array_mt: &Table,
) -> mlua::Result<()> {
    let (more, mark) = (Continuation::new(lua, host, "more")?, array_mt.clone());
    json.raw_set(
        "list",
        function(lua, host, move |host, lua, args| records(host, lua, &more, &mark, args))?,
    )?;
    let (more, array_mt) = (Continuation::new(lua, host, "more")?, array_mt.clone());
    kvdb.raw_set(
        "list",
        function(lua, host, move |host, lua, args| list(host, lua, &more, &array_mt, args))?,
    )
}

/// `kvdb.list(prefix, options)`.
fn list(
    host: &Host,
    lua: &Lua,
    more: &Continuation,
    array_mt: &Table,
    (prefix, options): (Value, Value),
) -> mlua::Result<MultiValue> {
    let prefix = match &prefix {
        Value::Nil => Bytes::new(),
        prefix => arguments::string(lua, "list", 1, prefix)?,
    };
    let mut listing = list_options(lua, "list", prefix.clone(), &options)?;
    let allowed = list_prefix(&*host.session()?, prefix, listing.values);
    match host.read_or_message(lua, "list", allowed)? {
        Ok(prefix) => listing.range.prefix = prefix,
        Err(error) => return value_or_message(lua, Err(error)),
    }
    let (found, has_limit) = (lua.create_table()?, listing.limit.is_some());
    let has_values = listing.values;
    if let Some(last) = collect(host, lua, listing, |rows| append(lua, &found, rows, has_values))? {
        // `more` is the last key. It is no field of the list itself, which stays an array, nor a further result, which
        // would be an argument too many in `unpack(kvdb.list(…))`.
        let fields = lua.create_table()?;
        match has_limit {
            true => more.set(lua, &fields, last)?,
            false => more.watch(host, lua, &fields, last)?,
        }
        found.set_metatable(Some(lua.create_table_from([("__index", fields)])?))?;
    } else if found.raw_len() == 0 {
        // Without the mark, it would be `{}` in JSON.
        found.set_metatable(Some(array_mt.clone()))?;
    }
    value_or_message(lua, Ok(Value::Table(found)))
}

/// `kvdb.json.list(prefix, options)`. The result has `keys`, as the page of an index has, and `more`.
fn records(
    host: &Host,
    lua: &Lua,
    more: &Continuation,
    array_mt: &Table,
    (prefix, options): (Value, Value),
) -> mlua::Result<Table> {
    let prefix = arguments::string(lua, "json.list", 1, &prefix)?;
    let allowed = list_prefix(&*host.session()?, prefix, true);
    let listing =
        list_options(lua, "json.list", host.or_raise(lua, "json.list", allowed)?, &options)?;
    let (found, keys, has_limit) =
        (lua.create_table()?, lua.create_table()?, listing.limit.is_some());
    let last = collect(host, lua, listing, |rows| {
        append(lua, &keys, rows, false)?;
        rows.iter().try_for_each(|(_, record)| {
            let wrong = |why| {
                raise(
                    lua,
                    &format!("`kvdb.json.list`: value {} is not JSON: {why}", found.raw_len() + 1),
                )
            };
            found.raw_push(json::from_text(host, lua, array_mt, &record.value)?.map_err(wrong)?)
        })
    })?;
    keys.set_metatable(Some(array_mt.clone()))?;
    let fields = lua.create_table_from([("keys", keys)])?;
    match last {
        Some(last) if has_limit => more.set(lua, &fields, last)?,
        Some(last) => more.watch(host, lua, &fields, last)?,
        None => {}
    }
    let metatable = lua.create_table_from([
        ("__index", Value::Table(fields)),
        (PAGE_MARK, Value::Boolean(true)),
    ])?;
    found.set_metatable(Some(metatable)).map(|()| found)
}

/// Checks the permissions, and narrows the prefix to the keys that the script may list.
fn list_prefix(session: &Session, prefix: Bytes, values: bool) -> Result<Bytes> {
    let prefix = session.scope.list_prefix(prefix)?;
    if values {
        session.scope.check(Permission::Read, &prefix)?;
    }
    Ok(prefix)
}

fn list_options(
    lua: &Lua,
    function: &'static str,
    prefix: Bytes,
    options: &Value,
) -> mlua::Result<Listing> {
    let mut range = ListRange { prefix, ..ListRange::default() };
    let (mut limit, mut values, mut after) = (None, false, None);
    let mut skip = 0;
    let names: &[&str] = match function {
        "list" => &["limit", "after", "reverse", "values", "start", "stop", "skip"],
        _ => &["limit", "after", "reverse", "start", "stop", "skip"],
    };
    Options { lua, function, names }.for_each(2, options, |name, value| {
        match (name, value) {
            ("reverse", Value::Boolean(reverse)) => range.reverse = *reverse,
            ("values", Value::Boolean(wanted)) => values = *wanted,
            ("reverse" | "values", _) => return Err("true or false"),
            ("after", Value::String(key)) => after = Some(value::bytes(key)),
            ("start", Value::String(key)) => range.start = Some(value::bytes(key)),
            ("stop", Value::String(key)) => range.end = Some(value::bytes(key)),
            ("after" | "start" | "stop", _) => return Err("a key"),
            (_, value) => {
                let wanted =
                    arguments::whole(value).and_then(|wanted| usize::try_from(wanted).ok());
                *(if name == "skip" { &mut skip } else { limit.insert(0) }) =
                    wanted.ok_or("a whole number of keys")?;
            }
        }
        Ok(())
    })?;
    if let Some(key) = after {
        go_after(&mut range, key);
    }
    Ok(Listing { range, limit, skip, values })
}

/// Makes the range begin after a key, in the range's direction.
fn go_after(range: &mut ListRange, key: Bytes) {
    if range.reverse {
        range.end = range.end.take().into_iter().chain([key]).min();
    } else {
        // The smallest key after `key` in byte order.
        range.start = range.start.take().max(Some([&key, &b"\0"[..]].concat().into()));
    }
}

/// Lists in batches, so that limits are checked between two of them, and only one takes memory outside of the
/// machine. Returns the last key if there are more.
fn collect(
    host: &Host,
    lua: &Lua,
    mut listing: Listing,
    add: impl Fn(&[(Bytes, Record)]) -> mlua::Result<()>,
) -> mlua::Result<Option<Bytes>> {
    let mut batch_keys = BATCH_KEYS;
    let mut left = listing.limit.unwrap_or(LIST_LIMIT_DEFAULT);
    let mut last = None;
    loop {
        // One more than wanted, to see if there are more.
        let wanted = batch_keys.min(left.saturating_add(listing.skip).saturating_add(1));
        let batch = host.session()?.txn.list(&listing.range, wanted);
        let batch = batch.map_err(|error| host.budget.fail(error))?;
        let bytes: usize = batch.iter().map(|(_, record)| record.value.len()).sum();
        host.budget.charge(batch.len() + 1)?;
        host.budget.charge_bytes(bytes)?;
        let count = batch.len();
        let skipped = listing.skip.min(count);
        let taken = left.min(count - skipped);
        (listing.skip, left) = (listing.skip - skipped, left - taken);
        let rows = batch.get(skipped..skipped + taken).unwrap_or_default();
        let (prefix, keys) = (&listing.range.prefix, rows.iter().map(|(key, _)| key));
        if has_longer_name(prefix, keys) && is_open_prefix(host, lua, "list", prefix)? {
            return Err(raise(lua, OPEN_PREFIX));
        }
        add(rows)?;
        last = batch.into_iter().take(skipped + taken).next_back().map(|(key, _)| key).or(last);
        if skipped + taken < count {
            return Ok(last);
        }
        match &last {
            Some(last) if count == wanted => go_after(&mut listing.range, last.clone()),
            _ => return Ok(None),
        }
        batch_keys = (BATCH_BYTES / (bytes / count).max(1)).clamp(1, BATCH_KEYS_MAX);
    }
}

/// Returns true if a key continues the last part of a prefix, as `cart:anna` does for `cart:ann`.
pub(crate) fn has_longer_name<'k>(
    prefix: &[u8],
    mut keys: impl Iterator<Item = &'k Bytes>,
) -> bool {
    prefix.last().is_some_and(|last| *last != b':')
        && keys.any(|key| key.get(prefix.len()).is_some_and(|next| *next != b':'))
}

/// Appends keys to a list, or pairs of key and value.
fn append(lua: &Lua, list: &Table, rows: &[(Bytes, Record)], has_values: bool) -> mlua::Result<()> {
    let ((), ()) = with_stack(lua, list, |stack| {
        for (key, record) in rows {
            if has_values {
                let pair = stack.push_table(2);
                for text in [key, &record.value] {
                    stack.push_text(text);
                    stack.pop_item(pair);
                }
            } else {
                stack.push_text(key);
            }
            stack.pop_item(FIRST);
        }
        Ok(())
    })?;
    Ok(())
}
