//! `kvdb.password.hash`, `kvdb.password.verify`, `kvdb.secret` and `kvdb.secret_reference`.
//!
//! A hash would stall the bucket's other calls. So a function that lacks its result ends the run, and the call runs again
//! once the executor has computed it.

use std::rc::Rc;

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use bytes::Bytes;
use kvdb_rows::error::Error;
use mlua::{Lua, Table, Value};

use crate::script::arguments::{self, lua_string, string_or_none, wrong_type};
use crate::script::call::Handoff;
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::stack::raise;
use crate::script::random::Purpose;
use crate::script::suspension::Suspension;
use crate::script::suspension::password::{PasswordInput, check_hash};
use crate::secrets;
use crate::secrets::SecretName;

/// Maximum hashes of a call.
const HASHES_MAX: usize = 4;
/// Maximum size of a password, in bytes.
const PASSWORD_BYTES_MAX: usize = 64 << 10;

/// Adds the functions to `kvdb`.
pub(crate) fn register(lua: &Lua, host: &Rc<Host>, kvdb: &Table) -> mlua::Result<()> {
    let password = lua.create_table()?;
    password.raw_set("hash", function(lua, host, hash)?)?;
    password.raw_set("verify", function(lua, host, verify)?)?;
    password.set_readonly(true);
    kvdb.raw_set("password", password)?;
    kvdb.raw_set("secret_reference", function(lua, host, secret_reference)?)?;
    kvdb.raw_set("secret", function(lua, host, secret)?)
}

fn hash(host: &Host, lua: &Lua, password: Value) -> mlua::Result<Option<String>> {
    let password = read_password(host, lua, "password.hash", &password)?;
    let mut salt = [0; 16];
    // The script sees the salt in this encoding, as a part of the hash.
    host.random.draw(lua, Purpose::Salt, 0, |bits| {
        salt = bits.to_be_bytes();
        BASE64_STANDARD_NO_PAD.encode(salt)
    });
    result_of(host, lua, PasswordInput::Hash(password, salt))
}

fn verify(host: &Host, lua: &Lua, (password, hash): (Value, Value)) -> mlua::Result<bool> {
    let password = read_password(host, lua, "password.verify", &password)?;
    let hash = match &hash {
        Value::Nil => None,
        Value::String(text) => {
            host.budget.charge_bytes(text.as_bytes().len())?;
            Some(check_hash(&text.as_bytes()).map_err(|why| raise(lua, &why))?)
        }
        other => return Err(wrong_type(lua, "password.verify", 2, "string or nil", other)),
    };
    Ok(result_of(host, lua, PasswordInput::Verify(password, hash))?.is_some())
}

fn read_password(host: &Host, lua: &Lua, function: &str, password: &Value) -> mlua::Result<Bytes> {
    let password = arguments::string(lua, function, 1, password)?;
    host.budget.charge_bytes(password.len())?;
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(raise(lua, &format!("a password is limited to {PASSWORD_BYTES_MAX} bytes")));
    }
    Ok(password)
}

fn result_of(host: &Host, lua: &Lua, input: PasswordInput) -> mlua::Result<Option<String>> {
    let session = &mut *host.session()?;
    if !session.may_suspend() {
        return Err(raise(
            lua,
            "`kvdb.password` needs a single call that may write, such as a POST: no GET of an app, read-only script, \
             batch, job or dry run",
        ));
    }
    if let Some(hash) = input.find(&session.earlier.passwords) {
        return Ok(hash.map(str::to_owned));
    }
    // A hash whose salt was withdrawn is computed again, which is no fault of the script.
    let repeats = host.random.history().withdrawn.len().min(2 * HASHES_MAX);
    if session.earlier.passwords.len() >= HASHES_MAX + repeats {
        let max = format!("{HASHES_MAX} hashes");
        return Err(host.budget.fail(Error::ScriptLimit { limit: "`kvdb.password`", max }));
    }
    session.response.hand_off(Handoff::Suspend(Suspension::Password(input)));
    Err(host.budget.stop())
}

fn secret(host: &Host, lua: &Lua, name: Value) -> mlua::Result<Value> {
    let text =
        string_or_none(&name).ok_or_else(|| wrong_type(lua, "secret", 1, "string", &name))?;
    let name = host.or_raise(lua, "secret", SecretName::parse(&text))?;
    let session = &mut *host.session()?;
    if !session.scope.effective().owner {
        return Err(raise(lua, "`kvdb.secret` needs the owner's rights"));
    }
    let value = host.or_raise(lua, "secret", secrets::get(&mut session.txn, &name))?;
    let value = value.ok_or_else(|| {
        raise(lua, &format!("the secret {text} is not set: see `kvdb secret set`"))
    })?;
    host.budget.charge_bytes(value.len())?;
    session.secrets.values.add(&value);
    lua_string(lua, value)
}

fn secret_reference(host: &Host, lua: &Lua, name: Value) -> mlua::Result<String> {
    // Reading it checks the rights and the name, and masks its value in errors.
    secret(host, lua, name.clone())?;
    let marker = || host.random.draw(lua, Purpose::SecretMarker, 0, |bits| format!("{bits:032x}"));
    Ok(host.session()?.secrets.placeholders.add(&string_or_none(&name).unwrap_or_default(), marker))
}
