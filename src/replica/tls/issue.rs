//! Makes a CA, and certificates of nodes and clients.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvdb_rows::error::{Error, Result};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use sha2::{Digest, Sha256};

use super::details::details;
use super::files::{certificates, check_host, read};
use super::{PEER_NAME, node_name};

/// A certificate is valid from so long ago, because the clocks of machines differ.
const EARLIER: Duration = Duration::from_secs(3600);

/// A certificate and its key, as PEM.
pub struct Issued {
    /// The certificate.
    pub cert: String,
    pub key: String,
}

/// A CA with its key.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The time at which it expires, in seconds since 1970.
    pub ends: u64,
}

impl Authority {
    /// Makes a CA that is valid for so many days.
    pub fn create(days: u32) -> Result<Issued> {
        let mut params = params(&[], days)?;
        let key = new_key()?;
        // Two CAs never have the same name: a certificate names its CA, and programs look it up by that.
        let print: String =
            hex::encode(Sha256::digest(key.public_key_raw())).chars().take(8).collect();
        params.distinguished_name.push(DnType::CommonName, format!("KVdb CA {print}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let cert = params.self_signed(&key).map_err(failed)?;
        Ok(Issued { cert: cert.pem(), key: key.serialize_pem() })
    }

    /// Reads a CA from its files. Of a bundle, as during a rotation, it takes the newest certificate that fits the key.
    pub fn open(cert: &Path, key: &Path) -> Result<Self> {
        let invalid = |path: &Path, why: &str| Error::Invalid(format!("{}: {why}", path.display()));
        let pair = KeyPair::from_pem(&String::from_utf8_lossy(&read(key)?));
        let pair = pair.map_err(|_| {
            invalid(
                key,
                "it holds no supported key in PKCS #8 format: convert it with `openssl pkey`",
            )
        })?;
        let all = certificates(cert, &read(cert)?)?;
        let own = all.iter().filter_map(|der| Some((der, details(der).ok()?)));
        let own = own
            .filter(|(_, own)| own.public_key == pair.public_key_raw())
            .max_by_key(|(_, own)| own.ends);
        let (der, own) = own.ok_or_else(|| {
            invalid(cert, &format!("it has no certificate for the key in {}", key.display()))
        })?;
        let issuer = Issuer::from_ca_cert_der(der, pair)
            .map_err(|error| invalid(cert, &error.to_string()))?;
        Ok(Authority { issuer, ends: own.ends })
    }

    /// Makes the certificate of a node: for its own names, under which clients call it, and for those that its peers use.
    pub fn issue_node(&self, id: u64, names: &[String], days: u32) -> Result<Issued> {
        names.iter().try_for_each(|name| check_host(name))?;
        let mut all = vec![node_name(id), PEER_NAME.to_owned()];
        all.extend(names.iter().cloned());
        let usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(&node_name(id), &all, usages, days)
    }

    /// Makes the certificate of a client.
    pub fn issue_client(&self, name: &str, days: u32) -> Result<Issued> {
        self.issue(name, &[], vec![ExtendedKeyUsagePurpose::ClientAuth], days)
    }

    fn issue(
        &self,
        subject: &str,
        names: &[String],
        usages: Vec<ExtendedKeyUsagePurpose>,
        days: u32,
    ) -> Result<Issued> {
        let mut params = params(names, days)?;
        params.distinguished_name.push(DnType::CommonName, subject);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let key = new_key()?;
        let cert = params.signed_by(&key, &self.issuer).map_err(failed)?;
        Ok(Issued { cert: cert.pem(), key: key.serialize_pem() })
    }
}

/// A key for P-256: it signs thirty times as fast as one for RSA, and nodes shake hands on the thread that Raft runs on.
fn new_key() -> Result<KeyPair> {
    KeyPair::generate().map_err(failed)
}

fn params(names: &[String], days: u32) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names)
        .map_err(|error| Error::invalid(format!("{names:?}: not names of hosts: {error}")))?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let epoch = date_time_ymd(1970, 1, 1);
    params.not_before = epoch + now.saturating_sub(EARLIER);
    params.not_after = epoch + now + Duration::from_secs(u64::from(days) * 86_400);
    params.distinguished_name = rcgen::DistinguishedName::new();
    Ok(params)
}

fn failed(error: rcgen::Error) -> Error {
    Error::Internal(format!("making a certificate: {error}"))
}
