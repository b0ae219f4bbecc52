//! Ends a move without its target: `--abort --force` and `--finish --force`.

use futures::future::try_join_all;
use kvdb_engine::api::ErrorCode;
use kvdb_engine::features::moves::api::{MoveStatus, Step};
use kvdb_rows::kv::placement::{Move, Placement, State};

use super::Result;
use super::driver::{Mover, of_target, rejects_key};
use super::phase::{Phase, bucket_of};
use crate::cli::client::ClientError;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::note;

/// The action for which the target must be lost.
#[derive(Clone, Copy, PartialEq)]
enum Forced {
    Finish,
    Abort,
    AbortDespiteMoves,
}

impl Mover<'_> {
    /// Returns the move for which the source keeps its rows, provided that the target is unreachable or does not know it.
    async fn lost_move(&self, action: Forced) -> Result<Move> {
        let source = self.source.move_status(self.bucket).await?;
        let (State::Closed(of) | State::Moved(of)) =
            &bucket_of(&source, self.bucket)?.placement.state
        else {
            return Err(CliError::Other(
                "the source has no closed copy of the bucket: omit --force".to_owned(),
            ));
        };
        // The silence of a mistyped URL would prove nothing about the target.
        let recorded = &bucket_of(&source, self.bucket)?
            .placement
            .destination
            .as_ref()
            .unwrap_or(&of.destination)
            .urls;
        if !recorded.iter().all(|url| self.urls.contains(url)) {
            return Err(CliError::Other(format!(
                "--force must ask all nodes to which the bucket was moved: pass --to {}, and add any new URLs of that cluster",
                recorded.join(",")
            )));
        }
        try_join_all(self.urls.iter().map(|url| self.check_lost(url, &source, action))).await?;
        Ok(of.clone())
    }

    /// Fails if a URL leads to the target, or if the failure to reach it may be this command's own.
    async fn check_lost(&self, url: &String, source: &MoveStatus, action: Forced) -> Result<()> {
        let doubt = match self.target.only_at(url).move_status(self.bucket).await {
            Ok(target) if target.cluster == source.cluster => {
                "leads to the source from here".to_owned()
            }
            Ok(target) if self.needs_no_force(source, &target, action) => {
                return Err(CliError::Other(
                    "the target is not lost, and knows the move: omit --force".to_owned(),
                ));
            }
            Err(error) if rejects_key(&error) => return Err(of_target(error)),
            Ok(target) if action != Forced::Finish => {
                return self.check_not_passed_on(url, source, target, action).await;
            }
            Ok(_) => return Ok(()),
            Err(ClientError::Unreachable { tls: None, .. }) => {
                match self
                    .source
                    .probe_forwarding(self.bucket, std::slice::from_ref(url), None)
                    .await
                {
                    Err(error) if error.code() == Some(ErrorCode::Conflict) => return Ok(()),
                    probed => probed
                        .map(|()| "responds to the source, but not to this machine".to_owned())?,
                }
            }
            Err(error) => format!("responds ({error})"),
        };
        let remedy = "check the connection and --ca, or stop that node for good";
        Err(CliError::Other(format!("the target may not be lost, because {url} {doubt}: {remedy}")))
    }

    /// Returns true if the target knows the move. For an abort it must also have the rows, or the bucket could not move back.
    fn needs_no_force(&self, source: &MoveStatus, target: &MoveStatus, action: Forced) -> bool {
        let has_left =
            target.bucket.as_ref().is_some_and(|copy| matches!(copy.placement.state, State::Away));
        match Phase::of(self.bucket, source, target) {
            Ok(Phase::Opened(_) | Phase::Done(_)) if has_left => action == Forced::Finish,
            phase => phase.is_ok(),
        }
    }

    /// Fails if the cluster at a URL serves the bucket, or has passed it on to another.
    async fn check_not_passed_on(
        &self,
        url: &str,
        source: &MoveStatus,
        target: MoveStatus,
        action: Forced,
    ) -> Result<()> {
        let birth = &bucket_of(source, self.bucket)?.birth;
        let next = match target
            .bucket
            .filter(|copy| copy.birth == *birth)
            .map(|copy| copy.placement)
        {
            Some(Placement { state: State::Serving | State::Restoring(..), .. }) => {
                return Err(CliError::Other(format!(
                    "the target is not lost, because {url} has the bucket: delete it there first"
                )));
            }
            _ if action == Forced::AbortDespiteMoves => return Ok(()),
            Some(Placement { state: State::Closed(of), .. }) => Some(of.destination.urls.join(",")),
            Some(Placement { destination: Some(to), .. }) => Some(to.urls.join(",")),
            _ => self.target.only_at(url).forgotten_destination(self.bucket, birth).await?,
        };
        let Some(next) = next else {
            note(&format!(
                "warning: {url} responds, but has no trace of the bucket. Make sure that no other cluster serves it"
            ));
            return Ok(());
        };
        Err(CliError::Other(format!(
            "the bucket has moved on from {url} to {next}, which may still serve it. To get it back, move it from there. If no cluster has it any more, add --ignore-later-moves"
        )))
    }

    /// Deletes the source's rows although the target does not have the bucket.
    pub(super) async fn force_finish(&self) -> Result<()> {
        let of = self.lost_move(Forced::Finish).await?;
        self.confirm("Delete the rows at the source? They may be the only copy of the bucket.")?;
        // Fails while the source is closed, because the target may never have opened.
        self.at_source(Step::Finish(of)).await?;
        note(&format!("the source has deleted the rows of `{}`", self.bucket));
        Ok(())
    }

    /// Reopens the source without the target's consent.
    pub(super) async fn force_abort(&self, ignores_later_moves: bool) -> Result<()> {
        let action = if ignores_later_moves { Forced::AbortDespiteMoves } else { Forced::Abort };
        let of = self.lost_move(action).await?;
        self.confirm("Reopen the source? Writes at the target are lost. If the target ever returns, both clusters may accept writes.")?;
        self.at_source(Step::Reclaim(of)).await?;
        note(&format!("the source serves `{}` again", self.bucket));
        Ok(())
    }
}
