//! The cryptography behind `jsonwebtoken`.
//!
//! Its own providers panic on some malformed keys, which any script could pass, or need CMake. ring, which TLS uses anyway,
//! does neither. ES256 signs with p256, because a call that runs again must make the same token (RFC 6979).

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind, EncodingKey};
use p256::ecdsa::signature::{Error, Signer, Verifier};
use p256::pkcs8::DecodePrivateKey;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{
    self, Ed25519KeyPair, RsaKeyPair, RsaPublicKeyComponents, UnparsedPublicKey,
};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |algorithm, key| Ok(Box::new(Keyed(*algorithm, key.clone()))),
    verifier_factory: |algorithm, key| Ok(Box::new(Keyed(*algorithm, key.clone()))),
    key_utils: KeyUtils::new_unimplemented(),
};

/// Must precede any use of `jsonwebtoken`.
pub(super) fn install() {
    // An error means that it is installed already.
    let _ = PROVIDER.install_default();
}

struct Keyed<K>(Algorithm, K);

impl Signer<Vec<u8>> for Keyed<EncodingKey> {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        sign(self.0, self.1.as_bytes(), message).ok_or_else(Error::new)
    }
}

fn sign(algorithm: Algorithm, key: &[u8], message: &[u8]) -> Option<Vec<u8>> {
    Some(match algorithm {
        Algorithm::HS256 => {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message).as_ref().to_vec()
        }
        Algorithm::RS256 => {
            let key = RsaKeyPair::from_pkcs8(key).or_else(|_| RsaKeyPair::from_der(key)).ok()?;
            let mut signed = vec![0; key.public().modulus_len()];
            key.sign(&signature::RSA_PKCS1_SHA256, &SystemRandom::new(), message, &mut signed)
                .ok()?;
            signed
        }
        Algorithm::ES256 => {
            let sec1 = || p256::SecretKey::from_sec1_der(key).ok();
            let key = p256::SecretKey::from_pkcs8_der(key).ok().or_else(sec1)?;
            let signed: p256::ecdsa::Signature =
                p256::ecdsa::SigningKey::from(key).try_sign(message).ok()?;
            signed.to_bytes().to_vec()
        }
        Algorithm::EdDSA => {
            Ed25519KeyPair::from_pkcs8_maybe_unchecked(key).ok()?.sign(message).as_ref().to_vec()
        }
        _ => return None,
    })
}

impl Verifier<Vec<u8>> for Keyed<DecodingKey> {
    fn verify(&self, message: &[u8], signed: &Vec<u8>) -> Result<(), Error> {
        use DecodingKeyKind::{RsaModulusExponent, SecretOrDer};
        let rsa = &signature::RSA_PKCS1_2048_8192_SHA256;
        let verified = match (self.0, self.1.kind()) {
            (Algorithm::HS256, SecretOrDer(key)) => {
                hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key), message, signed)
            }
            (Algorithm::RS256, RsaModulusExponent { n, e }) => {
                // Some providers publish the modulus with a sign byte.
                let n = n.strip_prefix(&[0]).unwrap_or(n);
                RsaPublicKeyComponents { n, e: &e[..] }.verify(rsa, message, signed)
            }
            (Algorithm::RS256, SecretOrDer(key)) => {
                UnparsedPublicKey::new(rsa, key).verify(message, signed)
            }
            (Algorithm::ES256, SecretOrDer(key)) => {
                UnparsedPublicKey::new(&signature::ECDSA_P256_SHA256_FIXED, key)
                    .verify(message, signed)
            }
            (Algorithm::EdDSA, SecretOrDer(key)) => {
                UnparsedPublicKey::new(&signature::ED25519, key).verify(message, signed)
            }
            _ => return Err(Error::new()),
        };
        verified.map_err(|_| Error::new())
    }
}

impl JwtSigner for Keyed<EncodingKey> {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}

impl JwtVerifier for Keyed<DecodingKey> {
    fn algorithm(&self) -> Algorithm {
        self.0
    }
}
