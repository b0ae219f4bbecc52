//! `kvdb.changes`: the changes that a trigger sees. They are loaded one at a time, so that their values need not fit in memory.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use mlua::{Lua, Table, Value};

use crate::features::triggers;
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::raw::{Results, results};
use crate::script::luau::stack::raise;

/// Adds the function to `kvdb`.
pub(crate) fn register(lua: &Lua, host: &Rc<Host>, kvdb: &Table) -> mlua::Result<()> {
    let next = function(lua, host, next)?;
    let changes = move |host: &Host, lua: &Lua, ()| {
        if host.session()?.kind.trigger().is_none() {
            return Err(raise(
                lua,
                "`kvdb.changes` works only in a trigger: write a key that this script's entry under [triggers] in app.toml covers",
            ));
        }
        next.bind(lua.create_sequence_from([0])?)
    };
    kvdb.raw_set("changes", function(lua, host, changes)?)
}

/// Returns the next change. The first item of `position` is the number of those that the iterator has returned.
fn next(host: &Host, lua: &Lua, position: Table) -> mlua::Result<Results> {
    let (session, passed) = (host.session()?, position.raw_get::<usize>(1)?);
    let Some((context, change)) =
        session.kind.trigger().and_then(|trigger| Some((trigger, trigger.changes.get(passed)?)))
    else {
        session.kind.trigger().inspect(|trigger| trigger.position.store(0, Ordering::Relaxed));
        return results(lua, 0, |stack| stack.push(&Value::Nil));
    };
    position.raw_set(1, passed + 1)?;
    context.position.store(passed + 1, Ordering::Relaxed);
    let [old, new] =
        triggers::values(&session.txn, change).map_err(|error| host.budget.fail(error))?;
    let (key, event) = change;
    let bytes = key.len() + old.iter().chain(&new).map(bytes::Bytes::len).sum::<usize>();
    host.budget.charge_bytes(bytes)?;
    // A request that finds a key expired has not caused that.
    let is_caused = *event != triggers::Event::Expire;
    let caller = context.caller.as_deref().filter(|_| is_caused);
    let script = context.script.as_ref().filter(|_| is_caused);
    let request = session.request.cause.filter(|_| is_caused).map(|cause| cause.request.digits());
    results(lua, bytes, |stack| {
        let table = stack.push_record(8);
        let texts = [
            ("key", Some(&key[..])),
            ("event", Some(event.name().as_bytes())),
            ("old", old.as_deref()),
            ("new", new.as_deref()),
            ("caller", caller.map(str::as_bytes)),
            ("script", script.map(|name| name.as_str().as_bytes())),
            ("request", request.as_ref().map(|digits| &digits[..])),
        ];
        texts.into_iter().for_each(|(name, text)| {
            text.into_iter().for_each(|text| stack.set_text(table, name, text))
        });
        stack.set_number(table, "revision", session.txn.revision());
        Ok(())
    })
}
