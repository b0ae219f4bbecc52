//! Functions for the answer: `kvdb.print`, `kvdb.say`, `kvdb.status`, `kvdb.header`, `kvdb.redirect`,
//! `kvdb.exit`, `kvdb.abort` and `kvdb.commit`.

use std::rc::Rc;

use bytes::Bytes;
use kvdb_rows::error::Error;
use mlua::{Lua, MultiValue, Table, Value};

use crate::script::arguments::{self, lua_string, string_or_none, wrong_type};
use crate::script::host::Host;
use crate::script::luau::binding::{function, proxy};
use crate::script::luau::stack::raise;
use crate::script::session::Session;
use crate::script::value;
use crate::values::headers::{Sender, is_value};

/// Maximum number of headers of an answer.
const HEADERS_MAX: usize = 64;
/// Maximum size of a header's value, in bytes.
const HEADER_BYTES_MAX: usize = 8 << 10;
/// The status codes of a redirect.
const REDIRECTS: [u16; 5] = [301, 302, 303, 307, 308];

/// Adds the functions to `kvdb`. `info_mt` is the metatable of `info` tables, which are not printed.
pub(super) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    info_mt: &Table,
) -> mlua::Result<()> {
    for (name, end) in [("print", &b""[..]), ("say", &b"\n"[..])] {
        let info_mt = info_mt.clone();
        let body = move |host: &Host, lua: &Lua, args: MultiValue| {
            print(host, lua, name, value::without_info(lua, args, &info_mt)?.iter(), end)
        };
        kvdb.raw_set(name, function(lua, host, body)?)?;
    }
    kvdb.raw_set("redirect", function(lua, host, redirect)?)?;
    kvdb.raw_set("exit", function(lua, host, exit)?)?;
    kvdb.raw_set("abort", function(lua, host, abort)?)?;
    kvdb.raw_set(
        "commit",
        function(lua, host, |host, lua, ()| {
            if host.session()?.kind.trigger().is_some() {
                return Err(raise(
                    lua,
                    "a trigger cannot call `kvdb.commit`: its writes stand or fall with the change",
                ));
            }
            host.session()?.response.commit();
            Ok(())
        })?,
    )?;
    kvdb.raw_set("header", headers(lua, host)?)
}

fn print<'a>(
    host: &Host,
    lua: &Lua,
    name: &str,
    args: impl Iterator<Item = &'a Value>,
    end: &[u8],
) -> mlua::Result<()> {
    let mut session = host.session()?;
    let body = &mut session.response.body;
    let before = body.len();
    let max = host.budget.limits().output_bytes;
    for (index, arg) in args.enumerate() {
        if !value::print(lua, arg, body)? {
            body.truncate(before);
            return Err(wrong_type(lua, name, index + 1, value::PRINTABLE, arg));
        }
        if body.len() > max {
            return Err(host.budget.fail(output_error(max)));
        }
    }
    body.extend_from_slice(end);
    host.budget.charge_bytes(body.len() - before)
}

pub(crate) fn output_error(max: usize) -> Error {
    Error::TooLarge { limit: "output of a script", max: max as u64 }
}

/// Sets the status. In strict mode, it fails if that is an error which can no longer be sent.
fn set_status(host: &Host, lua: &Lua, status: u16) -> mlua::Result<()> {
    let response = &mut host.session()?.response;
    if host.is_strict.get() && status >= 400 && response.status() < 400 && !response.body.is_empty()
    {
        return Err(raise(
            lua,
            "a status has no effect after output: set it before printing, or call `kvdb.abort(status, text)` to refuse the request",
        ));
    }
    response.set_status(status);
    Ok(())
}

fn redirect(host: &Host, lua: &Lua, (url, code): (Value, Value)) -> mlua::Result<()> {
    let url = header_value(lua, "redirect", 1, &url)?;
    let code = match &code {
        Value::Nil => 302,
        code => status_in(code, &REDIRECTS)
            .ok_or_else(|| raise(lua, "a redirect's code is 301, 302, 303, 307 or 308"))?,
    };
    let is_app = host.session()?.request.app.is_some();

    let response = &mut host.session()?.response;
    // Like any late status, a redirect after output has no effect.
    if is_app {
        response.body.clear();
    }
    response.set_status(code);
    response.set_header("location", Some(url)).map_err(|error| host.budget.fail(error))?;
    response.exit();
    host.exit(lua)
}

fn exit(host: &Host, lua: &Lua, code: Value) -> mlua::Result<()> {
    if !code.is_nil() {
        write_status(host, lua, &code)?;
    }
    host.session()?.response.exit();
    host.exit(lua)
}

fn abort(host: &Host, lua: &Lua, (code, message): (Value, Value)) -> mlua::Result<()> {
    let (code, message) = match (code, message) {
        (text @ Value::String(_), Value::Nil) => (Value::Nil, text),
        other => other,
    };
    let status = match &code {
        Value::Nil => 400,
        code => match status(lua, code)? {
            code @ 400.. => code,
            _ => return Err(raise(lua, "`kvdb.abort` answers a status of 400 to 599")),
        },
    };
    let message = match &message {
        Value::Nil => Bytes::new(),
        message => arguments::string(lua, "abort", 2, message)?,
    };
    let max = host.budget.limits().output_bytes;
    if message.len() > max {
        return Err(host.budget.fail(output_error(max)));
    }

    host.session()?.response.abort(status, message);
    host.exit(lua)
}

/// Reads `kvdb.status`.
pub(super) fn read_status(session: &Session) -> Value {
    Value::Integer(session.response.status().into())
}

/// Handles `kvdb.status = value`.
pub(super) fn write_status(host: &Host, lua: &Lua, value: &Value) -> mlua::Result<()> {
    set_status(host, lua, status(lua, value)?)
}

pub(crate) fn status(lua: &Lua, value: &Value) -> mlua::Result<u16> {
    let code = arguments::whole(value).and_then(|code| u16::try_from(code).ok());
    code.filter(|code| (200..600).contains(code))
        .ok_or_else(|| raise(lua, "a status is a whole number from 200 to 599"))
}

fn status_in(value: &Value, allowed: &[u16]) -> Option<u16> {
    let code = u16::try_from(arguments::whole(value)?).ok()?;
    allowed.contains(&code).then_some(code)
}

/// Makes `kvdb.header`. Reading and writing its fields reads and writes the headers of the answer.
fn headers(lua: &Lua, host: &Rc<Host>) -> mlua::Result<Table> {
    let read = function(lua, host, |host, lua, (_, name): (Value, Value)| {
        let name = header_name(host, lua, &name)?;
        let session = host.session()?;
        match session.response.header(&name) {
            Some(value) => lua_string(lua, value),
            None if name == "content-type" => lua_string(lua, "text/plain"),
            None => Ok(Value::Nil),
        }
    })?;
    let write = function(lua, host, |host, lua, (_, name, value): (Value, Value, Value)| {
        let name = header_name(host, lua, &name)?;
        let value = match &value {
            Value::Nil => None,
            value => Some(header_value(lua, "header", 2, value)?),
        };

        let response = &mut host.session()?.response;
        if response.header_count() >= HEADERS_MAX {
            return Err(raise(lua, &format!("an answer has at most {HEADERS_MAX} headers")));
        }
        response.set_header(&name, value).map_err(|error| host.budget.fail(error))
    })?;
    proxy(lua, read, write)
}

/// Reads the name of a header in lower case, and checks that scripts may set it.
fn header_name(host: &Host, lua: &Lua, name: &Value) -> mlua::Result<String> {
    let name = string_or_none(name).unwrap_or_default().to_ascii_lowercase();
    let sender = match &host.session()?.request {
        request if request.is_on_host() => Sender::Host,
        request if request.app.is_some() => Sender::App,
        _ => Sender::Script,
    };
    sender.check(&name).map(|()| name).map_err(|why| raise(lua, &why))
}

/// Reads the value of a header. Only visible ASCII is allowed: a line break would end the header and begin
/// another.
fn header_value(lua: &Lua, function: &str, position: usize, value: &Value) -> mlua::Result<String> {
    let bytes = arguments::string(lua, function, position, value)?;
    if !is_value(&bytes) || bytes.len() > HEADER_BYTES_MAX {
        return Err(raise(
            lua,
            &format!(
                "a header or URL is at most {HEADER_BYTES_MAX} bytes of visible ASCII: see `kvdb.url.encode`"
            ),
        ));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
