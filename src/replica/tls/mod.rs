//! TLS: certificates and keys from files, and what the two ends of a connection check of each other.
//!
//! Only this module names rustls and the crates that read and make certificates. The client crate explains failed handshakes.
//!
//! | module | job |
//! |---|---|
//! | [`files`] | reads certificates and keys; an error names the file and the remedy |
//! | [`details`] | reads the statements of a certificate |
//! | [`keys`] | the certificate, key and CAs of a port; reads them again when the files change |
//! | [`server`] | accepts connections, with and without TLS on one port |
//! | [`client`] | the certificate that a client shows, and the CAs that it trusts |
//! | [`issue`] | makes a CA, and certificates of nodes and clients |
//!
//! **The certificate of a node binds its id.** That of node 3 is valid for the name `node-3.kvdb` ([`node_name`]), by which
//! its peers call it, and for [`PEER_NAME`], by which they call a node of which they know only the address. A receiver
//! compares the id that a request names with the sender's certificate ([`Certificate::check_node`]). A cluster has a CA of
//! its own: the certificates of another cluster with the same CA would have the same names.
//!
//! **Sessions are not resumed.** A resumed session of a client whose CA was removed would let it in again. Connections are
//! kept open anyway, and a handshake with a P-256 certificate costs a tenth of a millisecond.

mod client;
mod details;
mod files;
mod issue;
mod keys;
mod server;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub use client::{ClientFiles, ClientTls, Stream, connect, peer_client, tcp, without_tls};
pub use details::Details;
pub use files::{Files, has_private_key, read_details};
pub use issue::{Authority, Issued};
pub use keys::Keys;
pub use kvdb_client::internal::tls::{Fault, explain, fault, is_refused_certificate};
pub use server::{Accepted, Certificate, begins_with_tls};

/// The name in every node's certificate by which a node is called whose id is not known yet.
pub const PEER_NAME: &str = "peer.kvdb";

/// Stands for every id, in a certificate that nodes with `--node-id auto` share.
pub const ANY_NODE: u64 = 0;

/// The name in the certificate of the node with this id.
pub fn node_name(id: u64) -> String {
    if id == ANY_NODE { "any-node.kvdb".to_owned() } else { format!("node-{id}.kvdb") }
}

/// The host by which a node calls the node with this id. Connections are kept by host. When a CA is taken away or the node moves,
/// `generation` grows, and the host becomes another one: no request goes over a connection that was made before.
pub fn node_host(id: u64, generation: u64) -> String {
    match generation {
        0 => node_name(id),
        _ => format!("{generation}.{}", node_name(id)),
    }
}

/// The id of the node with this name or host.
pub fn node_id(host: &str) -> Option<u64> {
    let name = match host.split_once('.') {
        Some((number, name)) if number.parse::<u64>().is_ok() => name,
        _ => host,
    };
    name.strip_prefix("node-")?.strip_suffix(".kvdb")?.parse().ok()
}

/// Makes the cryptography that of libraries which choose none. A second call does nothing.
pub fn install_provider() {
    let _ = Arc::unwrap_or_clone(provider()).install_default();
}

/// The cryptography: ring, which needs no more than a C compiler to build.
#[expect(deprecated, reason = "the post-quantum provider may need CMake to build")]
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

#[cfg(test)]
mod tests;
