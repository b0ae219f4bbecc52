//! Signatures of the Standard Webhooks specification.

use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_STANDARD_NO_PAD};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The value of `webhook-signature`: one signature for each key.
pub(super) fn sign(
    keys: &[String],
    id: &str,
    seconds: &str,
    body: &[u8],
) -> Result<String, String> {
    let sign = |key: &String| {
        let key = BASE64_STANDARD_NO_PAD
            .decode(key.strip_prefix("whsec_").unwrap_or(key).trim_end_matches('='))
            .ok()?;
        let key = Some(key).filter(|key| !key.is_empty())?;
        let mac = Hmac::<Sha256>::new_from_slice(&key)
            .ok()?
            .chain_update(format!("{id}.{seconds}."))
            .chain_update(body);
        Some(format!("v1,{}", BASE64_STANDARD.encode(mac.finalize().into_bytes())))
    };
    let signatures: Option<Vec<_>> = keys.iter().map(sign).collect();
    signatures.map(|all| all.join(" ")).ok_or_else(|| {
        "a key under `sign` is not base64: make one with `openssl rand -base64 32`".to_owned()
    })
}
