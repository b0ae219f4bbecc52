//! Accepts connections, with and without TLS on one port.

use std::sync::Arc;
use std::time::Duration;

use kvdb_rows::error::{Error, Result};
use rustls::pki_types::CertificateDer;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::files::{is_for, is_shared};
use super::keys::Keys;
use super::{explain, node_name};

/// The first byte of a TLS connection: a handshake record.
const HANDSHAKE: u8 = 0x16;

/// Returns true if a connection begins with TLS, and false if it begins otherwise or ends. Reads nothing of it.
pub async fn begins_with_tls(stream: &TcpStream) -> bool {
    let mut first = [0];
    matches!(stream.peek(&mut first).await, Ok(1)) && first == [HANDSHAKE]
}

/// The certificate that the other end has shown.
#[derive(Clone, Debug)]
pub struct Certificate(Arc<Vec<CertificateDer<'static>>>);

impl Certificate {
    /// The certificate, followed by those of intermediate CAs.
    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.0
    }

    /// Fails unless this is the certificate of the node with this id.
    pub fn check_node(&self, id: u64) -> Result<()> {
        let name = node_name(id);
        if self.0.first().is_some_and(|cert| is_for(cert, &name) || is_shared(cert)) {
            return Ok(());
        }
        Err(Error::Forbidden(format!("the sender's certificate is not that of node {id} ({name})")))
    }
}

/// A connection after its handshake.
pub struct Accepted<S> {
    /// The connection.
    pub stream: TlsStream<S>,
    /// The certificate of the other end, if it has shown one.
    pub certificate: Option<Certificate>,
    keys: Arc<Keys>,
}

impl Keys {
    /// Shakes hands as the server. Fails with the cause.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        self: &Arc<Self>,
        stream: S,
        time_max: Duration,
    ) -> std::result::Result<Accepted<S>, String> {
        let acceptor = TlsAcceptor::from(Arc::clone(&self.current().server));
        let stream = match tokio::time::timeout(time_max, acceptor.accept(stream)).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) => return Err(explain(&error).unwrap_or_else(|| error.to_string())),
            Err(_) => return Err("the handshake took too long".to_owned()),
        };
        let chain = stream.get_ref().1.peer_certificates();
        let certificate = chain.map(|chain| {
            Certificate(Arc::new(chain.iter().map(|one| one.clone().into_owned()).collect()))
        });
        Ok(Accepted { stream, certificate, keys: Arc::clone(self) })
    }
}

impl<S> Accepted<S> {
    /// Takes the connection, and a future that ends when the CA of the other end's certificate is not trusted any more.
    pub fn split(self) -> (TlsStream<S>, impl Future<Output = ()> + Send + 'static) {
        let Accepted { stream, certificate, keys } = self;
        let distrusted = async move {
            match certificate {
                Some(certificate) => keys.distrusts(certificate.chain()).await,
                None => std::future::pending().await,
            }
        };
        (stream, distrusted)
    }
}
