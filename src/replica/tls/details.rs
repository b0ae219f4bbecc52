//! Reads the statements of a certificate.

use kvdb_rows::error::{Error, Result};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The statements of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Details {
    /// The common name of its holder.
    pub subject: String,
    /// The common name of the CA that signed it.
    pub issuer: String,
    /// The names and addresses that it is valid for.
    pub names: Vec<String>,
    /// True if it is a CA's.
    pub is_ca: bool,
    /// The time from which it is valid, in seconds since 1970.
    pub begins: u64,
    /// The time at which it ends, in seconds since 1970.
    pub ends: u64,
    pub(super) public_key: Vec<u8>,
}

/// Parses a certificate.
pub(super) fn details(der: &[u8]) -> Result<Details> {
    let damaged = |error| Error::invalid(format!("a certificate is corrupt: {error}"));
    let (_, cert) = X509Certificate::from_der(der).map_err(damaged)?;
    let common_name = |name: &x509_parser::x509::X509Name<'_>| {
        let found = name.iter_common_name().next().and_then(|name| name.as_str().ok());
        found.map_or_else(|| name.to_string(), str::to_owned)
    };
    let names = cert.subject_alternative_name().ok().flatten();
    let names = names.iter().flat_map(|names| &names.value.general_names).map(name_text);
    let seconds = |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).unwrap_or(0);
    Ok(Details {
        subject: common_name(cert.subject()),
        issuer: common_name(cert.issuer()),
        names: names.collect(),
        is_ca: cert.is_ca(),
        public_key: cert.public_key().subject_public_key.data.to_vec(),
        begins: seconds(cert.validity().not_before),
        ends: seconds(cert.validity().not_after),
    })
}

fn name_text(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::DNSName(name) => (*name).to_owned(),
        GeneralName::IPAddress(bytes) => {
            match (<[u8; 4]>::try_from(*bytes), <[u8; 16]>::try_from(*bytes)) {
                (Ok(v4), _) => std::net::IpAddr::from(v4).to_string(),
                (_, Ok(v6)) => std::net::IpAddr::from(v6).to_string(),
                _ => format!("{name}"),
            }
        }
        other => format!("{other}"),
    }
}
