//! Tokens, HMACs and URLs for object stores. The outside tests compare all algorithms with other libraries.

use serde_json::json;

use crate::outbound::s3::S3;
use crate::script::tests::world;

const PRELUDE: &str = r#"
    local now = kvdb.now() // 1000
    local function forge(header, claims, key)
      local text = `{kvdb.base64.encode_url(kvdb.json.encode(header))}.{kvdb.base64.encode_url(kvdb.json.encode(claims))}`
      return `{text}.{kvdb.base64.encode_url((kvdb.hex.decode(kvdb.hmac(key or "k", text))))}`
    end
    local function check(token, key)
      local claims, why = kvdb.jwt.verify(token, {algorithm = "HS256", key = key or "k", issuer = {"i", "j"}, audience = "a"})
      kvdb.print(if claims then "ok" else why)
    end
    local function with(name, value)
      local claims = {iss = "i", aud = "a", exp = now + 1}
      claims[name] = value
      return forge({alg = "HS256"}, claims)
    end
    local good = {iss = "j", aud = {"b", "a"}, exp = now + 0.5}
    local set = {keys = {{kty = "new"}, {kty = "oct", kid = "1", k = "eA"}, {kty = "oct", kid = "2", k = "aw"}}}
"#;

#[test]
fn a_token_is_accepted_only_if_everything_matches() {
    for (arguments, expected) in [
        ("forge({alg = 'HS256'}, good)", "ok"),
        ("kvdb.jwt.sign({iss = 'i', aud = 'a'}, {algorithm = 'HS256', key = 'k', ttl = 5})", "ok"),
        ("forge({alg = 'HS256'}, good, 'other')", "signature is wrong"),
        ("forge({alg = 'none'}, good)", "malformed"),
        ("forge({alg = 'HS512'}, good)", "not signed with HS256"),
        ("forge({alg = 'HS256', crit = {'x'}}, good)", "malformed"),
        ("forge({alg = 'HS256', kid = '2'}, good), set", "ok"),
        ("forge({alg = 'HS256'}, good), set", "ok"),
        ("forge({alg = 'HS256', kid = '1'}, good), set", "signature is wrong"),
        ("forge({alg = 'HS256', kid = '3'}, good), set", "no key of the set"),
        ("with('exp', now - 59)", "ok"),
        ("with('exp', now - 60)", "has expired"),
        ("with('exp', nil)", "no valid `exp`"),
        ("with('exp', 'never')", "no valid `exp`"),
        ("with('nbf', now + 61)", "not valid yet"),
        ("with('iss', 'ij')", "another issuer"),
        ("with('iss', nil)", "no valid `iss`"),
        ("with('aud', kvdb.json.empty_array)", "another audience"),
        ("with('aud', nil)", "no valid `aud`"),
        ("nil", "malformed"),
        ("{}", "malformed"),
    ] {
        let printed = world().prints(&format!("{PRELUDE} check({arguments})"));
        assert!(
            printed.contains(expected) && (expected == "ok") == (printed == "ok"),
            "{arguments}: {printed}"
        );
    }
}

#[test]
fn unsafe_options_and_unusable_keys_are_errors() {
    let pem = |label: &str| {
        format!("'-----BEGIN {label} KEY-----\\nMAMCAQA=\\n-----END {label} KEY-----'")
    };
    let mut cases = vec![
        ("verify('t', {key = 'k', issuer = 'i', audience = 'a'})".to_owned(), "pass `algorithm`"),
        (
            "verify('t', {algorithm = 'HS256', key = 'k', issuer = 'i'})".to_owned(),
            "pass `audience`",
        ),
        (
            "verify('t', {algorithm = 'HS256', key = 'k', issuer = {}, audience = 'a'})".to_owned(),
            "or false",
        ),
        (
            format!(
                "verify('t', {{algorithm = 'HS256', key = {}, issuer = 'i', audience = 'a'}})",
                pem("PUBLIC")
            ),
            "PEM",
        ),
        ("sign({a = 1}, {algorithm = 'HS256', key = 'k'})".to_owned(), "must expire"),
    ];
    for algorithm in ["RS256", "ES256", "EdDSA"] {
        cases.push((
            format!("sign({{}}, {{algorithm = '{algorithm}', key = {}, ttl = 1}})", pem("PRIVATE")),
            "private half",
        ));
    }
    for (call, why) in cases {
        let message = world().fails(&format!("kvdb.jwt.{call}"));
        assert!(message.contains(why), "{call}: {message}");
    }
}

/// The second test case of RFC 2202 and of RFC 4231.
#[test]
fn hmac_takes_the_name_of_a_hash() {
    for (hash, start) in [
        ("'SHA-1'", "effcdf6ae5eb2fa2"),
        ("'sha512'", "164b7a7bfcf819e2"),
        ("nil", "5bdcc146bf60754e"),
    ] {
        let mac = world().prints(&format!(
            "kvdb.print(kvdb.hmac('Jefe', 'what do ya want for nothing?', {hash}))"
        ));
        assert!(mac.starts_with(start), "{hash}: {mac}");
    }
    assert!(world().fails("kvdb.hmac('k', 't', 'md5')").contains("sha256"));
    world().prints("assert(kvdb.hmac('k', ('t'):gsub('x', '')) == kvdb.hmac('k', 't'))");
}

/// The example of AWS's documentation of Signature Version 4.
#[test]
fn a_signed_url_is_that_of_the_specification() {
    let keys = json!({
        "region": "us-east-1", "access_key": "AKIAIOSFODNN7EXAMPLE", "secret_key": "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY",
    });
    let (s3, url): (S3, _) =
        (serde_json::from_value(keys).unwrap(), "https://examplebucket.s3.amazonaws.com/test.txt");
    let signed = s3.sign("GET", url.parse().unwrap(), &[], (1_369_353_600_000, 86_400)).unwrap();
    assert!(
        signed
            .as_str()
            .ends_with("=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404"),
        "{signed}"
    );
}
