//! Runs a step of a move or an in-place restore.
//!
//! The overlay cannot show the effect of such a step. So until it is applied, the bucket's other requests are rejected as retryable.

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::placement::{BEING_MOVED, State};
use kvdb_rows::kv::{
    BucketMeta, Counts, DIRECTORY, Effect, Placement, Placing, Replaced, Row, Table, Write,
};

use crate::access::authority::grant;
use crate::eval::context::{Context, Ran};
use crate::eval::output::{Evaluation, Output, Written};
use crate::eval::request::{BucketRequest, PlacingRequest};
use crate::features::moves::{Change, Site, Step};
use crate::operations::operation::Operation;
use crate::policy::Credential;
use crate::transaction::Transaction;
use crate::transaction::overlay::Overlay;
use crate::values::response::Response;

pub(crate) fn place(
    cx: &Context<'_>,
    mut txn: Transaction,
    request: &PlacingRequest,
) -> Evaluation {
    let is_taken = txn.row(&Row::bucket(&request.name)).map(|row| row.is_some());
    let (now, overlay) = (txn.now(), txn.finish().overlay);
    let site =
        Site { cluster: &request.cluster, bucket: cx.bucket, meta: cx.meta, view: &**cx.view, now };
    let output = match is_taken.and_then(|is_taken| effect_of(request, &site, &overlay, is_taken)) {
        Ok((effect, replaced)) => {
            // A bucket's time never goes back, or an expired key would return.
            let now =
                if let Step::Open(_, source) = &request.step { now.max(source.now) } else { now };
            let command = cx.command(&overlay, now, replaced, effect);
            Output::Wrote(Written { command, delta: Counts::default() }, Ok(Response::text("")))
        }
        Err(error) => Output::Read(Err(error.into())),
    };
    Evaluation::new(overlay, output)
}

fn effect_of(
    PlacingRequest { name, step, cluster }: &PlacingRequest,
    site: &Site<'_>,
    overlay: &Overlay,
    is_taken: bool,
) -> Result<(Effect, Option<Replaced>)> {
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
        Change::Delete => {
            (Effect::DeleteBucket { directory: Vec::from_iter(last_destination(site)) }, None)
        }
    })
}

/// Records where a forgotten bucket went. An earlier source would otherwise take it for deleted, and could reopen its own copy.
fn last_destination(site: &Site<'_>) -> Option<Write> {
    site.meta.placement().destination.as_ref().map(|to| Write {
        row: Row::named(Table::Forgotten, &site.birth().name()),
        value: Some(to.urls.join(",").into()),
    })
}

/// Fails if the bucket's placement does not allow a request to run.
pub(crate) fn admit(request: &BucketRequest, meta: &BucketMeta, overlay: &Overlay) -> Result<()> {
    match request {
        _ if overlay.is_placing() => Err(Error::Paused("it is being moved or restored")),
        BucketRequest::Place(_) => Ok(()),
        // A restore keeps the policy, so the owner can still be told from others.
        BucketRequest::Operation(Operation::DeleteBucket, ..)
            if matches!(meta.placement().state, State::Restoring(..)) =>
        {
            Ok(())
        }
        _ => meta.check_serving(),
    }
}

pub(crate) fn raise_revision(
    cx: &Context<'_>,
    txn: &mut Transaction,
    above: u64,
    credential: &Credential,
) -> Result<Ran> {
    Operation::DeleteBucket.check_authority(&grant(txn, credential)?)?;
    if txn.read_revision() > above {
        return Ok(Ran::Responded(Response::text("")));
    }
    let revision = above + 1;
    let placement = Placement { history_start: revision, ..cx.meta.placement().clone() };
    let placing = Placing { placement, revision, ..Placing::default() };
    Ok(Ran::WithEffect(Response::text(""), Effect::Place(Box::new(placing))))
}
