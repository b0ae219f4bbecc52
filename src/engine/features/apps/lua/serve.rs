//! Functions for the requests of an app: `kvdb.serve`, `kvdb.respond` and `kvdb.watch`.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use kvdb_rows::kv::limits::KEY_BYTES_MAX;
use mlua::{Function, Lua, LuaString, Table, Value};

use crate::features::apps::routes::{Path, Route};
use crate::policy::permission::Permission;
use crate::script::arguments::{self, string_or_none, wrong_type};
use crate::script::call::{Handoff, HttpRequest};
use crate::script::end_checks::is_refusal;
use crate::script::functions::json;
use crate::script::functions::list::has_longer_name;
use crate::script::functions::response::{output_error, status};
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::fallible::without_memory_limit;
use crate::script::luau::raw::{Cursor, FIRST, with_stack};
use crate::script::luau::stack::raise;
use crate::script::outline::is_open_prefix;
use crate::script::tools::prefixes::OPEN_PREFIX;
use crate::script::value::{pushed, type_name};
use crate::transaction::ListRange;

/// Maximum length of a route, in bytes.
const ROUTE_BYTES_MAX: usize = 1024;

/// Adds the functions to `kvdb`.
pub(crate) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    array_mt: &Table,
) -> mlua::Result<()> {
    let mark = array_mt.clone();
    kvdb.raw_set(
        "serve",
        function(lua, host, move |host, lua, routes| serve(host, lua, &mark, &routes))?,
    )?;
    let mark = array_mt.clone();
    let respond = move |host: &Host, lua: &Lua, (code, value): (Value, Value)| {
        set_json(host, lua, &mark, status(lua, &code)?, &value)?;
        host.session()?.response.exit();
        host.exit(lua)
    };
    kvdb.raw_set("respond", function(lua, host, respond)?)?;
    kvdb.raw_set("watch", function(lua, host, watch)?)
}

/// Replaces the output with a value as JSON, or with nothing for nil.
fn set_json(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    status: u16,
    value: &Value,
) -> mlua::Result<()> {
    let text = match value {
        Value::Nil => None,
        value => Some(
            json::to_text(host, lua, array_mt, value)?
                .map_err(|why| raise(lua, &format!("the response is not JSON: {why}")))?,
        ),
    };
    let max = host.budget.limits().output_bytes;
    if text.as_ref().is_some_and(|text| text.len() > max) {
        return Err(host.budget.fail(output_error(max)));
    }
    host.session()?.response.set_json(status, text).map_err(|error| host.budget.fail(error))
}

fn serve(host: &Host, lua: &Lua, array_mt: &Table, routes: &Value) -> mlua::Result<()> {
    let Value::Table(routes) = routes else {
        return Err(wrong_type(lua, "serve", 1, "table", routes));
    };
    let request = Arc::clone(&host.session()?.request);
    if request.app.is_none() {
        return Err(raise(
            lua,
            "`kvdb.serve` handles the requests of an app: call it at /~BUCKET/PATH",
        ));
    }
    let path = Path::new(&request.path);
    let matching = matching_routes(host, lua, routes, &path)?;
    let texts: Vec<_> = matching.iter().map(|(text, _)| text.as_bytes()).collect();
    let parsed: Vec<_> = texts.iter().filter_map(|text| Route::parse(text)).collect();
    let candidates = parsed.iter().copied().zip(&matching);
    let Some((route, (text, handler))) = choose(lua, &request, candidates)? else {
        return reject(host, &parsed);
    };
    if let Some(path) = route.respelled(&request.path) {
        return redirect(host, &request, &path);
    }
    if let Some(app) = &request.app {
        app.route.get_or_init(|| text.to_string_lossy());
    }
    let parameters = without_memory_limit(lua, request.path.len() + route.len(), || {
        let table = lua.create_table()?;
        route
            .parameters(&path)
            .try_for_each(|(name, value)| table.raw_set(pushed(name), pushed(&value)))?;
        Ok(table)
    })?;
    let (value, second): (Value, Value) = handler.call(parameters)?;
    // A record and its key are the results of `index:get`. Anything else after a table is meant as a status or as headers.
    if is_refusal(&value, &second) || (value.is_table() && !second.is_nil() && !second.is_string())
    {
        return Err(raise(
            lua,
            &format!(
                "the handler of {:?} returns a second value, which is dropped: call `kvdb.respond(status, value)`, or `kvdb.abort(409, text)` to refuse the request",
                text.to_string_lossy()
            ),
        ));
    }
    match value {
        Value::Nil => Ok(()),
        value @ Value::Table(_) => {
            let status = host.session()?.response.status();
            set_json(host, lua, array_mt, status, &value)
        }
        other => Err(raise(
            lua,
            &format!(
                "a handler returns a table or nothing, not a {}: use `kvdb.print` for text",
                type_name(&other)
            ),
        )),
    }
}

/// Checks all routes, so that a mistake shows on any request. Returns those that match the path.
fn matching_routes(
    host: &Host,
    lua: &Lua,
    routes: &Table,
    path: &Path<'_>,
) -> mlua::Result<Vec<(LuaString, Function)>> {
    let (found, ()) = with_stack(lua, routes, |stack| {
        let (mut matching, mut cursor) = (Vec::new(), Cursor::default());
        while let Some((key, handler)) = stack.push_next(FIRST, &mut cursor) {
            host.budget.charge(1)?;
            let text = stack.text(key).filter(|text| text.len() <= ROUTE_BYTES_MAX);
            match text.and_then(Route::parse).filter(|_| stack.is_function(handler)) {
                Some(route) if route.matches(path) => {
                    let (text, handler) = (stack.value(key)?, stack.value(handler)?);
                    matching.push((lua.unpack(text)?, lua.unpack(handler)?));
                }
                Some(_) => {}
                None => return Ok(Err(stack.value(key)?)),
            }
            stack.remove_from(key);
        }
        Ok(Ok(matching))
    })?;
    found.map_err(|key| {
        let key = string_or_none(&key).unwrap_or_else(|| type_name(&key).to_owned());
        let wanted = "[\"GET /users/:name\"] = function(p) … end, with `*rest` only at the end";
        raise(lua, &format!("{key:?} is no route: write {wanted}"))
    })
}

/// Chooses the most specific route of the request's method. HEAD falls back to GET.
fn choose<'r>(
    lua: &Lua,
    request: &HttpRequest,
    candidates: impl Iterator<Item = (Route<'r>, &'r (LuaString, Function))> + Clone,
) -> mlua::Result<Option<(Route<'r>, &'r (LuaString, Function))>> {
    let has_head = || candidates.clone().any(|(route, _)| route.method == b"HEAD");
    let method = if request.method == "HEAD" && !has_head() { "GET" } else { &request.method };
    let of_method = candidates.clone().filter(|(route, _)| route.method == method.as_bytes());
    let Some((best, chosen @ (text, _))) =
        of_method.clone().min_by(|(a, _), (b, _)| a.precedence(*b))
    else {
        return Ok(None);
    };
    if of_method.filter(|(route, _)| route.precedence(best) == Ordering::Equal).count() > 1 {
        let text = text.to_string_lossy();
        return Err(raise(
            lua,
            &format!("another route differs from {text:?} only in the names of its parameters"),
        ));
    }
    Ok(Some((best, chosen)))
}

/// Redirects to another spelling of the request's path.
fn redirect(host: &Host, request: &HttpRequest, path: &str) -> mlua::Result<()> {
    let Some(app) = &request.app else { return Ok(()) };
    // Behind a proxy, the node may not know the scheme.
    let root = app.base.rfind("/~").and_then(|at| app.base.get(at..)).unwrap_or_default();
    let separator = if app.query.is_empty() { "" } else { "?" };
    let response = &mut host.session()?.response;
    response.redirect_without_commit(format!("{root}{path}{separator}{}", app.query));
    Err(host.budget.stop())
}

/// Responds with 404, or with 405 if routes of other methods match.
fn reject(host: &Host, others: &[Route<'_>]) -> mlua::Result<()> {
    let mut methods: BTreeSet<_> =
        others.iter().map(|route| String::from_utf8_lossy(route.method)).collect();
    if methods.contains("GET") {
        methods.insert("HEAD".into());
    }
    let allow = methods.into_iter().collect::<Vec<_>>().join(", ");
    let (status, error) =
        if allow.is_empty() { (404, "not found") } else { (405, "method not allowed") };
    let response = &mut host.session()?.response;
    response.body.clear();
    response
        .set_header("allow", Some(allow).filter(|allow| !allow.is_empty()))
        .and_then(|()| response.set_json(status, Some(format!("{{\"error\":\"{error}\"}}").into())))
        .map_err(|error| host.budget.fail(error))?;
    response.exit();
    Err(host.budget.stop())
}

fn watch(host: &Host, lua: &Lua, prefix: Value) -> mlua::Result<()> {
    let prefix = arguments::string(lua, "watch", 1, &prefix)?;
    let is_open = is_open_prefix(host, lua, "watch", &prefix)?;
    let session = &mut *host.session()?;
    if session.request.app.is_none()
        || !session.txn.is_readonly()
        || session.request.method == "OPTIONS"
    {
        return Err(raise(
            lua,
            "`kvdb.watch` responds to a GET of an app, outside of `get_writes`",
        ));
    }
    if prefix.len() > KEY_BYTES_MAX {
        return Err(raise(lua, &format!("a prefix is at most {KEY_BYTES_MAX} bytes")));
    }
    for permission in [Permission::Enumerate, Permission::Read] {
        host.or_raise(lua, "watch", session.scope.check(permission, &prefix))?;
    }
    // The longer names sort before and after the further parts. The handler runs again while the stream lasts.
    for start in [&b"\0"[..], b";"].into_iter().filter(|_| is_open) {
        let range = ListRange {
            prefix: prefix.clone(),
            start: Some([&prefix, start].concat().into()),
            ..ListRange::default()
        };
        let first = session.txn.list(&range, 1).map_err(|error| host.budget.fail(error))?;
        if has_longer_name(&prefix, first.iter().map(|(key, _)| key)) {
            return Err(raise(lua, OPEN_PREFIX));
        }
    }
    session.response.hand_off(Handoff::Watch(prefix));
    Err(host.budget.stop())
}
