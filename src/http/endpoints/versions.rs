//! The versions that endpoints need during an upgrade, because an older leader would misunderstand their requests.

use bytes::Bytes;
use futures::FutureExt;
use kvdb_core::error::Result;
use kvdb_core::version;

use super::model::{Endpoint, Needs};
use crate::handlers::buckets;
use crate::request::body::RequestBody;
use crate::request::head::RequestHead;
use crate::server::state::ServerState;

impl Endpoint {
    /// Fails if the cluster's version does not have this endpoint. An older leader would respond that there is no such path.
    pub(crate) async fn check_cluster_version(&self, server: &ServerState) -> Result<()> {
        if self.needs_apps && !server.node.has_apps() {
            server.node.require_apps().boxed().await?;
        }
        Ok(())
    }

    /// Reads the body of a request that is forwarded. Fails if the leader is too old for this request.
    pub(crate) async fn body_for_leader(
        &self,
        server: &ServerState,
        head: &RequestHead,
        body: &mut RequestBody,
    ) -> Result<Bytes> {
        if self.needs == Needs::OwnerOrAdmin && server.node.is_admin(&head.credential()?) {
            // A leader of version 1 would respond that the admin key owns no bucket.
            server.node.check_leader_version(2).boxed().await?;
        }
        let body = body.read().boxed().await?;
        if server.node.cluster_version() < version::STRICT
            && buckets::requests_strict(self.id, head, &body)
        {
            // An older leader would ignore the field, and report success.
            server.node.check_leader_version(version::STRICT).boxed().await?;
        }
        Ok(body)
    }
}
