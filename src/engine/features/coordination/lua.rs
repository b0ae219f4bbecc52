//! The built-in modules `@kvdb/lock`, `@kvdb/queue` and `@kvdb/limit`. They always raise their errors.

use std::rc::Rc;

use kvdb_rows::error::Error;
use mlua::{IntoLuaMulti, Lua, MultiValue, Table, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::features::coordination;
use crate::features::coordination::call::stamp;
use crate::features::coordination::{Action, Argument, Call, Caller, Reply};
use crate::policy::permission::Permission;
use crate::script::arguments::{finite, lua_string, string_or_none};
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::stack::raise;
use crate::script::random::Purpose;
use crate::script::{numbers, value};

/// A function's name, its action, its arguments and its options.
type Signature = (&'static str, Action, &'static [&'static str], &'static [&'static str]);

/// The names of the modules.
pub(crate) const BUILTIN_MODULES: [&str; 3] = ["@kvdb/limit", "@kvdb/lock", "@kvdb/queue"];

/// The functions of each of them.
const FUNCTIONS: [&[Signature]; 3] = [
    &[
        ("take", Action::Consume, &["name"], &["limit", "per", "cost"]),
        ("reset", Action::Reset, &["name"], &["per"]),
    ],
    &[
        ("acquire", Action::Acquire, &["name"], &["ttl", "value"]),
        ("join", Action::Join, &["name"], &["ttl", "value"]),
        ("renew", Action::Renew, &["name", "token"], &["ttl"]),
        ("release", Action::Release, &["name", "token"], &[]),
        ("check", Action::Check, &["name", "token"], &[]),
        ("holder", Action::Holder, &["name"], &[]),
    ],
    &[
        ("push", Action::Push, &["name", "payload"], &["delay", "attempts", "id", "backoff"]),
        ("take", Action::Take, &["name"], &["ttl"]),
        ("ack", Action::Ack, &["name", "receipt"], &[]),
        ("extend", Action::Extend, &["name", "receipt"], &["ttl"]),
        ("nack", Action::Nack, &["name", "receipt"], &["delay", "error"]),
        ("defer", Action::Defer, &["name", "receipt"], &["delay"]),
        ("cancel", Action::Cancel, &["name", "id"], &[]),
    ],
];

/// Makes the modules. A call gets copies, which it may change.
pub(crate) fn builtin_modules(lua: &Lua, host: &Rc<Host>) -> mlua::Result<Vec<Table>> {
    let module = |signatures: &'static [Signature]| {
        let table = lua.create_table()?;
        for signature in signatures {
            let body = move |host: &Host, lua: &Lua, values| {
                run(host, lua, &call_of(host, lua, signature, &values)?)
            };
            table.raw_set(signature.0, function(lua, host, body)?)?;
        }
        Ok(table)
    };
    FUNCTIONS.into_iter().map(module).collect()
}

fn call_of(
    host: &Host,
    lua: &Lua,
    (_, action, names, options): &Signature,
    values: &MultiValue,
) -> mlua::Result<Call> {
    let mut call = Call { action: *action, arguments: Vec::new() };
    let mut add = |name: &str, value: &Value| {
        let argument = match value {
            Value::Nil | Value::Boolean(false) => return Ok(()),
            Value::String(text) => {
                host.budget.charge_bytes(text.as_bytes().len())?;
                Argument::Text(value::bytes(text))
            }
            // An `int64` would lose digits as a float.
            Value::UserData(_) if name == "id" => numbers::whole(value)
                .map_or(Argument::Other, |id| Argument::Text(id.to_string().into())),
            other => finite(other).map_or(Argument::Other, Argument::Number),
        };
        call.arguments.push((name.into(), argument));
        mlua::Result::Ok(())
    };
    names.iter().zip(values).try_for_each(|(name, value)| add(name, value))?;
    match values.get(names.len()).filter(|_| !options.is_empty()) {
        None | Some(Value::Nil) => {}
        Some(Value::Table(table)) => {
            value::unwrapped(table)?.for_each(|name: Value, _: Value| {
                let name = string_or_none(&name)
                    .or_else(|| finite(&name).map(|number| number.to_string()))
                    .unwrap_or_default();
                match options.contains(&name.as_str()) {
                    true => Ok(()),
                    false => Err(raise(
                        lua,
                        &format!("`{name}` is no option here: use {}", options.join(", ")),
                    )),
                }
            })?;
            // These reads are not raw, because a table may inherit defaults.
            options.iter().try_for_each(|name| add(name, &table.get(*name)?))?;
        }
        Some(_) => {
            return Err(raise(
                lua,
                &format!("the options are a table with {}", options.join(", ")),
            ));
        }
    }
    Ok(call)
}

fn run(host: &Host, lua: &Lua, call: &Call) -> mlua::Result<MultiValue> {
    // A read of a lock must not make a cached response depend on the clock.
    let first_time =
        if matches!(call.action, Action::Holder | Action::Check) { 0 } else { host.now()? };
    let (now, mut guard) = (host.expiry_time()?, host.session()?);
    let session = &mut *guard;
    // An ID stays the same when the call runs again, so that a fetch can contain it.
    let revision = session.earlier.fetches.revision().unwrap_or(session.txn.revision());
    let queue = call.bytes("name").map_or(0, |name| xxh3_64(name));
    let caller = Caller {
        grant: session.scope.effective(),
        now,
        value_bytes_max: host.budget.limits().value_bytes,

        stamp: &|_| {
            host.random
                .draw(lua, Purpose::Job, queue, |bits| stamp(first_time, revision, bits as u64))
        },
    };
    let reads = session.txn.reads;
    let result = coordination::run(&mut session.txn, call, &caller).map_err(|error| match error {
        Error::Forbidden(_) if session.txn.check_writable().err().as_ref() == Some(&error) => {
            session.check_writable(Permission::Write).err().unwrap_or(error)
        }
        error => error,
    });
    let steps = 1 + session.txn.reads - reads;
    drop(guard);
    host.budget.charge(steps)?;
    if let Err(error) = &result {
        host.rejections.borrow_mut().raised = Some(error.clone());
    }
    let reply = host.budget.or_message(result)?.map_err(|message| raise(lua, &message))?;
    results(host, lua, call.action, reply)
}

fn results(host: &Host, lua: &Lua, action: Action, reply: Reply) -> mlua::Result<MultiValue> {
    let text =
        |bytes: &[u8]| host.budget.charge_bytes(bytes.len()).and_then(|()| lua_string(lua, bytes));
    match reply {
        Reply::Done | Reply::Redriven { .. } => ().into_lua_multi(lua),
        Reply::Nothing | Reply::Holder(None) => Value::Nil.into_lua_multi(lua),
        Reply::Waiter(token, _) if action == Action::Acquire => (token as f64).into_lua_multi(lua),
        Reply::Waiter(_, held) if action == Action::Renew => held.into_lua_multi(lua),
        Reply::Waiter(token, held) => (token as f64, held).into_lua_multi(lua),
        Reply::Holder(Some((token, value))) => {
            (token as f64, text(value.as_bytes())?).into_lua_multi(lua)
        }
        Reply::Removed(_, was_there) => was_there.into_lua_multi(lua),
        Reply::Pushed(id, None) => text(id.as_bytes())?.into_lua_multi(lua),
        Reply::Pushed(id, is_duplicate) => (text(id.as_bytes())?, is_duplicate).into_lua_multi(lua),
        Reply::Taken { id, payload, attempt, receipt, .. } => {
            let fields = [
                ("id", text(id.as_bytes())?),
                ("receipt", text(receipt.as_bytes())?),
                ("attempt", Value::Number(attempt as f64)),
                ("payload", text(&payload)?),
            ];
            lua.create_table_from(fields)?.into_lua_multi(lua)
        }
        Reply::Acknowledged(payload) => text(&payload)?.into_lua_multi(lua),
        Reply::Allowance(left, wait) => {
            (wait.is_none(), left as f64, wait.unwrap_or(0.0)).into_lua_multi(lua)
        }
    }
}
