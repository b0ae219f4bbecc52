//! Certificates for the nodes and the clients of the tests.

use std::fs;
use std::path::{Path, PathBuf};

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};

use crate::process;

/// The configuration of a client that trusts the CAs in a file; without one, none. reqwest wants a configuration for plain
/// HTTP too.
///
/// # Panics
/// When the file holds no CA.
pub fn config(ca: Option<&Path>) -> ClientConfig {
    let mut roots = RootCertStore::empty();
    if let Some(path) = ca {
        for certificate in CertificateDer::pem_file_iter(path).expect("the file of the CA") {
            roots.add(certificate.expect("a certificate")).expect("a CA");
        }
    }
    #[expect(deprecated, reason = "the post-quantum provider may need CMake to build")]
    let provider = rustls::crypto::ring::default_provider();
    ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .expect("the provider has the protocols")
        .with_root_certificates(roots)
        .with_no_client_auth()
}

/// A directory with the certificates of three nodes, and `trusted.pem`, the CAs that they trust.
pub struct Certificates(PathBuf);

impl Certificates {
    /// Makes a CA, and a certificate for each node.
    ///
    /// # Panics
    /// When a file cannot be written.
    pub fn create(dir: PathBuf) -> Self {
        let certificates = Certificates(dir);
        certificates.run(&["ca"]);
        for id in 1..=3 {
            certificates.run(&["node", &id.to_string()]);
        }
        fs::copy(certificates.path("ca.pem"), certificates.path("trusted.pem"))
            .expect("a file can be copied");
        certificates
    }

    /// Runs `kvdb cert` in the directory.
    ///
    /// # Panics
    /// When it fails.
    pub fn run(&self, args: &[&str]) {
        let made = process::command().arg("cert").args(args).arg("--dir").arg(&self.0).output();
        let made = made.expect("the binary can be run");
        assert!(made.status.success(), "{args:?}: {}", String::from_utf8_lossy(&made.stderr));
    }

    /// The path of a file.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// The same as text.
    pub fn text(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }

    /// Replaces the file of trusted CAs.
    ///
    /// # Panics
    /// When a file cannot be read or written.
    pub fn trust(&self, cas: &[&Path]) {
        let texts: Vec<_> =
            cas.iter().map(|path| fs::read(path).expect("a CA can be read")).collect();
        let written = fs::write(self.path("new.pem"), texts.concat());
        let replaced =
            written.and_then(|()| fs::rename(self.path("new.pem"), self.path("trusted.pem")));
        replaced.expect("a file can be written");
    }
}
