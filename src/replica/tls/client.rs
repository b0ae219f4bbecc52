//! The certificate that a client shows, and the CAs that it trusts.

use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use kvdb_rows::error::{Error, Result};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::either::Either;

use super::files::{is_shared, pair, read, roots};
use super::keys::{Keys, server_verifier};
use super::{ANY_NODE, PEER_NAME, explain, node_id, node_name, provider};

/// Protocols that a client may offer.
type Protocols = &'static [&'static [u8]];

/// A connection with or without TLS.
pub type Stream = Either<TcpStream, tokio_rustls::client::TlsStream<TcpStream>>;

/// The files of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientFiles {
    /// The CAs that it trusts; without one, those of the system.
    pub ca: Option<PathBuf>,
    /// Its certificate, where servers ask for one.
    pub cert: Option<PathBuf>,
    /// The key of its certificate.
    pub key: Option<PathBuf>,
}

/// The CAs and the certificate of a client; by default those of the system, and none. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ClientTls {
    trusted: Arc<Trusted>,
    own: Option<Arc<CertifiedKey>>,
}

impl ClientTls {
    /// Reads the files.
    pub fn load(files: &ClientFiles) -> Result<Self> {
        let own = match (&files.cert, &files.key) {
            (Some(cert), Some(key)) => {
                Some(Arc::new(pair((cert, &read(cert)?), (key, &read(key)?))?))
            }
            (None, None) => None,
            _ => {
                return Err(Error::invalid(
                    "a certificate needs its key, and a key its certificate",
                ));
            }
        };
        let trusted = match &files.ca {
            Some(path) => {
                let verifier = server_verifier(Arc::new(roots(path, &read(path)?)?))?;
                Trusted { verifier: OnceLock::from(Ok(verifier)) }
            }
            None => Trusted::default(),
        };
        Ok(ClientTls { trusted: Arc::new(trusted), own })
    }

    /// The configuration of connections that offer these protocols.
    pub fn config(&self, protocols: Protocols) -> Result<ClientConfig> {
        let own: Arc<dyn ResolvesClientCert> = match &self.own {
            Some(own) => Arc::new(SingleCertAndKey::from(Arc::clone(own))),
            None => Arc::new(NoCertificate),
        };
        config(Arc::clone(&self.trusted) as Arc<dyn ServerCertVerifier>, own, protocols)
    }
}

/// The configuration of connections to peers. A connection trusts the CAs that the files have when it is made. A member is
/// called by its name ([`node_name`]); at any other host, a node of this cluster has to answer.
pub fn peer_client(keys: &Arc<Keys>) -> Result<ClientConfig> {
    let present = Arc::new(PresentKeys(Arc::clone(keys)));
    config(Arc::clone(&present) as Arc<dyn ServerCertVerifier>, present, &[b"h2"])
}

/// The configuration of a client that never uses TLS. reqwest wants one, and would look for the system's CAs by itself: it
/// fails on a machine without any.
pub fn without_tls() -> Result<ClientConfig> {
    let nobody = Trusted { verifier: OnceLock::from(Err("this client trusts no CA".to_owned())) };
    config(Arc::new(nobody), Arc::new(NoCertificate), &[])
}

fn config(
    verifier: Arc<dyn ServerCertVerifier>,
    own: Arc<dyn ResolvesClientCert>,
    protocols: Protocols,
) -> Result<ClientConfig> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::Internal(format!("TLS: {error}")))?
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(own);
    config.alpn_protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Shakes hands as the client, with a server of this name. Fails with the cause.
pub async fn connect(
    config: ClientConfig,
    host: &str,
    stream: TcpStream,
) -> std::result::Result<Stream, String> {
    let name = ServerName::try_from(host.to_owned()).map_err(|error| format!("{host}: {error}"))?;
    let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
    match connected {
        Ok(stream) => Ok(Either::Right(stream)),
        Err(error) => Err(explain(&error).unwrap_or_else(|| error.to_string())),
    }
}

/// The TCP connection below.
pub fn tcp(stream: &Stream) -> &TcpStream {
    match stream {
        Either::Left(stream) => stream,
        Either::Right(stream) => stream.get_ref().0,
    }
}

#[derive(Debug)]
struct NoCertificate;

impl ResolvesClientCert for NoCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

/// The CAs of a client. Those of the system are read when the first connection needs them: that takes longer than a call.
#[derive(Debug, Default)]
struct Trusted {
    verifier: OnceLock<std::result::Result<Arc<WebPkiServerVerifier>, String>>,
}

impl Trusted {
    fn verifier(&self) -> std::result::Result<&Arc<WebPkiServerVerifier>, rustls::Error> {
        let verifier = self.verifier.get_or_init(system_verifier);
        verifier.as_ref().map_err(|why| rustls::Error::General(why.clone()))
    }
}

fn system_verifier() -> std::result::Result<Arc<WebPkiServerVerifier>, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
    if roots.is_empty() {
        return Err("this machine has no CA certificates: name one with --ca".to_owned());
    }
    server_verifier(Arc::new(roots)).map_err(|error| error.to_string())
}

/// The certificate and the CAs that a node has at the moment.
struct PresentKeys(Arc<Keys>);

impl fmt::Debug for PresentKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PresentKeys")
    }
}

impl PresentKeys {
    fn verifier(&self) -> std::result::Result<Arc<WebPkiServerVerifier>, rustls::Error> {
        let verifier = self.0.current().servers.clone();
        verifier.ok_or_else(|| rustls::Error::General("there is no CA for peers".to_owned()))
    }
}

impl ResolvesClientCert for PresentKeys {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.current().pair))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// Has a type check certificates by the verifier that its method `verifier` returns. `$wanted` returns the name that the
/// certificate must have, from the host that is called.
macro_rules! verify_by {
    ($type:ty, $wanted:expr) => {
        impl ServerCertVerifier for $type {
            fn verify_server_cert(
                &self,
                certificate: &CertificateDer<'_>,
                intermediates: &[CertificateDer<'_>],
                host: &ServerName<'_>,
                ocsp: &[u8],
                now: UnixTime,
            ) -> std::result::Result<ServerCertVerified, rustls::Error> {
                let wanted = $wanted(host, certificate);
                self.verifier()?.verify_server_cert(certificate, intermediates, &wanted, ocsp, now)
            }

            fn verify_tls12_signature(
                &self,
                message: &[u8],
                certificate: &CertificateDer<'_>,
                signed: &DigitallySignedStruct,
            ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
                self.verifier()?.verify_tls12_signature(message, certificate, signed)
            }

            fn verify_tls13_signature(
                &self,
                message: &[u8],
                certificate: &CertificateDer<'_>,
                signed: &DigitallySignedStruct,
            ) -> std::result::Result<HandshakeSignatureValid, rustls::Error> {
                self.verifier()?.verify_tls13_signature(message, certificate, signed)
            }

            fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
                provider().signature_verification_algorithms.supported_schemes()
            }
        }
    };
}

fn same_name(host: &ServerName<'_>, _: &CertificateDer<'_>) -> ServerName<'static> {
    host.to_owned()
}

/// The name of a member, or the one that all nodes have if the host is an address.
fn name_of_peer(host: &ServerName<'_>, certificate: &CertificateDer<'_>) -> ServerName<'static> {
    let member = match host {
        _ if is_shared(certificate) => Some(ANY_NODE),
        ServerName::DnsName(name) => node_id(name.as_ref()),
        _ => None,
    };
    let name = member.map_or_else(|| PEER_NAME.to_owned(), node_name);
    ServerName::try_from(name).unwrap_or_else(|_| host.to_owned())
}

verify_by!(Trusted, same_name);
verify_by!(PresentKeys, name_of_peer);
