//! `kvdb.cookie` and `kvdb.req.cookies`.
//!
//! Names get the prefix `__Host-`. Browsers accept such a cookie only from the host itself, so a sibling host cannot plant
//! a session.

use mlua::{Lua, Table, Value};
use percent_encoding::{percent_decode, percent_encode};

use crate::script::arguments::{self, Options, string_or_none};
use crate::script::call::HttpRequest;
use crate::script::functions::encoding::RESERVED;
use crate::script::host::Host;
use crate::script::luau::stack::raise;

const PREFIX: &str = "__Host-";
/// Browsers drop a cookie whose name and value are longer.
const BYTES_MAX: usize = 4096;

/// `kvdb.cookie(name, value, options)`.
pub(in crate::script::functions) fn set(
    host: &Host,
    lua: &Lua,
    (name, value, options): (Value, Value, Value),
) -> mlua::Result<()> {
    if !host.session()?.request.is_on_host() {
        return Err(raise(
            lua,
            "cookies work only for an app on a bound host: see `kvdb host add`",
        ));
    }
    let is_legal = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    let name = string_or_none(&name).filter(|name| !name.is_empty() && name.chars().all(is_legal));
    let name =
        name.ok_or_else(|| raise(lua, "a cookie's name has the characters A-Z a-z 0-9 _ - ."))?;
    let (mut ttl, mut same_site, mut http_only) = (None, "Lax", true);
    let names = &["ttl", "same_site", "http_only"];
    Options { lua, function: "cookie", names }.for_each(3, &options, |name, value| {
        match name {
            "ttl" => {
                ttl = Some(
                    arguments::whole(value)
                        .filter(|ttl| *ttl > 0)
                        .ok_or("a number of seconds from 1")?,
                )
            }
            "http_only" => http_only = value.as_boolean().ok_or("true or false")?,
            _ => {
                let wanted = string_or_none(value).unwrap_or_default();
                let found = ["Lax", "Strict", "None"]
                    .into_iter()
                    .find(|candidate| candidate.eq_ignore_ascii_case(&wanted));
                same_site = found.ok_or("\"lax\", \"strict\" or \"none\"")?;
            }
        }
        Ok(())
    })?;
    let mut cookie = format!("{PREFIX}{name}=");
    if value.is_nil() {
        ttl = Some(0);
    } else {
        let value = arguments::string(lua, "cookie", 2, &value)?;
        host.budget.charge_bytes(value.len())?;
        cookie.extend(percent_encode(value.get(..BYTES_MAX).unwrap_or(&value), RESERVED));
    }
    if cookie.len() > BYTES_MAX {
        return Err(raise(
            lua,
            &format!("a cookie is limited to {BYTES_MAX} bytes, percent-encoded"),
        ));
    }
    cookie += &format!("; Path=/; Secure; SameSite={same_site}");
    cookie.extend(http_only.then_some("; HttpOnly"));
    cookie.extend(ttl.map(|seconds| format!("; Max-Age={seconds}")));
    host.session()?.response.set_cookie(cookie).map_err(|error| host.budget.fail(error))
}

/// Makes `kvdb.req.cookies`.
pub(in crate::script) fn of_request(lua: &Lua, request: &HttpRequest) -> mlua::Result<Table> {
    let cookies = lua.create_table()?;
    let fields = request.headers.iter().filter(|(name, _)| name == "cookie");
    for cookie in fields.flat_map(|(_, field)| field.split(';')) {
        // Only ASCII blanks: behind another one, a browser would not have enforced the prefix.
        if let Some((name, value)) =
            cookie.trim_ascii().strip_prefix(PREFIX).and_then(|rest| rest.split_once('='))
        {
            cookies.raw_set(
                name,
                lua.create_string(percent_decode(value.as_bytes()).collect::<Vec<u8>>())?,
            )?;
        }
    }
    Ok(cookies)
}
