//! Calls to other nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use http::{HeaderMap, StatusCode};
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use reqwest::{Client, RequestBuilder};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::addresses::Addresses;
use super::connector::Connector;
use super::forward::{
    FORWARD_TIMEOUT, Forwarded, copy_end_to_end, is_leader_response, outcome_unknown, write_headers,
};
use super::forward_stream::ForwardStreams;
use super::identity::version_of;
use super::link::{Link, Tcp};
use super::member::MemberInfo;
use super::wire_error::WireError;
use crate::tls;

/// The path at which a node introduces itself.
pub const HELLO: &str = "/peer/hello";
/// Time for a small question.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Time until a large answer begins.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(120);

/// Asks other nodes, in this node's name.
pub struct PeerClient {
    connector: Arc<Connector>,
    calls: Client,
    /// Connections of their own: a large forwarded body delays no question.
    forwards: Client,
    streams: ForwardStreams,
    introductions: Client,
}

impl PeerClient {
    /// Makes a client with connections of its own.
    pub fn new(connector: Arc<Connector>) -> Result<Self> {
        let (calls, forwards) = (connector.client()?, connector.bulk_client()?);
        let introductions = connector.introducing_client()?;
        let streams = ForwardStreams::new(Arc::clone(&connector), forwards.clone());
        Ok(PeerClient { calls, forwards, streams, introductions, connector })
    }

    /// The addresses of the members.
    pub fn addresses(&self) -> &Addresses {
        &self.connector.addresses
    }

    /// Asks the node that listens at an address. The two need only share the cluster secret.
    pub async fn request<Q: Serialize, A: DeserializeOwned>(
        &self,
        address: &str,
        path: &str,
        question: &Q,
    ) -> Result<A> {
        let request = self.connector.introduce(&self.introductions, address, path).await?;
        self.call(address, request, question).await
    }

    /// Returns the cause if a node runs at an address, but rejects this one's secret or certificate.
    pub async fn rejection(&self, address: &str) -> Option<String> {
        let request = self.connector.introduce(&self.introductions, address, HELLO).await.ok()?;
        match request.timeout(CALL_TIMEOUT).body(encoding::encode(&()).ok()?).send().await {
            Ok(response) => matches!(response.status().as_u16(), 401 | 403)
                .then(|| response.status().to_string()),
            Err(error) => tls::explain(&error),
        }
    }

    /// Asks a member of this node's cluster.
    pub async fn request_member<Q: Serialize, A: DeserializeOwned>(
        &self,
        member: &MemberInfo,
        path: &str,
        question: &Q,
    ) -> Result<A> {
        let MemberInfo { id, peer, .. } = member;
        let request = self.connector.post(&self.calls, *id, &peer.instance, path).await?;
        self.call(&peer.peer_addr, request, question).await
    }

    /// Asks a member for something large. The body of the answer may take any time.
    pub async fn download(&self, member: &MemberInfo, path: &str) -> Result<reqwest::Response> {
        let MemberInfo { id, peer, .. } = member;
        let request = self.connector.post(&self.forwards, *id, &peer.instance, path).await?;
        let late = |_| Error::NoLeader(format!("{} does not answer", peer.peer_addr));
        let response =
            tokio::time::timeout(DOWNLOAD_TIMEOUT, request.send()).await.map_err(late)?;
        let response = response.map_err(|e| unreachable(&peer.peer_addr, &e))?;
        if response.status().is_success() {
            return Ok(response);
        }
        let (status, text) = (response.status(), response.text().await.unwrap_or_default());
        Err(Error::NoLeader(format!("{} returned {status}: {text}", peer.peer_addr)))
    }

    /// Asks a member for its version. Any answer tells it.
    pub async fn version_of_member(&self, member: &MemberInfo) -> Result<u32> {
        let MemberInfo { id, peer, .. } = member;
        let request = self.connector.post(&self.calls, *id, &peer.instance, HELLO).await?;
        version_over(&Tcp, request, &peer.peer_addr).await
    }

    /// Sends a client's whole request to the leader, once. [`Error::NoLeader`] means that the leader did not
    /// run it, [`Error::Unknown`] that it may have.
    pub async fn forward(
        &self,
        leader: &MemberInfo,
        request: Forwarded,
    ) -> Result<http::Response<Bytes>> {
        match self.streams.send(leader, &request) {
            Some(pending) => pending.response().await,
            None => {
                crate::metrics::count_unbatched_forward();
                self.forward_singly(leader, request).boxed().await
            }
        }
    }

    /// The same to any member, as a request of its own.
    pub async fn forward_singly(
        &self,
        leader: &MemberInfo,
        request: Forwarded,
    ) -> Result<http::Response<Bytes>> {
        let mut headers = HeaderMap::new();
        write_headers(&request, &mut headers)?;
        let (id, instance) = (leader.id, &leader.peer.instance);
        let signed = self.connector.post(&self.forwards, id, instance, "/peer/http").await?;
        let sent = signed.headers(headers).timeout(FORWARD_TIMEOUT).body(request.body).send();
        let response = sent.await.map_err(|error| lost(&error))?;
        let (status, headers) = (response.status(), response.headers().clone());
        let body = response.bytes().await.map_err(|error| lost(&error))?;
        if !is_leader_response(&headers) {
            return Err(not_run(status));
        }
        let mut answer = http::Response::new(body);
        *answer.status_mut() = status;
        copy_end_to_end(&headers, answer.headers_mut());
        Ok(answer)
    }

    /// Sends a question, and returns the answer.
    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        address: &str,
        request: RequestBuilder,
        question: &Q,
    ) -> Result<A> {
        let sent = request.timeout(CALL_TIMEOUT).body(encoding::encode(question)?).send();
        let response = sent.await.map_err(|error| unreachable(address, &error))?;
        let (status, version) = (response.status(), version_of(response.headers()));
        let bytes = response.bytes().await.map_err(|error| unreachable(address, &error))?;
        if !status.is_success() {
            let text = String::from_utf8_lossy(&bytes);
            return Err(Error::NoLeader(format!("{address} returned {status}: {text}")));
        }
        let is_recent =
            self.connector.identity.check_recent(format_args!("the node at {address}"), version);
        is_recent.map_err(|error| Error::NoLeader(error.to_string()))?;
        // A question proposes nothing: an unreadable answer is as good as none.
        let answer: std::result::Result<A, WireError> = encoding::decode("peer answer", &bytes)
            .map_err(|error| Error::NoLeader(format!("{address}: {error}")))?;
        answer.map_err(Error::from)
    }
}

/// Sends a request to [`HELLO`], and returns the version of the node that responds.
pub(crate) async fn version_over(
    link: &dyn Link,
    request: RequestBuilder,
    address: &str,
) -> Result<u32> {
    // The introduction itself belongs to `node`.
    let request = request.timeout(CALL_TIMEOUT).body(encoding::encode(&())?);
    let response = link.send(request).await.map_err(|error| unreachable(address, &*error))?;
    match response.status() {
        status if status.is_success() => Ok(version_of(response.headers())),
        status => Err(Error::NoLeader(format!("{address} returned {status}"))),
    }
}

fn unreachable(address: &str, error: &(dyn std::error::Error + 'static)) -> Error {
    let why = tls::explain(error).unwrap_or_else(|| error.to_string());
    Error::NoLeader(format!("{address} is not reachable: {why}"))
}

/// Says what a broken connection means for a forwarded request.
fn lost(error: &reqwest::Error) -> Error {
    if error.is_connect() || tls::is_refused_certificate(error) {
        let why = tls::explain(error).map(|why| format!(": {why}")).unwrap_or_default();
        return Error::NoLeader(format!("the leader is not reachable{why}"));
    }
    outcome_unknown()
}

/// Says what an answer means that the leader's HTTP interface did not make: a peer that refuses a request has
/// not run it.
fn not_run(status: StatusCode) -> Error {
    if status.is_client_error() || status == StatusCode::SERVICE_UNAVAILABLE {
        return Error::NoLeader(format!("the leader does not take requests: {status}"));
    }
    Error::Unknown(format!("the leader returned {status}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refusal_by_the_peer_listener_means_that_nothing_ran() {
        for status in [400, 401, 403, 404, 413, 431, 503] {
            let error = not_run(StatusCode::from_u16(status).unwrap());
            assert!(matches!(error, Error::NoLeader(_)), "{status}");
        }
        for status in [200, 302, 500, 502] {
            let error = not_run(StatusCode::from_u16(status).unwrap());
            assert!(matches!(error, Error::Unknown(_)), "{status}");
        }
    }
}
