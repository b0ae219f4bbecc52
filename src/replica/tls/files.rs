//! Reads certificates and keys from files in PEM format.

use std::path::{Path, PathBuf};

use kvdb_client::internal::tls::unusable;
use kvdb_rows::error::{Error, Result};
use rustls::RootCertStore;
use rustls::client::verify_server_name;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;

use super::details::{Details, details};
use super::provider;

/// Maximum size of a file: far more than all CAs of a system.
const BYTES_MAX: u64 = 4 << 20;

/// The files of a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The certificate, followed by those of intermediate CAs.
    pub cert: PathBuf,
    pub key: PathBuf,
    /// The CAs that sign the certificates of the other end.
    pub ca: Option<PathBuf>,
}

impl Files {
    /// The contents of all files.
    pub(super) fn read(&self) -> Result<Contents> {
        let ca = self.ca.as_deref().map(read).transpose()?;
        Ok(Contents { cert: read(&self.cert)?, key: read(&self.key)?, ca })
    }

    /// Parses a certificate with its key. Fails if they do not belong together.
    pub(super) fn pair(&self, contents: &Contents) -> Result<CertifiedKey> {
        pair((&self.cert, &contents.cert), (&self.key, &contents.key))
    }

    /// The statements of the CAs.
    pub(super) fn cas(&self, contents: &Contents) -> Result<Vec<Details>> {
        let (Some(path), Some(bytes)) = (&self.ca, &contents.ca) else { return Ok(Vec::new()) };
        certificates(path, bytes)?.iter().map(|cert| details(cert)).collect()
    }

    /// Parses the CAs, if there are any.
    pub(super) fn roots(&self, contents: &Contents) -> Result<Option<RootCertStore>> {
        match (&self.ca, &contents.ca) {
            (Some(path), Some(bytes)) => {
                for certificate in certificates(path, bytes)? {
                    let Details { subject, is_ca, .. } = details(&certificate)?;
                    if !is_ca {
                        return Err(invalid(
                            path,
                            format!("`{subject}` is no CA: name the file of the CA that signed it"),
                        ));
                    }
                }
                roots(path, bytes).map(Some)
            }
            _ => Ok(None),
        }
    }
}

/// The bytes of the files when they were read.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Contents {
    cert: Vec<u8>,
    key: Vec<u8>,
    ca: Option<Vec<u8>>,
}

/// Returns true if a text has a private key: as PEM, as PEM in base64, or as a backup key. It must never be quoted.
pub fn has_private_key(text: &str) -> bool {
    // A message may name the prefix of a backup key to explain the format.
    let mut after_prefix = text.split("AGE-SECRET-KEY-1").skip(1);
    after_prefix.any(|rest| rest.starts_with(|next: char| next.is_ascii_alphanumeric()))
        || ["PRIVATE KEY--", "LS0tLS1CRUdJTi"].iter().any(|mark| text.contains(mark))
}

/// The remedy for a file that is not PEM. The parser's own errors quote the file, which may be a key.
fn not_pem(bytes: &[u8], error: &pem::Error) -> Option<&'static str> {
    Some(match (bytes, error) {
        ([0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x80, 2, 1, 3, ..], _) => {
            "it is in PKCS #12 format (PFX): convert it with `openssl pkcs12 -nodes -in FILE`"
        }
        ([0xff, 0xfe, ..] | [0xfe, 0xff, ..], _) => "it is UTF-16: save it as UTF-8",
        (_, pem::Error::NoItemsFound) => return None,
        _ if !bytes.trim_ascii().contains(&b'\n') => {
            "it is on one line: restore the line breaks of the PEM format"
        }
        (_, pem::Error::MissingSectionEnd { .. }) => "it ends too early: copy it again",
        _ => "its PEM text is corrupt: copy it again",
    })
}

fn invalid(path: &Path, why: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("{}: {why}", path.display()))
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>> {
    let file = std::fs::metadata(path).map_err(|error| invalid(path, error))?;
    if !file.is_file() {
        // A pipe gives its text only once, and may keep its reader waiting.
        return Err(invalid(path, "it is no regular file"));
    }
    if file.len() > BYTES_MAX {
        return Err(invalid(path, "too large for certificates"));
    }
    let bytes = std::fs::read(path).map_err(|error| invalid(path, error))?;
    // The parser skips a comment in any encoding, and its errors tell DER from other files.
    Ok(kvdb_rows::text::decode(&bytes)
        .map_or_else(|| bytes.clone(), |text| text.as_bytes().to_vec()))
}

pub(super) fn certificates(path: &Path, bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>> {
    let found: std::result::Result<Vec<_>, _> = CertificateDer::pem_slice_iter(bytes).collect();
    let found = found.map_err(|error| invalid(path, not_pem(bytes, &error).unwrap_or_default()))?;
    if !found.is_empty() {
        return Ok(found);
    }
    let why = if let Some(why) = not_pem(bytes, &pem::Error::NoItemsFound) {
        why
    } else if PrivateKeyDer::from_pem_slice(bytes).is_ok() {
        "it holds a key and no certificate: are the two files swapped?"
    } else if bytes.first() == Some(&0x30) {
        "it is in DER format: convert it with `openssl x509 -inform der -in FILE`"
    } else {
        "it holds no certificate in PEM format (`-----BEGIN CERTIFICATE-----`)"
    };
    Err(invalid(path, why))
}

fn key(path: &Path, bytes: &[u8]) -> Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(bytes).map_err(|error| {
        if memchr::memmem::find(bytes, b"ENCRYPTED").is_some() {
            return invalid(
                path,
                "the key is encrypted: remove its passphrase with `openssl pkey`",
            );
        }
        if CertificateDer::from_pem_slice(bytes).is_ok() {
            return invalid(path, "it holds a certificate and no key: are the two files swapped?");
        }
        invalid(path, not_pem(bytes, &error).unwrap_or("it holds no key in PEM format"))
    })
}

pub(super) fn pair(cert: (&Path, &[u8]), (path, bytes): (&Path, &[u8])) -> Result<CertifiedKey> {
    let chain = certificates(cert.0, cert.1)?;
    let unsupported = |_| {
        invalid(
            path,
            "this kind of key is not supported: use ECDSA P-256 or P-384, Ed25519, or RSA with 2048 to 4096 bits",
        )
    };
    let key = provider().key_provider.load_private_key(key(path, bytes)?).map_err(unsupported)?;
    let pair = CertifiedKey::new(chain, key);
    let fits = |other: &CertificateDer<'static>| {
        CertifiedKey::new(vec![other.clone()], pair.key.clone()).keys_match().is_ok()
    };
    match pair.keys_match() {
        Ok(()) => Ok(pair),
        Err(_) if pair.cert.iter().any(fits) => Err(invalid(
            cert.0,
            "the chain is in the wrong order: put the key's own certificate first, then the CAs",
        )),
        Err(rustls::Error::InconsistentKeys(_)) => Err(invalid(
            path,
            format!("it is not the key of the certificate in {}", cert.0.display()),
        )),
        Err(error) => Err(invalid(cert.0, unusable(&error))),
    }
}

pub(super) fn roots(path: &Path, bytes: &[u8]) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path, bytes)? {
        roots
            .add(certificate)
            .map_err(|error| invalid(path, format!("no CA: {}", unusable(&error))))?;
    }
    Ok(roots)
}

/// Reads the statements of the certificates in a file.
pub fn read_details(path: &Path) -> Result<Vec<Details>> {
    certificates(path, &read(path)?)?.iter().map(|cert| details(cert)).collect()
}

/// Fails unless this is the name or the address of a host.
pub(super) fn check_host(name: &str) -> Result<()> {
    // `10.0.0.300` has the form of a name.
    let is_number = name.rsplit('.').next().is_some_and(|last| last.parse::<u64>().is_ok());
    match ServerName::try_from(name) {
        Ok(ServerName::IpAddress(_)) => Ok(()),
        Ok(_) if !is_number => Ok(()),
        _ => Err(Error::invalid(format!(
            "`{name}` is no name and no address of a host: write it without https:// and port"
        ))),
    }
}

/// Returns true if a certificate is valid for a host of this name.
pub(super) fn is_for(cert: &CertificateDer<'_>, name: &str) -> bool {
    let (Ok(cert), Ok(name)) = (ParsedCertificate::try_from(cert), ServerName::try_from(name))
    else {
        return false;
    };
    verify_server_name(&cert, &name).is_ok()
}

/// Returns true if a certificate is valid for every node id.
pub(super) fn is_shared(cert: &CertificateDer<'_>) -> bool {
    is_for(cert, &super::node_name(super::ANY_NODE))
}
