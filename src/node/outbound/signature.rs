//! Signatures of the Standard Webhooks specification.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The value of `webhook-signature`: one signature for each key.
pub(super) fn sign(keys: &[Vec<u8>], id: &str, seconds: &str, body: &[u8]) -> String {
    // HMAC takes a key of any length.
    let sign = |key: &Vec<u8>| {
        let mac = Hmac::<Sha256>::new_from_slice(key)
            .ok()?
            .chain_update(format!("{id}.{seconds}."))
            .chain_update(body);
        Some(format!("v1,{}", BASE64_STANDARD.encode(mac.finalize().into_bytes())))
    };
    keys.iter().filter_map(sign).collect::<Vec<_>>().join(" ")
}
