//! Replaces a damaged node's data with a copy of the leader's: `kvdb cluster renew`.

use std::sync::atomic::Ordering;
use std::time::Instant;

use kvdb_engine::api::DataState;
use kvdb_rows::error::{Error, Result};

use super::Node;
use super::members::poll_all;

impl Node {
    /// Begins to replace this node's data by a copy of the leader's. The node takes no log entries meanwhile, so the other
    /// voters must be a majority without it.
    pub async fn begin_resync(&self) -> Result<()> {
        if let Some(why) = self.database().quarantine() {
            return Err(Error::Conflict(format!(
                "this node is quarantined, and must be replaced: {why}"
            )));
        }
        if self.database().leads() {
            let text = "this node leads: hand over first, with `kvdb cluster transfer`";
            return Err(Error::Conflict(text.to_owned()));
        }
        let asked = Instant::now();
        poll_all(self).await;
        let members = self.database().raft().members();
        let voters = members.iter().filter(|member| member.voter);
        let is_reachable =
            |id| self.silence_of(id).is_some_and(|silence| silence <= asked.elapsed());
        let others = voters.clone().filter(|voter| voter.id != self.id() && is_reachable(voter.id));
        let (others, voters) = (others.count(), voters.count());
        if others <= voters / 2 {
            return Err(Error::Conflict(format!(
                "{others} of the other voters respond, and nothing can be written with fewer than {}: start them first",
                voters / 2 + 1
            )));
        }
        if !self.0.renewing.swap(true, Ordering::Relaxed) {
            self.0.judgement.lock().renewal_failure = None;
            tokio::spawn(self.clone().resync());
        }
        Ok(())
    }

    /// The reason why this node got no new copy when it was last told to.
    pub fn resync_failure(&self) -> Option<String> {
        self.0.judgement.lock().renewal_failure.clone()
    }

    async fn resync(self) {
        tracing::info!("getting a new copy of the data from the leader");
        let (renewed, stored) = (self.database().replace_state().await, &self.0.stored_identity);
        let finish =
            |last| stored.rewrite().and_then(|()| stored.data.set_corruption(None)).map(|()| last);
        match renewed.and_then(finish) {
            Ok(last) => {
                tracing::info!(last, "this node has a new copy of the data");
                self.database().set_corruption(None);
                // Every row of it was counted on arrival.
                self.0.judgement.lock().state = Some(DataState::Sound);
            }
            Err(error) => {
                tracing::warn!(%error, "this node has no new copy of the data: try again");
                self.0.judgement.lock().renewal_failure = Some(error.to_string());
            }
        }
        self.0.renewing.store(false, Ordering::Relaxed);
    }
}
