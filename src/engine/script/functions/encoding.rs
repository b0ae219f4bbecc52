//! Encoders, hashes, `kvdb.equal` and `kvdb.uuid`.

use std::rc::Rc;

use base64::Engine;
use base64::alphabet::{self, Alphabet};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use mlua::{Function, Lua, LuaString, MultiValue, Table, Value};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};
use ring::hmac;
use sha2::{Digest, Sha256};
use smol_str::SmolStr;
use subtle::ConstantTimeEq;

use crate::script::arguments::{lua_string, string_or_none, value_or_message, wrong_type};
use crate::script::call::HttpRequest;
use crate::script::host::Host;
use crate::script::luau::binding::{function, pure_function};
use crate::script::luau::stack::raise;
use crate::script::numbers;
use crate::script::outline::reject_ignored;
use crate::script::random::{self, Purpose};

/// Bytes that are hashed at a time. Between two pieces, the budget is checked.
const HASH_BYTES: usize = 64 << 10;

/// Accepts base64 with and without padding.
const LENIENT: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);

/// All but the unreserved characters of RFC 3986.
pub(crate) const RESERVED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Adds the functions to `kvdb`.
pub(super) fn register(lua: &Lua, host: &Rc<Host>, kvdb: &Table) -> mlua::Result<()> {
    let library = |name: &str, functions: &[(&str, Function)]| {
        let table = lua.create_table_from(functions.iter().cloned())?;
        table.set_readonly(true);
        kvdb.raw_set(name, table)
    };
    let escaper = |name, escape| {
        pure_function(lua, host, move |host, lua, text| escaped(host, lua, name, &text, escape))
    };
    let (encode, decode) = (pure_function(lua, host, encode)?, pure_function(lua, host, decode)?);
    library(
        "base64",
        &[
            ("encode", encode),
            ("decode", decode),
            ("encode_url", pure_function(lua, host, encode_url)?),
        ],
    )?;
    let encode = escaper("url.encode", |piece, out| {
        percent_encode(piece, RESERVED).for_each(|part| out.extend(part.bytes()))
    })?;
    library("url", &[("encode", encode), ("decode", pure_function(lua, host, decode_url)?)])?;
    let encode = escaper("hex.encode", |piece, out| out.extend(hex::encode(piece).bytes()))?;
    library("hex", &[("encode", encode), ("decode", pure_function(lua, host, decode_hex)?)])?;
    library("html", &[("escape", escaper("html.escape", escape_html)?)])?;
    kvdb.raw_set("equal", pure_function(lua, host, equal)?)?;
    kvdb.raw_set("sha256", pure_function(lua, host, sha256)?)?;
    kvdb.raw_set("hmac", function(lua, host, hmac)?)?;
    let uuid =
        |host: &Host, lua: &Lua, ()| Ok(host.random.draw(lua, Purpose::Uuid, 0, random::uuid));
    kvdb.raw_set("uuid", function(lua, host, uuid)?)
}

/// Reads a string argument without copying it, as it can be large.
fn text(
    host: &Host,
    lua: &Lua,
    function: &str,
    position: usize,
    value: &Value,
) -> mlua::Result<LuaString> {
    let wrong = || wrong_type(lua, function, position, "string", value);
    let text = numbers::text(lua, value)?.ok_or_else(wrong)?;
    reject_references(host, lua, function, &text.as_bytes())?;
    Ok(text)
}

/// Fails for a text from `kvdb.secret_reference`: the result would silently be that of the placeholder.
pub(crate) fn reject_references(
    host: &Host,
    lua: &Lua,
    function: &str,
    text: &[u8],
) -> mlua::Result<()> {
    if host.session()?.secrets.placeholders.occur_in(text) {
        let remedy = "use `kvdb.secret` instead of `kvdb.secret_reference`";
        return Err(raise(lua, &format!("`kvdb.{function}` needs a secret's value: {remedy}")));
    }
    Ok(())
}

fn encode(host: &Host, lua: &Lua, bytes: Value) -> mlua::Result<Value> {
    let bytes = text(host, lua, "base64.encode", 1, &bytes)?;
    host.budget.charge_bytes(bytes.as_bytes().len())?;
    lua_string(lua, BASE64_STANDARD.encode(bytes.as_bytes()))
}

fn encode_url(host: &Host, lua: &Lua, bytes: Value) -> mlua::Result<Value> {
    let bytes = text(host, lua, "base64.encode_url", 1, &bytes)?;
    host.budget.charge_bytes(bytes.as_bytes().len())?;
    lua_string(lua, BASE64_URL_SAFE_NO_PAD.encode(bytes.as_bytes()))
}

/// Encodes a string byte by byte. The result is several times as large, and outside of the VM until it is complete.
fn escaped(
    host: &Host,
    lua: &Lua,
    function: &str,
    value: &Value,
    escape: fn(&[u8], &mut Vec<u8>),
) -> mlua::Result<Value> {
    let mut out = Vec::new();
    for piece in text(host, lua, function, 1, value)?.as_bytes().chunks(HASH_BYTES) {
        host.budget.charge_bytes(piece.len())?;
        escape(piece, &mut out);
        if out.len() > host.budget.limits().memory_bytes {
            return Err(host.budget.out_of_memory());
        }
    }
    lua_string(lua, out)
}

fn escape_html(piece: &[u8], out: &mut Vec<u8>) {
    for byte in piece {
        out.extend_from_slice(match byte {
            b'&' => b"&amp;",
            b'<' => b"&lt;",
            b'>' => b"&gt;",
            b'"' => b"&quot;",
            b'\'' => b"&#39;",
            other => std::slice::from_ref(other),
        });
    }
}

fn decode_url(host: &Host, lua: &Lua, encoded: Value) -> mlua::Result<Value> {
    let encoded = text(host, lua, "url.decode", 1, &encoded)?;
    host.budget.charge_bytes(encoded.as_bytes().len())?;
    lua_string(lua, percent_decode(&encoded.as_bytes()).collect::<Vec<u8>>())
}

fn decode_hex(host: &Host, lua: &Lua, encoded: Value) -> mlua::Result<MultiValue> {
    let encoded = text(host, lua, "hex.decode", 1, &encoded)?;
    host.budget.charge_bytes(encoded.as_bytes().len())?;
    match hex::decode(encoded.as_bytes()) {
        Ok(bytes) => value_or_message(lua, Ok(lua_string(lua, bytes)?)),
        Err(error) => value_or_message(lua, Err(format!("not hex: {error}"))),
    }
}

/// Compares two strings in constant time. nil equals nothing, so a missing token never matches another.
fn equal(host: &Host, lua: &Lua, (a, b): (Value, Value)) -> mlua::Result<bool> {
    if a.is_nil() || b.is_nil() {
        return Ok(false);
    }
    let digest = |position, value| {
        let mut hash = Sha256::new();
        in_chunks(host, &text(host, lua, "equal", position, value)?.as_bytes(), |piece| {
            hash.update(piece)
        })?;
        mlua::Result::Ok(<[u8; 32]>::from(hash.finalize()))
    };
    Ok(digest(1, &a)?.ct_eq(&digest(2, &b)?).into())
}

/// Decodes base64 and base64url. A text must not mix their alphabets.
fn decode(host: &Host, lua: &Lua, encoded: Value) -> mlua::Result<MultiValue> {
    let encoded = text(host, lua, "base64.decode", 1, &encoded)?;
    let encoded = encoded.as_bytes();
    host.budget.charge_bytes(encoded.len())?;
    let url = encoded.iter().any(|byte| matches!(byte, b'-' | b'_'));
    let alphabet: &Alphabet = if url { &alphabet::URL_SAFE } else { &alphabet::STANDARD };
    match GeneralPurpose::new(alphabet, LENIENT).decode(&*encoded) {
        Ok(bytes) => value_or_message(lua, Ok(lua_string(lua, bytes)?)),
        Err(error) => value_or_message(lua, Err(format!("not base64: {error}"))),
    }
}

fn sha256(host: &Host, lua: &Lua, bytes: Value) -> mlua::Result<String> {
    let bytes = text(host, lua, "sha256", 1, &bytes)?;
    let mut hash = Sha256::new();
    in_chunks(host, &bytes.as_bytes(), |piece| hash.update(piece))?;
    Ok(hex::encode(hash.finalize()))
}

fn hmac(host: &Host, lua: &Lua, (key, bytes, hash): (Value, Value, Value)) -> mlua::Result<String> {
    let algorithm =
        match &*string_or_none(&hash).unwrap_or_default().to_ascii_lowercase().replace('-', "") {
            "sha1" => hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY,
            "sha512" => hmac::HMAC_SHA512,
            name @ ("md5" | "sha224" | "sha384") => {
                return Err(raise(
                    lua,
                    &format!("`kvdb.hmac` has no {name}: pass \"sha1\", \"sha256\" or \"sha512\""),
                ));
            }
            name if name == "sha256" || hash.is_nil() => hmac::HMAC_SHA256,
            _ => {
                reject_ignored(host, lua, "hmac", 3, || {
                    "the hash of `kvdb.hmac` is \"sha1\", \"sha256\" or \"sha512\"".to_owned()
                })?;
                hmac::HMAC_SHA256
            }
        };
    let key = text(host, lua, "hmac", 1, &key)?;
    let bytes = text(host, lua, "hmac", 2, &bytes)?;
    host.budget.charge_bytes(key.as_bytes().len())?;
    let mut mac = hmac::Context::with_key(&hmac::Key::new(algorithm, &key.as_bytes()));
    in_chunks(host, &bytes.as_bytes(), |piece| mac.update(piece))?;
    let mac = mac.sign();
    // The script's own comparison cannot be observed.
    let is_valid = |request: &HttpRequest| has_signature(&request.headers, mac.as_ref());
    host.session()?.note_signature(&key.as_bytes(), &bytes.as_bytes(), is_valid);
    Ok(hex::encode(mac))
}

/// Returns true if a header contains a MAC in hex or base64.
fn has_signature(headers: &[(SmolStr, SmolStr)], mac: &[u8]) -> bool {
    let base64 = BASE64_URL_SAFE_NO_PAD.encode(mac);
    let standard = base64.replace('-', "+").replace('_', "/");
    let forms = [hex::encode(mac), hex::encode_upper(mac), base64, standard];
    headers.iter().any(|(_, value)| forms.iter().any(|form| value.contains(form)))
}

/// Works on large data in pieces and pays for each piece first, so that limits hold between two of them.
fn in_chunks(host: &Host, bytes: &[u8], mut work: impl FnMut(&[u8])) -> mlua::Result<()> {
    host.budget.charge(1)?;
    for piece in bytes.chunks(HASH_BYTES) {
        host.budget.charge_bytes(piece.len())?;
        work(piece);
    }
    Ok(())
}
