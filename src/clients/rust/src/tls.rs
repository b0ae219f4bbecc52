//! Says what a failed handshake means, and what to do.

use std::error::Error;

use rustls::{AlertDescription, CertificateError, InvalidMessage};

/// Finds the error of TLS among the causes of an error.
fn find<'e>(error: &'e (dyn Error + 'static)) -> Option<&'e rustls::Error> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref::<rustls::Error>() {
            return Some(found);
        }
        // An I/O error passes over the error in it when it is asked for its cause.
        let inner = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        next = match inner {
            Some(inner) => Some(inner as &(dyn Error + 'static)),
            None => error.source(),
        };
    }
    None
}

/// Explains an error whose cause is TLS; `None` for others.
#[must_use]
pub fn explain(error: &(dyn Error + 'static)) -> Option<String> {
    let text = match find(error)? {
        rustls::Error::InvalidCertificate(why) => explain_certificate(why),
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "the other end speaks no TLS on this port".to_owned()
        }
        rustls::Error::AlertReceived(alert) => explain_alert(*alert),
        rustls::Error::NoCertificatesPresented => {
            "the other end has shown no certificate, and must".to_owned()
        }
        rustls::Error::General(text) => text.clone(),
        other => format!("TLS: {other}"),
    };
    Some(text)
}

/// A failed handshake, by what a client can do about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The server's certificate is of a CA that is not trusted here.
    UnknownCa,
    /// The server speaks no TLS on this port.
    NoTls,
    /// The server wants a certificate.
    NoCertificate,
    /// Anything else. Its explanation says all there is.
    Other,
}

/// The kind of an error whose cause is TLS; `None` for others.
#[must_use]
pub fn fault(error: &(dyn Error + 'static)) -> Option<Fault> {
    Some(match find(error)? {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => Fault::UnknownCa,
        rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Fault::NoTls,
        rustls::Error::AlertReceived(AlertDescription::CertificateRequired) => Fault::NoCertificate,
        _ => Fault::Other,
    })
}

fn explain_certificate(why: &CertificateError) -> String {
    match why {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "the other end's certificate has ended: renew it".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "the other end's certificate is not valid yet: compare the clocks".to_owned()
        }
        CertificateError::UnknownIssuer => {
            "the other end's certificate is of a CA that is not trusted here".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => format!(
            "the other end's certificate is not for `{}`, but for {}",
            expected.to_str(),
            presented.join(", ")
        ),
        CertificateError::NotValidForName => {
            "the other end's certificate is for another name".to_owned()
        }
        other => format!("the other end's certificate: {}", unusable(&other.clone().into())),
    }
}

/// Says why a certificate cannot be used. rustls has only the names of its verifier's errors for these.
#[must_use]
pub fn unusable(error: &rustls::Error) -> String {
    let name = format!("{error:?}");
    let causes = [
        (
            "CaUsedAsEndEntity",
            "it is a CA's, as self-signed ones usually are: issue one with `kvdb cert ca` and `kvdb cert node`",
        ),
        (
            "UnsupportedCertVersion",
            "it is an X.509 version 1 certificate: issue one with a subjectAltName, as `kvdb cert node` does",
        ),
        (
            "UnsupportedSignatureAlgorithm",
            "its signature is of an unsupported kind, such as SHA-1 or P-521: use a CA with P-256, P-384, Ed25519 or RSA",
        ),
        (
            "BadSignature",
            "its signature is not that of the CA with this name: check that the CA file is current",
        ),
    ];
    let cause = causes.into_iter().find(|(mark, _)| name.contains(mark));
    cause.map_or_else(|| error.to_string(), |(_, cause)| cause.to_owned())
}

fn explain_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CertificateRequired => {
            "the other end wants a certificate, and got none".to_owned()
        }
        AlertDescription::UnknownCA | AlertDescription::DecryptError => {
            "the other end does not trust the CA of the certificate that it was shown".to_owned()
        }
        AlertDescription::CertificateExpired => {
            "the other end was shown an expired certificate".to_owned()
        }
        AlertDescription::BadCertificate | AlertDescription::CertificateUnknown => {
            "the other end does not accept the certificate that it was shown".to_owned()
        }
        AlertDescription::HandshakeFailure => {
            "the other end has no algorithm in common: its key may be of an unsupported kind, such as P-521".to_owned()
        }
        other => format!("the other end ended the handshake: {other:?}"),
    }
}

/// Returns true if the server refused the client's certificate. With TLS 1.3 the client hears of that only after it has sent
/// its request. The server has not read the request then.
#[must_use]
pub fn is_refused_certificate(error: &(dyn Error + 'static)) -> bool {
    matches!(
        find(error),
        Some(rustls::Error::AlertReceived(
            AlertDescription::CertificateRequired
                | AlertDescription::UnknownCA
                | AlertDescription::DecryptError
                | AlertDescription::CertificateExpired
                | AlertDescription::BadCertificate
                | AlertDescription::CertificateUnknown
                | AlertDescription::CertificateRevoked
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::AccessDenied
        ))
    )
}
