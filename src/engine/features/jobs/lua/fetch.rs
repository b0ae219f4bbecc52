//! `kvdb.fetch`.
//!
//! Waiting for a response would stall the bucket's other calls. So a fetch that lacks its response ends the run, and the call
//! runs again once the executor has it.

use kvdb_rows::error::{Error, Result};
use mlua::{Lua, Table, Value};

use super::outbound::{self, check_owner, expand, text};
use crate::features::jobs::{JobSpec, references};
use crate::outbound::exchange::Send;
use crate::outbound::request::RequestSpec;
use crate::script::arguments::wrong_type;
use crate::script::call::Handoff;
use crate::script::host::Host;
use crate::script::luau::stack::{call_site, raise};
use crate::script::session::Session;
use crate::script::suspension::Suspension;
use crate::script::suspension::fetch::{FETCHES_MAX, Fetch, values_in};

pub(super) fn fetch(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    (name, request, options): (Value, Value, Value),
) -> mlua::Result<Table> {
    let name = text(&name).map_err(|_| wrong_type(lua, "fetch", 1, "name", &name))?;
    if !options.is_nil() {
        return Err(raise(lua, "`kvdb.fetch` takes no options: it makes one attempt, at once"));
    }
    check_owner(host, lua, "fetch")?;
    let mut request = outbound::request(host, lua, array_mt, "fetch", &request)?;
    let header = request.headers.keys().find(|name| name.eq_ignore_ascii_case("idempotency-key"));
    let own_key = header.cloned().and_then(|name| request.headers.remove(&name));
    let mut session = host.session()?;
    // Each request that is sent has its own key, or a receiver would replay its response to another one.
    let key =
        own_key.clone().unwrap_or_else(|| host.random.fetch_key(session.earlier.fetches.sent()));
    let send = prepare(&mut session, name, request, &key);
    let endpoint = send.and_then(|send| Ok((expand(&mut session, &send.endpoint)?, send)));
    drop(session);
    let (endpoint, send) = host.or_raise(lua, "fetch", endpoint)?;
    let mut session = host.session()?;
    if !session.may_suspend() {
        return Err(raise(
            lua,
            "`kvdb.fetch` needs a single call that may write, such as a POST or a GET under `get_writes`: no other \
             GET, read-only script, batch or dry run. In a job, use `kvdb.send` with a `reply`",
        ));
    }
    let Session { earlier, response, now, secrets, request, txn, .. } = &mut *session;
    let fetches = &mut earlier.fetches;
    if let Some(result) = fetches.take(&send, own_key.as_deref()) {
        drop(session);
        return outbound::response(host, lua, array_mt, &result.1);
    }
    if fetches.sent() >= FETCHES_MAX {
        let max = format!("{FETCHES_MAX} requests");
        return Err(host.budget.fail(Error::ScriptLimit { limit: "`kvdb.fetch`", max }));
    }
    let values = values_in(&send, &host.random.drawn());
    let fetch = Fetch {
        origins: host.random.origins(&values),
        values,
        history: host.random.history(),
        send,
        endpoint,
        masked: secrets.values.clone(),
        cause: request.cause,
        has_own_key: own_key.is_some(),
        now: *now,
        revision: txn.revision(),
        site: call_site(lua),
    };
    // With a withdrawn value, the request and perhaps its key will differ.
    if fetches.misplaced(&fetch.values, Some(&fetch)).is_empty() && fetches.reuses_key(&fetch) {
        return Err(host.budget.fail(Error::Conflict(
            "the data changed during `kvdb.fetch`, and the new request has the `idempotency-key` of the old one; nothing was written. Derive that key from all that the request depends on".to_owned(),
        )));
    }
    response.hand_off(Handoff::Suspend(Suspension::Fetch(Box::new(fetch))));
    Err(host.budget.stop())
}

/// Validates a request as that of a send, and fills in the secrets that it refers to.
fn prepare(
    session: &mut Session,
    endpoint: String,
    mut request: RequestSpec,
    key: &str,
) -> Result<Send> {
    let has_body =
        request.json.is_some() || request.form.is_some() || request.body_base64.is_some();
    request.method.get_or_insert_with(|| if has_body { "POST" } else { "GET" }.to_owned());
    let mut spec =
        JobSpec { endpoint: Some(endpoint), request: Some(request), ..JobSpec::default() };
    session.secrets.placeholders.turn_into_references(&mut spec)?;
    references::immediate_send(&mut session.txn, &spec, key)
}
