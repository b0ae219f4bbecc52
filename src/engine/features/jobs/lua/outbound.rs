//! Requests to endpoints and their responses, as scripts write and read them.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kvdb_rows::error;
use mlua::{Lua, Table, Value};

use crate::features::jobs::Json;
use crate::outbound::endpoint::OutboundEndpoint;
use crate::outbound::exchange::Response;
use crate::outbound::request::RequestSpec;
use crate::script::arguments::{self, Options};
use crate::script::functions::{headers, json};
use crate::script::host::Host;
use crate::script::luau::stack::raise;
use crate::script::session::Session;
use crate::script::value::{self, pushed, unwrapped};
use crate::values::limits::JOB_PAYLOAD_BYTES_MAX;

/// Maximum nesting of a form or query.
const DEPTH_MAX: usize = 8;

/// A string or a number as text, if it is UTF-8 and not too long to copy.
pub(super) fn text(value: &Value) -> Result<String, &'static str> {
    let is_short =
        value.as_string().is_none_or(|text| text.as_bytes().len() <= JOB_PAYLOAD_BYTES_MAX);
    let bytes = is_short.then(|| value::stored(value)).flatten();
    bytes
        .and_then(|bytes| String::from_utf8(bytes.into_vec()).ok())
        .ok_or("a text in UTF-8 of at most 64 KiB")
}

pub(super) fn whole<T: TryFrom<i64>>(
    value: &Value,
    wanted: &'static str,
) -> Result<Option<T>, &'static str> {
    arguments::whole(value).and_then(|number| number.try_into().ok()).map(Some).ok_or(wanted)
}

/// A table of names with texts, lists and further such tables.
fn fields(host: &Host, lua: &Lua, value: &Value) -> Result<BTreeMap<String, Json>, &'static str> {
    match field(host, lua, value, DEPTH_MAX, &mut JOB_PAYLOAD_BYTES_MAX.clone()) {
        Some(Json::Object(fields)) => Ok(fields.into_iter().collect()),
        _ => Err(
            "a table of names with strings, numbers, booleans, lists or tables, of at most 64 KiB",
        ),
    }
}

/// `room` is the number of bytes that the rest may have.
fn field(host: &Host, lua: &Lua, value: &Value, depth: usize, room: &mut usize) -> Option<Json> {
    let Value::Table(table) = value else {
        let text =
            value.as_boolean().map_or_else(|| text(value).ok(), |flag| Some(flag.to_string()))?;
        *room = room.checked_sub(text.len())?;
        return Some(Json::String(text));
    };
    let (mut named, mut listed, depth) =
        (serde_json::Map::new(), BTreeMap::new(), depth.checked_sub(1)?);
    headers::fill(host, lua, table).ok()?;
    for pair in unwrapped(table).ok()?.pairs::<Value, Value>() {
        let (name, value) = pair.ok()?;
        *room = room.checked_sub(name.as_string().map_or(0, |name| name.as_bytes().len()) + 1)?;
        let value = field(host, lua, &value, depth, room)?;
        match name.is_string() {
            true => named.insert(text(&name).ok()?, value),
            false => listed.insert(arguments::whole(&name)?, value),
        };
    }
    match (named.is_empty(), listed.is_empty()) {
        (_, true) => Some(Json::Object(named)),
        (true, false) => Some(Json::Array(listed.into_values().collect())),
        (false, false) => None,
    }
}

fn headers(
    host: &Host,
    lua: &Lua,
    value: &Value,
) -> Result<BTreeMap<String, String>, &'static str> {
    const WANTED: &str = "a table of names with strings, numbers or booleans, of at most 64 KiB";
    let header =
        |(name, value): (String, Json)| Ok((name, value.as_str().ok_or(WANTED)?.to_owned()));
    fields(host, lua, value).map_err(|_| WANTED)?.into_iter().map(header).collect()
}

/// Reads a request, which is the second argument of a function.
pub(super) fn request(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    function: &'static str,
    table: &Value,
) -> mlua::Result<RequestSpec> {
    let (mut request, mut json) = (RequestSpec::default(), Value::Nil);
    let names = &["method", "path", "query", "headers", "json", "form", "body", "url"];
    Options { lua, function, names }.for_each(2, table, |name, value| {
        match name {
            "method" => request.method = Some(text(value)?),
            "url" => request.url = Some(text(value)?),
            "path" => request.path = text(value)?,
            "query" => request.query = fields(host, lua, value)?,
            "headers" => request.headers = headers(host, lua, value)?,
            "form" => request.form = Some(fields(host, lua, value)?),
            "json" => json = value.clone(),
            _ => {
                let body = value.as_string().map(|body| body.as_bytes());
                let body = body.filter(|body| body.len() <= JOB_PAYLOAD_BYTES_MAX);
                request.body_base64 =
                    Some(BASE64_STANDARD.encode(&*body.ok_or("a string of at most 64 KiB")?));
            }
        }
        Ok(())
    })?;
    // Its size is not known yet.
    host.budget.charge_bytes(JOB_PAYLOAD_BYTES_MAX)?;
    Ok(RequestSpec { json: payload(host, lua, array_mt, (function, "`json`"), &json)?, ..request })
}

/// Converts a value that a function takes as JSON.
pub(super) fn payload(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    (function, what): (&str, &str),
    value: &Value,
) -> mlua::Result<Option<Json>> {
    if value.is_nil() {
        return Ok(None);
    }
    let parse = |text: Vec<u8>| match text.len() > JOB_PAYLOAD_BYTES_MAX {
        true => {
            Err("it is limited to 64 KiB: store the data in a key, and pass its name".to_owned())
        }
        false => serde_json::from_slice(&text).map(Some).map_err(|error| error.to_string()),
    };
    let parsed = json::to_text(host, lua, array_mt, value)?.and_then(parse);
    parsed.map_err(|why| raise(lua, &format!("{what} of `kvdb.{function}`: {why}")))
}

/// Makes the table of a response.
pub(super) fn response(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    response: &Response,
) -> mlua::Result<Table> {
    let table = lua.create_table()?;
    let headers = response.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    table.raw_set("status", response.status)?;
    table.raw_set("headers", lua.create_table_from(headers)?)?;
    table.raw_set("body", pushed(&response.body))?;
    // The beginning of a body can be valid JSON, as `12` of `1234` is.
    if !response.truncated {
        table.raw_set("json", json::from_text(host, lua, array_mt, &response.body)?.ok())?;
    }
    table.raw_set("truncated", response.truncated)?;
    table.raw_set("idempotency_key", response.idempotency_key.as_str())?;
    table.raw_set("error", response.error.as_deref())?;
    Ok(table)
}

pub(super) fn check_owner(host: &Host, lua: &Lua, function: &str) -> mlua::Result<()> {
    match host.session()?.scope.effective().owner {
        true => Ok(()),
        false => Err(raise(lua, &format!("`kvdb.{function}` needs the owner's rights"))),
    }
}

/// Reads an endpoint with the values of its secrets, which the call's log then masks.
pub(super) fn expand(
    Session { txn, secrets, .. }: &mut Session,
    name: &str,
) -> error::Result<OutboundEndpoint> {
    let endpoint = OutboundEndpoint::require(txn, name)?
        .expand_from(txn, |value| secrets.values.add(value))?;
    endpoint.basic_credentials().iter().for_each(|value| secrets.values.add(value));
    Ok(endpoint)
}
