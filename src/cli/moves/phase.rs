//! Tells from the states of both clusters how far a move has come.

use kvdb_engine::features::moves::api::{BucketStatus, MoveStatus};
use kvdb_rows::kv::placement::{Move, Placement, State};

use super::Result;
use crate::cli::terminal::error::CliError;

/// The phase of a move.
#[derive(Debug, PartialEq)]
pub(super) enum Phase {
    /// It has not begun. The target has no such bucket, or one at this epoch that has left.
    New(Option<u64>),
    /// The target receives rows, and the source serves or is closed.
    Copying(Move),
    /// The target receives rows of a move that can no longer complete.
    Outdated(Move),
    /// The target has opened, and the source does not know yet.
    Opened(Move),
    /// The target has discarded it, and the source is still closed.
    Discarded(Move),
    /// The source knows that the bucket has left. It has its rows until this move is finished.
    Done(Option<Move>),
}

pub(super) fn bucket_of<'s>(status: &'s MoveStatus, name: &str) -> Result<&'s BucketStatus> {
    status.bucket.as_ref().ok_or_else(|| CliError::Other(format!("no such bucket: {name}")))
}

/// The bucket's placement at the target, if it has one. Fails for a target that has nothing to do with this move.
fn copy_at_target<'t>(
    name: &str,
    source: &MoveStatus,
    target: &'t MoveStatus,
) -> Result<Option<&'t Placement>> {
    let fail = |text: String| Err(CliError::Other(text));
    let original = bucket_of(source, name)?;
    if source.cluster == target.cluster {
        return fail("--to names the cluster that has the bucket".to_owned());
    }
    let copy = target.bucket.as_ref().map(|copy| (&copy.placement, copy.birth == original.birth));
    // After a restore of the target, or with the target of an earlier attempt, the source may have the only complete copy.
    if let State::Moved(of) = &original.placement.state
        && !matches!(copy, Some((copy, true)) if copy.is_serving() || copy.has_opened(of) == Some(true))
    {
        return fail("the bucket has moved, but this target does not have it. Check --to. If it has moved on, pass its current cluster. If it no longer exists in any cluster, --finish --force deletes the source's copy, and --abort --force reopens it".to_owned());
    }
    if let Some((other, false)) = copy {
        let remedy = if other.is_serving() { "delete it" } else { "use --forget" };
        return fail(format!(
            "the target has another bucket `{name}`: {remedy} there, or choose another cluster"
        ));
    }
    Ok(copy.map(|(placement, _)| placement))
}

impl Phase {
    pub(super) fn of(name: &str, source: &MoveStatus, target: &MoveStatus) -> Result<Self> {
        let fail = |text: String| Err(CliError::Other(text));
        let original = bucket_of(source, name)?;
        let copy = copy_at_target(name, source, target)?;
        let epoch = (source.cluster.clone(), original.id, original.placement.epoch);
        Ok(match (&original.placement.state, copy.map(|copy| &copy.state)) {
            (State::Serving, None | Some(State::Away | State::Moved(_))) => {
                Phase::New(copy.map(|copy| copy.epoch))
            }
            (State::Serving, Some(State::Incoming(of, _)))
                if of.source == epoch && of.target == target.cluster =>
            {
                Phase::Copying(of.clone())
            }
            (State::Serving, Some(State::Incoming(of, _))) => Phase::Outdated(of.clone()),
            (State::Serving, Some(State::Closed(_))) => {
                return fail("the move from the target to this cluster is not complete: run that command again first".to_owned());
            }
            (State::Serving, Some(_)) => {
                return fail(format!(
                    "both clusters have `{name}`, as after a restore of one: decide which is current, and delete the other"
                ));
            }
            (State::Closed(of), _) if of.target != target.cluster => {
                return fail(format!(
                    "the bucket is closed for a move to another cluster, at {}: name that in --to. If it is lost, see --abort --force",
                    of.destination.urls.join(",")
                ));
            }
            (State::Closed(of), Some(State::Incoming(incoming, _))) if incoming == of => {
                Phase::Copying(of.clone())
            }
            (State::Closed(of), _) => match copy.and_then(|copy| copy.has_opened(of)) {
                Some(true) => Phase::Opened(of.clone()),
                Some(false) => Phase::Discarded(of.clone()),
                None => {
                    return fail(
                        "the target no longer knows this move: see --abort --force".to_owned(),
                    );
                }
            },
            (State::Moved(of), Some(_)) => Phase::Done(Some(of.clone())),
            (State::Away, Some(State::Serving)) => Phase::Done(None),
            (state, _) => {
                let to = original
                    .placement
                    .destination
                    .as_ref()
                    .map(|to| format!(", and has moved to {}", to.urls.join(",")));
                return fail(format!(
                    "in the source cluster, the bucket has the state `{}`{}",
                    state.name(),
                    to.unwrap_or_default()
                ));
            }
        })
    }
}
