//! Runs a step of a move or an in-place restore.
//!
//! The overlay cannot show the effect of such a step. So until it is applied, the bucket's other requests are rejected as retryable.

use super::request::{PlacingRequest, QueuedRequest, RequestOutput};
use super::request_runner::RequestRunner;
use crate::error::{Error, Result};
use crate::kv::moves::{Change, Site, Step};
use crate::kv::placement::BEING_MOVED;
use crate::kv::{
    Answer, BucketMeta, Counts, DIRECTORY, Effect, Overlay, Replaced, Row, SharedView, Transaction,
    store,
};
use crate::version;

impl RequestRunner<'_> {
    pub(super) fn place(
        &self,
        queued: &QueuedRequest,
        request: &PlacingRequest,
        (view, meta): (&SharedView, &BucketMeta),
        mut txn: Transaction,
    ) -> (Overlay, RequestOutput) {
        let is_taken = txn.row(&Row::bucket(&request.name)).map(|row| row.is_some());
        let (now, overlay) = (txn.now(), txn.finish().overlay);
        let site =
            Site { cluster: &request.cluster, bucket: self.bucket, meta, view: &**view, now };
        let output =
            match is_taken.and_then(|is_taken| effect_of(request, &site, &overlay, is_taken)) {
                Ok((effect, replaced)) => {
                    // A bucket's time never goes back, or an expired key would return.
                    let now = if let Step::Open(_, source) = &request.step {
                        now.max(source.now)
                    } else {
                        now
                    };
                    let command = self.command(queued, &overlay, now, replaced, effect);
                    RequestOutput::Wrote(Box::new(command), Counts::default(), Ok(Answer::text("")))
                }
                Err(error) => RequestOutput::Read(Err(error.into())),
            };
        (overlay, output)
    }
}

fn effect_of(
    PlacingRequest { name, step, cluster }: &PlacingRequest,
    site: &Site<'_>,
    overlay: &Overlay,
    is_taken: bool,
) -> Result<(Effect, Option<Replaced>)> {
    version::require(version::MOVES, store::cluster_version(site.view)?)?;
    if is_taken {
        return Err(Error::Conflict(format!("the bucket `{name}` exists already")));
    }
    if site.bucket == DIRECTORY {
        let placement = Box::new(step.first_placement(cluster, site.now)?);
        return Ok((Effect::Receive { name: name.clone(), placement }, None));
    }
    if !overlay.is_empty() && !step.follows_writes() {
        return Err(Error::Paused(BEING_MOVED));
    }
    Ok(match step.run(site, overlay.revision())? {
        Change::Place(placing, replaced) => (Effect::Place(placing), Some(replaced)),
        Change::Delete => (Effect::DeleteBucket { directory: Vec::new() }, None),
    })
}
