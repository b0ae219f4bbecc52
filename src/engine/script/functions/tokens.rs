//! Permissions: `kvdb.scope` shows and narrows those of the script, `kvdb.access_token` passes some on to
//! others.
//!
//! A token permits at most what the script may do itself. To ask for more is an error: the script does not
//! silently get a weaker token. The token is a row of the bucket, so it is valid once the call has committed.

use std::rc::Rc;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::limits::KEY_BYTES_MAX;
use mlua::{Lua, MultiValue, Table, Value};
use xxhash_rust::xxh3::xxh3_64;

use crate::access::token;
use crate::access::token::TokenRequest;
use crate::policy::permission::{Execute, Permission, parse_permissions};
use crate::policy::role::Role;
use crate::script::arguments::{
    self, Options, lua_string, string_or_none, value_or_message, wrong_type,
};
use crate::script::host::Host;
use crate::script::luau::binding::{function, proxy};
use crate::script::luau::stack::raise;
use crate::script::outline::is_open_prefix;
use crate::script::random::Purpose;
use crate::script::session::Session;
use crate::script::value;
use crate::values::limits::{TOKEN_PERMISSIONS_MAX, TOKEN_TTL_DEFAULT};

/// Steps for a new token, which takes some hashes and rows.
const MINT_STEPS: usize = 16;

/// Adds `kvdb.scope` and `kvdb.access_token`.
pub(super) fn register(lua: &Lua, host: &Rc<Host>, kvdb: &Table) -> mlua::Result<()> {
    kvdb.raw_set("scope", scope(lua, host)?)?;
    kvdb.raw_set("access_token", function(lua, host, access_token)?)
}

/// Makes `kvdb.scope`. Reading and writing its fields reads and narrows the permissions of the script.
fn scope(lua: &Lua, host: &Rc<Host>) -> mlua::Result<Table> {
    let read = function(lua, host, |host, lua, (_, name): (Value, Value)| {
        let session = host.session()?;
        match string_or_none(&name).as_deref() {
            Some("prefix") => lua_string(lua, session.scope.prefix()),
            Some("permissions") => {
                lua.create_sequence_from(session.scope.effective().words()).map(Value::Table)
            }
            _ => Ok(Value::Nil),
        }
    })?;
    let write = function(lua, host, |host, lua, (_, name, value): (Value, Value, Value)| {
        match (string_or_none(&name).as_deref(), &value) {
            (Some("prefix"), Value::String(prefix)) => {
                let prefix = value::bytes(prefix);
                match is_open_prefix(host, lua, "scope", &prefix)? {
                    true => host.session()?.scope.set_whole_key(prefix),
                    false => host.session()?.scope.set_prefix(prefix),
                }
                Ok(())
            }
            (Some("permissions"), Value::Table(words)) => {
                let (permissions, execute) = permissions(lua, words)?;
                host.session()?.scope.set_permissions(permissions, execute);
                Ok(())
            }
            _ => {
                Err(raise(lua, "`kvdb.scope` has a `prefix` (a string) and `permissions` (a list)"))
            }
        }
    })?;
    proxy(lua, read, write)
}

fn permissions(lua: &Lua, words: &Table) -> mlua::Result<(Vec<Permission>, Execute)> {
    let words = value::unwrapped(words)?;
    if words.raw_len() > TOKEN_PERMISSIONS_MAX {
        let message = format!("a list of permissions has at most {TOKEN_PERMISSIONS_MAX} words");
        return Err(raise(lua, &message));
    }
    let mut list = Vec::new();
    for index in 1..=words.raw_len() {
        match string_or_none(&words.raw_get(index)?) {
            // `kvdb.scope.permissions` lists the caller's roles too. They allow nothing in a script.
            Some(word) if Role::OF_BUCKET.iter().any(|role| role.as_str() == word) => {}
            Some(word) => list.push(word),
            None => return Err(raise(lua, "a permission is a string")),
        }
    }
    parse_permissions(list.iter().map(String::as_str)).map_err(|e| raise(lua, &e.to_string()))
}

/// The argument of `kvdb.access_token`. An option that is not set gets its value from the scope.
#[derive(Default)]
struct TokenOptions {
    prefix: Option<Bytes>,
    permissions: Option<Table>,
    ttl: Option<i64>,
}

fn access_token(host: &Host, lua: &Lua, options: Value) -> mlua::Result<MultiValue> {
    if !options.is_table() {
        return Err(wrong_type(lua, "access_token", 1, "table", &options));
    }
    let mut asked = TokenOptions::default();
    let names = &["prefix", "permissions", "ttl"];
    Options { lua, function: "access_token", names }.for_each(1, &options, |name, value| {
        match (name, value) {
            ("prefix", Value::String(prefix)) => asked.prefix = Some(value::bytes(prefix)),
            ("prefix", _) => return Err("a string"),
            ("permissions", Value::Table(words)) => asked.permissions = Some(words.clone()),
            ("permissions", _) => return Err("a list of permissions"),
            (_, value) => {
                asked.ttl = Some(arguments::whole(value).ok_or("a whole number of seconds")?);
            }
        }
        Ok(())
    })?;
    if let Some(prefix) = &mut asked.prefix
        && is_open_prefix(host, lua, "access_token", prefix)?
    {
        *prefix = [prefix, &b":"[..]].concat().into();
    }
    let words = asked.permissions.as_ref().map(|words| permissions(lua, words)).transpose()?;
    host.budget.charge(MINT_STEPS)?;
    let minted = mint(host, lua, &mut *host.session()?, &asked, words);
    match host.write_or_message(lua, "access_token", minted, |_| false)? {
        Ok(token) => value_or_message(lua, Ok(lua_string(lua, token)?)),
        Err(error) => value_or_message(lua, Err(error)),
    }
}

fn mint(
    host: &Host,
    lua: &Lua,
    session: &mut Session,
    asked: &TokenOptions,
    words: Option<(Vec<Permission>, Execute)>,
) -> Result<String> {
    session.txn.check_writable()?;
    let scope = session.scope.effective();
    let prefix = asked.prefix.clone().unwrap_or_else(|| scope.prefix.clone());
    if prefix.len() > KEY_BYTES_MAX {
        return Err(Error::invalid(format!("a prefix is at most {KEY_BYTES_MAX} bytes")));
    }
    let words = words.unwrap_or_else(|| (scope.permissions.to_vec(), scope.execute.clone()));
    let (permissions, execute) = words;
    for permission in &permissions {
        scope.check(*permission, &prefix)?;
    }
    let request = TokenRequest {
        execute: session.scope.execute_within(execute)?,
        prefix,
        permissions,
        // 0 is refused by `mint`: everybody would forget a token that never expires.
        ttl: asked.ttl.map_or(TOKEN_TTL_DEFAULT, |ttl| u64::try_from(ttl).unwrap_or_default()),
    };
    // A fetch may have sent the token, so no later run may give it other rights or another lifetime.
    let TokenRequest { prefix, permissions, execute, ttl } = &request;
    let rights = xxh3_64(&encoding::encode(&(prefix, permissions, execute, ttl))?);
    let revision = session.earlier.fetches.revision().unwrap_or(session.txn.revision());
    let render = |bits| token::id(session.txn.bucket(), revision, session.seed, bits as u64);
    let id = host.random.draw(lua, Purpose::Token, rights, render);
    token::mint_as(&mut session.txn, &request, &id)
}
