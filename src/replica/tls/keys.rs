//! The certificate, key and CAs of a port, read again when their files change.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kvdb_rows::error::{Error, Result};
use rustls::CertificateError::{BadSignature, UnknownIssuer};
use rustls::client::WebPkiServerVerifier;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, ServerConfig};
use tokio::sync::watch;

use super::details::{Details, details};
use super::files::{Contents, Files, is_for, is_shared};
use super::{ANY_NODE, node_name, provider};
use crate::metrics;

/// Time between two looks at the files.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A certificate that ends sooner is warned of, once a day.
const WARN_BEFORE: Duration = Duration::from_secs(30 * 86_400);
const WARN_EVERY: Duration = Duration::from_secs(86_400);

/// The side of a connection that has to show a certificate, beside the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trust {
    /// Clients need a certificate if there is a CA for them. They speak HTTP/1.1 or HTTP/2.
    Clients,
    /// Peers always need one. They speak HTTP/2.
    Peers,
}

impl Trust {
    fn name(self) -> &'static str {
        match self {
            Trust::Clients => "clients",
            Trust::Peers => "peers",
        }
    }
}

/// The certificate, key and CAs of a port.
pub struct Keys {
    files: Files,
    trust: Trust,
    /// The name that the certificate must have, if others look for one.
    own_name: Option<String>,
    takes_plain: bool,
    current: watch::Sender<Arc<Loaded>>,
}

/// The contents of the files.
pub(super) struct Loaded {
    contents: Contents,
    pub(super) pair: Arc<CertifiedKey>,
    pub(super) server: Arc<ServerConfig>,
    /// Checks certificates of servers. Only peers are called by a node.
    pub(super) servers: Option<Arc<WebPkiServerVerifier>>,
    /// Checks certificates of clients.
    clients: Option<Arc<dyn ClientCertVerifier>>,
    cas: Arc<RootCertStore>,
    /// The number of times that a CA was taken away since the files were first read.
    cas_removed: u64,
    /// The times at which the certificate begins and ends, in seconds since 1970.
    begins: u64,
    ends: u64,
    /// The CA that expires first among those that are needed, and when.
    first_ca: Option<Details>,
}

impl Keys {
    /// Reads the files for clients. `takes_plain` says that the port also takes connections without TLS.
    pub fn for_clients(files: Files, takes_plain: bool) -> Result<Arc<Self>> {
        Self::load(files, Trust::Clients, None, takes_plain)
    }

    /// Reads the files for the peers of the node with this id.
    pub fn for_peers(files: Files, node_id: u64, takes_plain: bool) -> Result<Arc<Self>> {
        Self::load(files, Trust::Peers, Some(node_name(node_id)), takes_plain)
    }

    fn load(
        files: Files,
        trust: Trust,
        own_name: Option<String>,
        takes_plain: bool,
    ) -> Result<Arc<Self>> {
        let loaded = Loaded::new(&files, trust, files.read()?)?;
        loaded.check_name(&files, own_name.as_deref())?;
        if let Err(error) = loaded.check_own_ca(&files) {
            tracing::warn!(%error, "nodes with the same CA file will reject this one");
        }
        let current = watch::Sender::new(Arc::new(loaded));
        Ok(Arc::new(Keys { files, trust, own_name, takes_plain, current }))
    }

    /// Returns true if the port also takes connections without TLS.
    pub fn takes_plain(&self) -> bool {
        self.takes_plain
    }

    pub(super) fn current(&self) -> Arc<Loaded> {
        Arc::clone(&self.current.borrow())
    }

    /// The number of times that a CA was taken away so far.
    pub fn cas_removed(&self) -> u64 {
        self.current.borrow().cas_removed
    }

    /// Waits until a CA is taken away, from this call on.
    pub fn next_ca_removed(&self) -> impl Future<Output = ()> + Send + Sync + use<> {
        let mut current = self.current.subscribe();
        let before = current.borrow_and_update().cas_removed;
        async move {
            while current.changed().await.is_ok() {
                if current.borrow_and_update().cas_removed > before {
                    return;
                }
            }
            std::future::pending().await
        }
    }

    /// Reads the files again whenever they change, for as long as the process runs. Certificate and key are often replaced
    /// one after the other: until they belong together, the old ones are used.
    pub async fn follow_files(self: Arc<Self>) {
        let (mut refused, mut warned) = (None, None);
        loop {
            self.report_end(&mut warned);
            tokio::time::sleep(LOOK_EVERY).await;
            let keys = Arc::clone(&self);
            // On a thread of its own: a disk may stand still, and Raft must not.
            let Ok(read) = tokio::task::spawn_blocking(move || keys.read_again()).await else {
                return;
            };
            let (file, port) = (self.files.cert.display(), self.trust.name());
            match read {
                Ok(Some(loaded)) => {
                    tracing::info!(%file, port, "uses the new certificates");
                    self.current.send_replace(Arc::new(loaded));
                    (refused, warned) = (None, None);
                }
                Ok(None) => refused = None,
                Err(error) => {
                    if refused.as_ref() != Some(&error) {
                        tracing::warn!(%file, port, %error, "cannot use the new certificates, and keeps the old ones");
                    }
                    refused = Some(error);
                }
            }
        }
    }

    /// Reads the files; `None` if they have not changed.
    pub(super) fn read_again(&self) -> Result<Option<Loaded>> {
        let contents = self.files.read()?;
        if contents == self.current().contents {
            return Ok(None);
        }
        let mut loaded = Loaded::new(&self.files, self.trust, contents)?;
        loaded.check_name(&self.files, self.own_name.as_deref())?;
        loaded.count_removed(&self.current());
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        if !(loaded.begins..loaded.ends).contains(&now) {
            let file = self.files.cert.display();
            return Err(Error::Invalid(format!("{file}: this certificate is not valid now")));
        }
        // Nodes that never trusted their own CA keep working that way.
        if self.current().check_own_ca(&self.files).is_ok() {
            loaded.check_own_ca(&self.files)?;
        }
        Ok(Some(loaded))
    }

    fn report_end(&self, warned: &mut Option<SystemTime>) {
        let (now, current) = (SystemTime::now(), self.current());
        let ca = current.first_ca.as_ref().filter(|ca| ca.ends < current.ends);
        let (begins, ends) = (current.begins, ca.map_or(current.ends, |ca| ca.ends));
        let port = self.trust.name();
        metrics::observe_certificate(port, ends);
        let left = (UNIX_EPOCH + Duration::from_secs(ends)).duration_since(now);
        let recently =
            warned.is_some_and(|at| now.duration_since(at).is_ok_and(|age| age < WARN_EVERY));
        let is_early = now < UNIX_EPOCH + Duration::from_secs(begins);
        if recently || !is_early && left.as_ref().is_ok_and(|left| *left > WARN_BEFORE) {
            return;
        }
        *warned = Some(now);
        let file = self.files.cert.display();
        match left {
            _ if is_early => {
                tracing::error!(%file, port, "the certificate is not valid yet: compare the clocks");
            }
            _ if ca.is_some() => {
                let days = left.map_or(0, |left| left.as_secs() / 86_400);
                tracing::warn!(%file, port, ca = ca.map(|ca| ca.subject.as_str()), days, "a CA has expired or expires soon: replace it");
            }
            Ok(left) => {
                tracing::warn!(%file, port, days = left.as_secs() / 86_400, "the certificate ends soon: renew it");
            }
            Err(_) => {
                tracing::error!(%file, port, "the certificate has ended: nobody accepts it")
            }
        }
    }

    /// Waits until the CAs do not trust a client's certificate any more.
    pub(super) async fn distrusts(&self, chain: &[CertificateDer<'static>]) {
        let mut current = self.current.subscribe();
        let Some((own, intermediates)) = chain.split_first() else {
            return std::future::pending().await;
        };
        let distrusts = |loaded: &Arc<Loaded>| {
            let verify = |clients: &Arc<dyn ClientCertVerifier>| {
                clients.verify_client_cert(own, intermediates, UnixTime::now()).is_err()
            };
            loaded.clients.as_ref().is_some_and(verify)
        };
        if current.wait_for(distrusts).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

impl Loaded {
    fn count_removed(&mut self, before: &Loaded) {
        let is_gone = |ca| !self.cas.roots.contains(ca);
        self.cas_removed = before.cas_removed + u64::from(before.cas.roots.iter().any(is_gone));
    }

    /// Fails if the CAs of peers do not cover this node's own certificate.
    fn check_own_ca(&self, files: &Files) -> Result<()> {
        let (Some(_), Some(verifier), Some((own, chain))) =
            (&self.servers, &self.clients, self.pair.cert.split_first())
        else {
            return Ok(());
        };
        match verifier.verify_client_cert(own, chain, UnixTime::now()) {
            Err(rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature)) => {
                Err(Error::Invalid(format!(
                    "{} is not signed by a CA in --peer-tls-ca: keep both CAs in that file until all nodes have new certificates",
                    files.cert.display()
                )))
            }
            _ => Ok(()),
        }
    }

    /// Fails unless the certificate has this name.
    fn check_name(&self, files: &Files, name: Option<&str>) -> Result<()> {
        let Some(name) = name else { return Ok(()) };
        if self.pair.cert.first().is_some_and(|cert| is_for(cert, name) || is_shared(cert)) {
            return Ok(());
        }
        let id = if name == node_name(ANY_NODE) { " auto" } else { "" };
        Err(Error::Invalid(format!(
            "{}: this certificate is not for `{name}`, by which the other nodes call this one: make one with `kvdb cert node{id}`",
            files.cert.display()
        )))
    }

    fn new(files: &Files, trust: Trust, contents: Contents) -> Result<Self> {
        let pair = Arc::new(files.pair(&contents)?);
        let roots = files.roots(&contents)?.map(Arc::new);
        if trust == Trust::Peers && roots.is_none() {
            return Err(Error::invalid("peers need a CA"));
        }
        let clients = roots.clone().map(client_verifier).transpose()?;
        let cas = roots.clone().unwrap_or_else(|| Arc::new(RootCertStore::empty()));
        let servers = match (trust, roots) {
            (Trust::Peers, Some(roots)) => Some(server_verifier(roots)?),
            _ => None,
        };
        let server = Arc::new(server_config(trust, Arc::clone(&pair), clients.clone())?);
        let own = pair.cert.first().map(|cert| details(cert)).transpose()?;
        let (begins, ends) = own.map_or((0, 0), |own| (own.begins, own.ends));
        let (cas_removed, first_ca) = (0, first_ca(&pair, files.cas(&contents)?, trust));
        Ok(Loaded {
            contents,
            pair,
            server,
            servers,
            clients,
            cas,
            cas_removed,
            begins,
            ends,
            first_ca,
        })
    }
}

/// The first to expire of the CAs in the node's own chain. For clients, also of the newest CA that signs theirs: older ones
/// in the file may be left from a rotation.
fn first_ca(pair: &CertifiedKey, trusted: Vec<Details>, trust: Trust) -> Option<Details> {
    let chain: Vec<_> = pair.cert.iter().filter_map(|cert| details(cert).ok()).collect();
    let is_needed = |ca: &Details| {
        trust == Trust::Clients || chain.iter().any(|cert| cert.issuer == ca.subject)
    };
    let root = trusted.into_iter().filter(is_needed).max_by_key(|ca| ca.ends);
    chain.into_iter().skip(1).chain(root).min_by_key(|ca| ca.ends)
}

fn client_verifier(roots: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>> {
    let built = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
    built.map_err(|error| Error::invalid(format!("the CA: {error}")))
}

pub(super) fn server_verifier(roots: Arc<RootCertStore>) -> Result<Arc<WebPkiServerVerifier>> {
    let built = WebPkiServerVerifier::builder_with_provider(roots, provider()).build();
    built.map_err(|error| Error::invalid(format!("the CA: {error}")))
}

fn server_config(
    trust: Trust,
    pair: Arc<CertifiedKey>,
    clients: Option<Arc<dyn ClientCertVerifier>>,
) -> Result<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::Internal(format!("TLS: {error}")))?;
    let builder = match clients {
        Some(clients) => builder.with_client_cert_verifier(clients),
        None => builder.with_no_client_auth(),
    };
    let mut config =
        builder.with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(pair)));
    config.alpn_protocols = match trust {
        Trust::Clients => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
        Trust::Peers => vec![b"h2".to_vec()],
    };
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
