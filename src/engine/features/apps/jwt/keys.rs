//! Reads the keys of tokens: secrets, PEM, and JSON Web Keys.

use jsonwebtoken::jwk::{Jwk, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey};
use p256::pkcs8::SubjectPublicKeyInfoRef;
use serde::Deserialize;
use serde_json::Value;

/// Maximum keys that are tried for one token.
const CANDIDATES_MAX: usize = 16;

/// A key as a script passes it.
pub(crate) enum Key {
    /// A secret for HS256, or else PEM.
    Text(Vec<u8>),
    /// A JSON Web Key, or a set of them.
    Json(Value),
}

impl Key {
    /// The keys that may have signed a token. An error is a mistake of the script.
    pub(super) fn verifying(
        &self,
        algorithm: Algorithm,
        id: Option<&str>,
    ) -> Result<Vec<DecodingKey>, String> {
        match self {
            Key::Text(text) if algorithm == Algorithm::HS256 => {
                let key = DecodingKey::from_secret(secret(text)?);
                Ok(vec![key.map_err(|error| error.to_string())?])
            }
            Key::Text(text) => public_key(algorithm, text).map(|key| vec![key]).ok_or_else(|| {
                format!("`key` for {algorithm:?} is a key set, or a public key of that type in PEM; of a certificate, `openssl x509 -pubkey -noout` prints that")
            }),
            Key::Json(json) => {
                let keys = match json.get("keys") {
                    Some(Value::Array(keys)) => &keys[..],
                    _ if json.get("kty").is_some() => std::slice::from_ref(json),
                    _ => {
                        return Err(
                            "a table as `key` is a key set with `keys`, or one key with `kty`"
                                .to_owned(),
                        );
                    }
                };
                let usable = keys.iter().filter_map(|key| of_jwk(key, algorithm, id));
                Ok(usable.take(CANDIDATES_MAX).collect())
            }
        }
    }

    /// The key to sign with. Its content is checked when it is used.
    pub(super) fn signing(&self, algorithm: Algorithm) -> Result<EncodingKey, String> {
        let Key::Text(text) = self else { return Err(unusable(algorithm)) };
        let der = || contents(text, "PRIVATE KEY").ok_or_else(|| unusable(algorithm));
        Ok(match algorithm {
            Algorithm::HS256 => {
                EncodingKey::from_secret(secret(text)?).map_err(|error| error.to_string())?
            }
            Algorithm::RS256 => EncodingKey::from_rsa_der(&der()?),
            Algorithm::ES256 => EncodingKey::from_ec_der(&der()?),
            _ => EncodingKey::from_ed_der(&der()?),
        })
    }
}

/// The error for a key that cannot sign.
pub(super) fn unusable(algorithm: Algorithm) -> String {
    let wanted = match algorithm {
        Algorithm::HS256 => return "`key` for HS256 is a string".to_owned(),
        Algorithm::RS256 => "an RSA key of 2048, 3072 or 4096 bits",
        Algorithm::ES256 => "a P-256 key",
        _ => "an Ed25519 key",
    };
    format!("`key` for {algorithm:?} is the private half of {wanted}, in PEM without a password")
}

/// Anybody could sign with a public key that is used as a secret.
fn secret(text: &[u8]) -> Result<&[u8], String> {
    match text.is_empty() || memchr::memmem::find(text, b"-----BEGIN ").is_some() {
        true => Err("`key` for HS256 is a shared secret: it cannot be empty or PEM".to_owned()),
        false => Ok(text),
    }
}

/// `openssl ecparam` writes another block before the key.
fn contents(text: &[u8], label: &str) -> Option<Vec<u8>> {
    // A key that is copied from a JSON file has its line breaks escaped.
    let blocks = pem::parse_many(String::from_utf8_lossy(text).replace("\\n", "\n")).ok()?;
    blocks.into_iter().find(|block| block.tag().ends_with(label)).map(pem::Pem::into_contents)
}

fn public_key(algorithm: Algorithm, text: &[u8]) -> Option<DecodingKey> {
    let der = contents(text, "PUBLIC KEY")?;
    let Ok(info) = SubjectPublicKeyInfoRef::try_from(&der[..]) else {
        return (algorithm == Algorithm::RS256).then(|| DecodingKey::from_rsa_der(&der));
    };
    let key = info.subject_public_key.as_bytes()?;
    match (algorithm, &*info.algorithm.oid.to_string()) {
        (Algorithm::RS256, "1.2.840.113549.1.1.1") => Some(DecodingKey::from_rsa_der(key)),
        (Algorithm::ES256, "1.2.840.10045.2.1") => Some(DecodingKey::from_ec_der(key)),
        (Algorithm::EdDSA, "1.3.101.112") => Some(DecodingKey::from_ed_der(key)),
        _ => None,
    }
}

/// Skips a key of another type, purpose or ID: a provider's set may hold keys that we cannot read.
fn of_jwk(json: &Value, algorithm: Algorithm, id: Option<&str>) -> Option<DecodingKey> {
    let json = &normalized(json)?;
    let jwk = Jwk::deserialize(json).ok()?;
    let common = &jwk.common;
    let is_for_signatures =
        common.public_key_use.as_ref().is_none_or(|key_use| *key_use == PublicKeyUse::Signature)
            && common
                .key_operations
                .as_ref()
                .is_none_or(|operations| operations.contains(&KeyOperations::Verify));
    let is_named = id.zip(common.key_id.as_deref()).is_none_or(|(id, key_id)| id == key_id);
    let has_algorithm =
        json.get("alg").is_none_or(|declared| *declared == format!("{algorithm:?}"));
    let key = DecodingKey::from_jwk(&jwk).ok().filter(|key| key.family() == algorithm.family());
    key.filter(|_| is_for_signatures && is_named && has_algorithm)
}

/// Some libraries write an absent member as `null` or `[]`, or pad their base64.
fn normalized(key: &Value) -> Option<Value> {
    let member = |(name, value): (&String, &Value)| match (name.as_str(), value) {
        (_, Value::Null) => None,
        (_, Value::Array(items)) if items.is_empty() => None,
        ("n" | "e" | "x" | "y" | "k", Value::String(text)) => {
            Some((name.clone(), text.trim_end_matches('=').into()))
        }
        _ => Some((name.clone(), value.clone())),
    };
    Some(Value::Object(key.as_object()?.iter().filter_map(member).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_usable_despite_empty_members_and_padding() {
        let key = |operations: &[&str]| serde_json::json!({"kty": "RSA", "kid": "a=", "alg": null, "key_ops": operations, "n": "AQABAQ==", "e": "AQAB"});
        assert!(of_jwk(&key(&[]), Algorithm::RS256, Some("a=")).is_some());
        assert!(of_jwk(&key(&["encrypt"]), Algorithm::RS256, Some("a=")).is_none());
    }
}
