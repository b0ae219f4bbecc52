//! `kvdb.jwt.sign`, `kvdb.jwt.verify` and `kvdb.ed25519.verify`.

use std::rc::Rc;

use mlua::{Lua, MultiValue, Table, Value};
use ring::signature::{ED25519, UnparsedPublicKey};

use crate::features::apps::jwt;
use crate::features::apps::jwt::{Claims, Expected, Key};
use crate::script::arguments::{self, Options, string_or_none, value_or_message, wrong_type};
use crate::script::functions::{encoding, json};
use crate::script::host::Host;
use crate::script::luau::binding::function;
use crate::script::luau::stack::raise;

/// Steps for one signature: about a millisecond.
const SIGNATURE_STEPS: usize = 20_000;
/// Maximum size of claims, of a key, and of a key set as JSON, in bytes.
const INPUT_BYTES_MAX: usize = 64 << 10;
/// Maximum issuers, and maximum audiences.
const NAMES_MAX: usize = 100;
/// Seconds by which an issuer's clock may differ, unless the script says otherwise.
const LEEWAY_DEFAULT: u32 = 60;
const ALGORITHMS: &str = "\"HS256\", \"RS256\", \"ES256\" or \"EdDSA\"";

/// Adds the functions to `kvdb`.
pub(crate) fn register(
    lua: &Lua,
    host: &Rc<Host>,
    kvdb: &Table,
    array_mt: &Table,
) -> mlua::Result<()> {
    let (mark, other_mark) = (array_mt.clone(), array_mt.clone());
    let jwt = lua.create_table_from([
        ("sign", function(lua, host, move |host, lua, args| sign(host, lua, &mark, args))?),
        (
            "verify",
            function(lua, host, move |host, lua, args| verify(host, lua, &other_mark, args))?,
        ),
    ])?;
    let ed25519 = lua.create_table_from([("verify", function(lua, host, verify_ed25519)?)])?;
    for (name, library) in [("jwt", jwt), ("ed25519", ed25519)] {
        library.set_readonly(true);
        kvdb.raw_set(name, library)?;
    }
    Ok(())
}

fn sign(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    (claims, options): (Value, Value),
) -> mlua::Result<String> {
    let fail = |why: &str| raise(lua, &format!("`kvdb.jwt.sign`: {why}"));
    let (mut algorithm, mut key, mut kid, mut ttl) = (None, Value::Nil, None, None);
    let names = &["algorithm", "key", "kid", "ttl"];
    Options { lua, function: "jwt.sign", names }.for_each(2, &options, |name, value| {
        match name {
            "algorithm" => algorithm = Some(read_algorithm(value)?),
            "key" => key = value.clone(),
            "kid" => kid = Some(string_or_none(value).ok_or("a string")?),
            _ => ttl = Some(seconds(value).ok().filter(|ttl| *ttl > 0).ok_or("1 second or more")?),
        }
        Ok(())
    })?;
    let algorithm = algorithm.ok_or_else(|| fail(&format!("pass `algorithm`: {ALGORITHMS}")))?;
    let key = read_key(host, lua, array_mt, &key)?.map_err(|why| fail(&why))?;
    let mut claims: Claims =
        match to_json(host, lua, array_mt, &claims)?.map_err(|why| fail(&why))? {
            serde_json::Value::Object(claims) => claims,
            _ => return Err(wrong_type(lua, "jwt.sign", 1, "table of claims", &claims)),
        };
    match (ttl, claims.contains_key("exp")) {
        (Some(ttl), false) => {
            let now = host.seconds()?;
            claims.entry("iat").or_insert(now.into());
            claims.insert("exp".to_owned(), (now + u64::from(ttl)).into());
        }
        (None, true) => {}
        _ => {
            return Err(fail(
                "a token must expire: pass either the option `ttl` or the claim `exp`, not both",
            ));
        }
    }
    host.budget.charge(SIGNATURE_STEPS)?;
    jwt::sign(&claims, algorithm, &key, kid).map_err(|why| fail(&why))
}

fn verify(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    (token, options): (Value, Value),
) -> mlua::Result<MultiValue> {
    let fail = |why: &str| raise(lua, &format!("`kvdb.jwt.verify`: {why}"));
    let (mut algorithm, mut key, mut issuers, mut audiences) = (None, Value::Nil, None, None);
    let mut leeway = LEEWAY_DEFAULT;
    let names = &["algorithm", "key", "issuer", "audience", "leeway"];
    Options { lua, function: "jwt.verify", names }.for_each(2, &options, |name, value| {
        match name {
            "algorithm" => algorithm = Some(read_algorithm(value)?),
            "key" => key = value.clone(),
            "issuer" => issuers = Some(read_names(value)?),
            "audience" => audiences = Some(read_names(value)?),
            _ => leeway = seconds(value)?,
        }
        Ok(())
    })?;
    let expected = Expected {
        algorithm: algorithm.ok_or_else(|| fail(&format!("pass `algorithm`: {ALGORITHMS}")))?,
        key: read_key(host, lua, array_mt, &key)?.map_err(|why| fail(&why))?,
        issuers: issuers.ok_or_else(|| fail("pass `issuer`, or `issuer = false` to accept any"))?,
        audiences: audiences
            .ok_or_else(|| fail("pass `audience`, or `audience = false` to accept any"))?,
        now: host.expiry_time()? as f64 / 1000.0,
        leeway: leeway.into(),
        changes_at: f64::INFINITY.into(),
    };
    host.budget.charge(SIGNATURE_STEPS)?;
    // A token comes from a client, so a missing one, or one of another type, is no mistake of the script.
    let token = token.as_string().map(|token| token.as_bytes());
    let claims = match jwt::verify(token.as_deref().unwrap_or_default(), &expected) {
        Err(why) => return Err(fail(&why)),
        Ok(Err(why)) => Err(why),
        Ok(Ok(claims)) => {
            let text = serde_json::Value::Object(claims).to_string();
            json::from_text(host, lua, array_mt, text.as_bytes())?
        }
    };
    host.note_change((expected.changes_at.get() * 1000.0) as u64)?;
    value_or_message(lua, claims)
}

fn verify_ed25519(
    host: &Host,
    lua: &Lua,
    (key, message, signature): (Value, Value, Value),
) -> mlua::Result<bool> {
    let Some(key) = key.as_string().map(|key| key.as_bytes()).filter(|key| key.len() == 32) else {
        return Err(raise(
            lua,
            "an Ed25519 public key is 32 bytes: decode it, as with `kvdb.hex.decode`",
        ));
    };
    let Some(text) = message.as_string().map(|text| text.as_bytes()) else {
        return Err(wrong_type(lua, "ed25519.verify", 2, "string", &message));
    };
    host.budget.charge(SIGNATURE_STEPS)?;
    host.budget.charge_bytes(text.len())?;
    let public = UnparsedPublicKey::new(&ED25519, &*key);
    let is_valid = signature
        .as_string()
        .is_some_and(|signature| public.verify(&text, &signature.as_bytes()).is_ok());
    host.session()?.note_signature(&key, &text, |_| is_valid);
    Ok(is_valid)
}

fn read_algorithm(value: &Value) -> Result<jsonwebtoken::Algorithm, &'static str> {
    string_or_none(value).and_then(|name| jwt::algorithm(&name)).ok_or(ALGORITHMS)
}

fn seconds(value: &Value) -> Result<u32, &'static str> {
    arguments::whole(value)
        .and_then(|number| number.try_into().ok())
        .ok_or("a whole number of seconds")
}

/// Only `false` gives the empty list, which accepts any name.
fn read_names(value: &Value) -> Result<Vec<String>, &'static str> {
    let names = match value {
        Value::Boolean(false) => return Ok(Vec::new()),
        Value::Table(list) if (1..=NAMES_MAX).contains(&list.raw_len()) => {
            list.sequence_values().map(|name| string_or_none(&name.ok()?)).collect()
        }
        name => string_or_none(name).map(|name| vec![name]),
    };
    names.filter(|names| !names.is_empty()).ok_or("a string, a list of strings, or false")
}

fn read_key(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    key: &Value,
) -> mlua::Result<Result<Key, String>> {
    Ok(match key {
        Value::String(text) if text.as_bytes().len() <= INPUT_BYTES_MAX => {
            encoding::reject_references(host, lua, "jwt", &text.as_bytes())?;
            Ok(Key::Text(text.as_bytes().to_vec()))
        }
        Value::Table(_) => to_json(host, lua, array_mt, key)?.map(Key::Json),
        _ => Err("pass `key`: a secret, a key in PEM, or a decoded key set".to_owned()),
    })
}

fn to_json(
    host: &Host,
    lua: &Lua,
    array_mt: &Table,
    value: &Value,
) -> mlua::Result<Result<serde_json::Value, String>> {
    Ok(json::to_text(host, lua, array_mt, value)?.and_then(|text| {
        match text.len() <= INPUT_BYTES_MAX {
            true => serde_json::from_slice(&text).map_err(|error| error.to_string()),
            false => {
                Err(format!("claims and key sets are limited to {} KiB", INPUT_BYTES_MAX >> 10))
            }
        }
    }))
}
