//! Talking to the other nodes of the cluster, whatever they are asked.
//!
//! Nodes speak HTTP/2 to each other, on a port of its own (`--peer-listen`). This module has the connection and
//! what protects it; what is said over it belongs to those who say it: `raft` sends log entries and votes under
//! `/raft/`, `node` and `group` ask small questions under `/peer/`.
//!
//! - [`PeerIdentity`]: the cluster, the node and its data directory. Every request names the sender and the
//!   receiver, signed with the cluster secret. With TLS, the sender's certificate must name it too.
//! - [`Connector`]: makes every request to another node, and knows where the members are ([`Addresses`]).
//! - [`PeerClient`]: asks another node, or hands a client's whole request to it.
//! - [`listen`]: accepts connections of peers and refuses everybody who does not know the secret.
//! - [`Frames`]: encoded values one after another in one HTTP body, for what streams.
//!
//! Every connection is made by [`Connector`] and accepted by [`listen`]: with TLS if the node has a certificate for peers.

mod addresses;
mod client;
mod connector;
mod forward;
pub mod forward_stream;
mod frame;
mod identity;
mod link;
mod listener;
mod member;
mod wire_error;

pub use addresses::Addresses;
pub(crate) use client::version_over;
pub use client::{HELLO, PeerClient};
pub use connector::{CONNECT_TIMEOUT, Connector};
pub use forward::{ForwardTarget, Forwarded, serve_forwarded};
pub use frame::{Frames, frame};
pub use identity::PeerIdentity;
pub(crate) use link::{Link, Sent};
pub use listener::{PeerResponse, Rejection, authenticate, encode_response, listen};
pub use member::{MemberInfo, NodeId, Peer};
pub use wire_error::WireError;
