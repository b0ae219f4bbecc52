//! Sends outbound requests, for `kvdb.fetch` and for jobs. No request may go to a member of the cluster.

use std::sync::Arc;

use kvdb_engine::clock::ClockAndRandom;
use kvdb_engine::outbound::exchange::Response;
use kvdb_engine::script::suspension::fetch::Fetch;
use kvdb_engine::secrets::mask::Secrets;
use kvdb_replica::raft::RaftGroup;
use kvdb_replica::storage::open_files_max;
use kvdb_rows::error::Result;

use crate::config::Config;
use crate::executor::suspended::fetches::Fetcher;
use crate::outbound::{Attempt, Outbound, system_resolver};

/// Maximum bytes of a response's body that its error quotes.
const BODY_QUOTED_MAX: usize = 200;

/// The HTTP client that all buckets share.
pub struct Sender {
    pub outbound: Outbound,
    raft: RaftGroup,
    /// The addresses at which this node listens. Behind a port mapping, they are not those that it advertises.
    listen: [String; 2],
}

impl Sender {
    pub(super) fn new(config: &Config, raft: RaftGroup) -> Result<Self> {
        let outbound = Outbound::new(config.outbound_allow()?, system_resolver())?;
        // Under a low limit on open files, clients get half of them, and storage and peers need the most of the rest.
        let outbound = outbound.with_connections_max(open_files_max() / 6);
        Ok(Sender { outbound, raft, listen: [config.listen.clone(), config.peer_listen.clone()] })
    }

    /// Returns the function with which the executor sends the requests of `kvdb.fetch`.
    pub(super) fn fetcher(self: Arc<Self>, clock: Arc<ClockAndRandom>) -> Fetcher {
        Arc::new(move |bucket, Fetch { send, endpoint, masked, cause, .. }, timeout| {
            let (sender, now, members) = (Arc::clone(&self), clock.now_ms(), self.members());
            Box::pin(async move {
                let attempt = Attempt {
                    bucket,
                    send: &send,
                    endpoint: &endpoint,
                    now,
                    timeout,
                    members,
                    cause,
                };
                describe_response(&send.endpoint, sender.outbound.fetch(&attempt).await, &masked)
            })
        })
    }

    /// The addresses of all members. Each may listen on this node's ports, too.
    pub fn members(&self) -> Vec<String> {
        let mut members = self.listen.to_vec();
        for member in self.raft.members() {
            let host = member.peer.peer_addr.rsplit_once(':').unwrap_or_default().0;
            let ports = self.listen.iter().filter_map(|address| address.rsplit(':').next());
            members.extend(ports.map(|port| format!("{host}:{port}")));
            members.extend([member.peer.url, member.peer.peer_addr]);
        }
        members.sort_unstable();
        members.dedup();
        members
    }
}

/// Describes any response but a success in its `error`.
pub fn describe_response(endpoint: &str, response: Response, masked: &Secrets) -> Response {
    let mut cause = match (&response.error, response.status) {
        _ if response.is_success() => return response,
        (Some(error), _) => error.clone(),
        (None, 0) => "no response".to_owned(),
        (None, status @ (301..=303 | 307 | 308)) => {
            let location = masked.mask(response.header("location").unwrap_or_default().as_bytes());
            format!(
                "status {status}, and redirects are not followed: correct the endpoint's `url`. Location: {}",
                String::from_utf8_lossy(location.get(..BODY_QUOTED_MAX).unwrap_or(&location))
            )
        }
        (None, status) => {
            // A body that broke off may end within a secret.
            let body = match response.truncated {
                true => masked.mask_cut(&response.body, 0),
                false => masked.mask(&response.body),
            };
            format!(
                "status {status} {}",
                String::from_utf8_lossy(body.get(..BODY_QUOTED_MAX).unwrap_or(&body))
            )
        }
    };
    masked.mask_text(&mut cause);
    Response { error: Some(format!("endpoint `{endpoint}`: {}", cause.trim_end())), ..response }
}
