//! Sends the steps of a move to the two clusters.

use std::cell::Cell;

use kvdb_engine::api::ErrorCode;
use kvdb_engine::clock::ClockAndRandom;
use kvdb_engine::features::moves::api::{BucketStatus, FetchRows, MoveStatus, Step};
use kvdb_rows::kv::placement::{Cursor, Destination, Move, Progress, State};

use super::Result;
use super::patience::{Patience, wait_for_backup};
use super::phase::{Phase, bucket_of};
use crate::cli::client::{Client, ClientError};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{confirm, note};
use crate::cli::terminal::progress::ProgressLine;
use crate::cli::terminal::shell::quoted;

/// The source closes once the remaining changes are at most this large, or after this many loads that have caught up.
const CUTOVER_BYTES_MAX: usize = 256 << 10;
const CATCH_UPS_MAX: u32 = 10;
/// Maximum loads in a row that have only changes and do not catch up.
const LAGGING_LOADS_MAX: u32 = 500;
/// A copy starts again if the source has purged the log that it needs.
const RESTARTS_MAX: u32 = 5;

/// One run of `kvdb bucket move`.
pub(super) struct Mover<'m> {
    pub(super) bucket: &'m str,
    pub(super) source: &'m Client,
    pub(super) target: Client,
    pub(super) urls: Vec<String>,
    /// `None` keeps the choice of an earlier run.
    pub(super) forwards: Option<bool>,
    pub(super) is_confirmed: bool,
    /// True from the moment at which the source may be closed.
    pub(super) is_closing: Cell<bool>,
}

impl Mover<'_> {
    pub(super) fn confirm(&self, question: &str) -> Result<()> {
        if self.is_confirmed { Ok(()) } else { confirm(question) }
    }

    /// Reads the states of the source and the target.
    pub(super) async fn read(&self) -> Result<(Phase, MoveStatus, MoveStatus)> {
        let source = self.source.move_status(self.bucket).await?;
        let target = self.target.move_status(self.bucket).await.map_err(of_target)?;
        Ok((Phase::of(self.bucket, &source, &target)?, source, target))
    }

    pub(super) async fn at_source(&self, step: Step) -> Result<BucketStatus> {
        bucket_of(&self.source.move_step(self.bucket, &step).await?, self.bucket).cloned()
    }

    async fn at_target(&self, step: Step) -> Result<BucketStatus> {
        bucket_of(&self.target.move_step(self.bucket, &step).await?, self.bucket).cloned()
    }

    fn destination(&self, earlier: Option<&Destination>) -> Destination {
        Destination {
            urls: self.urls.clone(),
            forwards: self.forwards.unwrap_or(earlier.is_some_and(|earlier| earlier.forwards)),
        }
    }

    /// Takes the move from any phase to its end.
    pub(super) async fn complete(&self) -> Result<()> {
        let (patience, line) = (Patience::default(), ProgressLine::new());
        while !patience.repeat(async || self.advance(&patience, &line).await).await? {}
        Ok(())
    }

    /// Takes the steps of the current phase. Returns true after the last.
    async fn advance(&self, patience: &Patience, line: &ProgressLine) -> Result<bool> {
        let (phase, source, target) = self.read().await?;
        let original = bucket_of(&source, self.bucket)?;
        self.is_closing
            .set(self.is_closing.get() || matches!(original.placement.state, State::Closed(_)));
        match phase {
            Phase::New(epoch) => {
                let of = Move {
                    id: ClockAndRandom::default().seed(),
                    source: (source.cluster.clone(), original.id, original.placement.epoch),
                    target: target.cluster,
                    destination: self.destination(None),
                };
                self.at_target(Step::Prepare { of, birth: original.birth.clone(), epoch }).await?;
            }
            Phase::Outdated(of) => _ = self.at_target(Step::Discard(of)).await?,
            Phase::Discarded(of) => _ = self.at_source(Step::Reopen(of)).await?,
            Phase::Copying(of) => {
                let mut copy = Copy {
                    mover: self,
                    of: &of,
                    target: bucket_of(&target, self.bucket)?.clone(),
                    patience,
                    line,
                };
                let closed = copy.run(original.clone()).await?;
                return self.confirm_opening(&closed, Some(of)).await.map(|()| true);
            }
            Phase::Opened(of) => {
                return self.confirm_opening(original, Some(of)).await.map(|()| true);
            }
            Phase::Done(of) => return self.confirm_opening(original, of).await.map(|()| true),
        }
        Ok(false)
    }

    /// Tells the source where the bucket is, and reports the result.
    async fn confirm_opening(&self, source: &BucketStatus, of: Option<Move>) -> Result<()> {
        let has_rows = of.is_some();
        let to = self.destination(
            source.placement.destination.as_ref().or(of.as_ref().map(|of| &of.destination)),
        );
        let (bucket, urls) = (self.bucket, to.urls.join(","));
        let mut report = format!("`{bucket}` is now at {urls}");
        if source.placement.destination.as_ref() != Some(&to) {
            let confirmed = self.at_source(Step::Confirm(of, to.clone())).await?;
            if let State::Closed(_) = source.placement.state {
                report += &format!(
                    ", after a pause of {} ms",
                    confirmed.placement.changed_at.saturating_sub(source.placement.changed_at)
                );
            }
        }
        note(&report);
        note(&match to.forwards {
            true => format!(
                "the source forwards its requests, and counts them in kvdb_moved_requests_total{{bucket_number=\"{}\"}}",
                source.id.0
            ),
            false => {
                "the source responds to its requests with 421: point clients and DNS to the target"
                    .to_owned()
            }
        });
        if has_rows {
            note(&format!(
                "to free the space at the source: kvdb bucket move {bucket}{} --to {} --finish",
                self.source.printed_options(),
                quoted(&urls)
            ));
        }
        Ok(())
    }

    /// Undoes the move, unless the target has opened. Returns true if the bucket has moved.
    pub(super) async fn settle(&self) -> Result<bool> {
        let attempt = async || {
            let (phase, source, _) = self.read().await?;
            let original = bucket_of(&source, self.bucket)?;
            match phase {
                Phase::Copying(of) => {
                    self.at_target(Step::Discard(of.clone())).await?;
                    // Also if the source still serves: a delayed step must not close it.
                    self.at_source(Step::Reopen(of)).await?;
                }
                Phase::Discarded(of) => _ = self.at_source(Step::Reopen(of)).await?,
                Phase::Outdated(of) => _ = self.at_target(Step::Discard(of)).await?,
                Phase::New(_) => {}
                Phase::Opened(of) => {
                    return self.confirm_opening(original, Some(of)).await.map(|()| true);
                }
                Phase::Done(_) => return Ok(true),
            }
            Ok(false)
        };
        Patience::default().repeat(attempt).await
    }

    pub(super) async fn abort(&self) -> Result<()> {
        if self.settle().await? {
            return Err(CliError::Other("the target has opened, and may have writes: to undo the move, move the bucket back".to_owned()));
        }
        note(&format!(
            "the source serves `{0}`, and {1} has none of its rows. If the name is still reserved there, free it with the target's admin key: `kvdb bucket move {0}{2} --forget`",
            self.bucket,
            self.urls.join(","),
            self.target.printed_options()
        ));
        Ok(())
    }

    /// Deletes the source's rows. Until both backups have the move, a restore of either cluster could need them.
    pub(super) async fn finish(&self) -> Result<()> {
        let (phase, source, target) = self.read().await?;
        let of = match phase {
            Phase::Done(Some(of)) => of,
            Phase::Done(None) => {
                note("the move is already finished");
                return Ok(());
            }
            _ => {
                return Err(CliError::Other(
                    "the move is not complete: run the command without --finish first".to_owned(),
                ));
            }
        };
        self.confirm(&format!("Delete the rows of `{}` at the source?", self.bucket))?;
        for (name, client, status) in
            [("source", self.source, source), ("target", &self.target, target)]
        {
            let moved_at = bucket_of(&status, self.bucket)?.placement.changed_at.min(status.now);
            let lacks_move =
                |status: &MoveStatus| status.backed_up_until.is_some_and(|until| until <= moved_at);
            if lacks_move(&status) {
                let is_behind = async || Ok(lacks_move(&client.move_status(self.bucket).await?));
                let failure =
                    async || Ok(client.status().await?.backup.and_then(|backup| backup.failure));
                wait_for_backup(name, is_behind, failure).await?;
            }
        }
        let finish = async || match self.read().await?.0 {
            Phase::Done(None) => Ok(()),
            _ => self.at_source(Step::Finish(of.clone())).await.map(drop),
        };
        Patience::default().repeat(finish).await?;
        note(&format!(
            "the source has deleted the rows of `{}`, and still reserves its name",
            self.bucket
        ));
        Ok(())
    }
}

pub(super) fn rejects_key(error: &ClientError) -> bool {
    matches!(error.code(), Some(ErrorCode::Unauthorized | ErrorCode::Forbidden))
}

/// The usual advice for a rejected key would name the source's option.
pub(super) fn of_target(error: ClientError) -> CliError {
    match rejects_key(&error) {
        true => CliError::Other(
            "the target rejects the key: pass its admin key in KVDB_TO_ADMIN_KEY or --to-admin-key"
                .to_owned(),
        ),
        false => error.into(),
    }
}

/// Frees the name of a bucket that has left, or whose source will never complete its move.
pub(super) async fn forget(client: &Client, bucket: &str, is_confirmed: bool) -> Result<()> {
    let status = client.move_status(bucket).await?;
    let placement = &bucket_of(&status, bucket)?.placement;
    let question = match &placement.state {
        State::Away => format!(
            "Free the name `{bucket}`? A new bucket of that name would get the requests of old clients."
        ),
        State::Incoming(..) => format!(
            "Delete the partial copy of `{bucket}`? If the source still has the bucket, use --abort there instead."
        ),
        state => {
            return Err(CliError::Other(format!(
                "the bucket has the state `{}` here: only one whose move is finished can be forgotten",
                state.name()
            )));
        }
    };
    if !is_confirmed {
        confirm(&question)?;
    }
    let mut epoch = placement.epoch;
    if let State::Incoming(of, _) = &placement.state {
        let discarded = client.move_step(bucket, &Step::Discard(of.clone())).await?;
        epoch = bucket_of(&discarded, bucket)?.placement.epoch;
    }
    client.move_step(bucket, &Step::Forget(epoch)).await?;
    Ok(())
}

/// The copy of a move, up to the opening of the target.
struct Copy<'c> {
    mover: &'c Mover<'c>,
    of: &'c Move,
    target: BucketStatus,
    patience: &'c Patience,
    line: &'c ProgressLine,
}

impl Copy<'_> {
    /// Returns the closed source.
    async fn run(&mut self, mut source: BucketStatus) -> Result<BucketStatus> {
        if source.placement.is_serving() {
            self.bind_hosts(&source).await?;
            let mut catch_ups = 0;
            while self.catch_up(&source).await? > CUTOVER_BYTES_MAX && catch_ups < CATCH_UPS_MAX {
                catch_ups += 1;
            }
            self.mover.is_closing.set(true);
            source = self.mover.at_source(Step::Close(self.of.clone())).await?;
        }
        self.catch_up(&source).await?;
        self.bind_hosts(&source).await?;
        self.mover.at_target(Step::Open(self.of.clone(), source.meta.clone())).await?;
        Ok(source)
    }

    /// Without its binding, a host would serve the target's data API.
    async fn bind_hosts(&mut self, source: &BucketStatus) -> Result<()> {
        let Mover { target, bucket, .. } = self.mover;
        for host in source.hosts.iter().filter(|host| !self.target.hosts.contains(host)) {
            target.bind_host(host, Some(bucket)).await?;
        }
        // A bucket that returns still has the bindings that it left with.
        for host in self.target.hosts.iter().filter(|host| !source.hosts.contains(host)) {
            target.bind_host(host, None).await?;
            note(&format!("the target has unbound {host}, which the source does not bind"));
        }
        self.target.hosts.clone_from(&source.hosts);
        Ok(())
    }

    fn progress(&self) -> Result<&Progress> {
        match &self.target.placement.state {
            State::Incoming(of, progress) if of == self.of => Ok(progress),
            _ => Err(CliError::Other("another command has ended the move".to_owned())),
        }
    }

    /// Loads until the target has a state of the source. Returns the size of the last load.
    async fn catch_up(&mut self, source: &BucketStatus) -> Result<usize> {
        let Mover { source: client, bucket, .. } = self.mover;
        let (mut lagging, mut restarts) = (0, 0);
        while lagging < LAGGING_LOADS_MAX {
            let step = client
                .move_rows(bucket, &FetchRows(self.of.clone(), self.progress()?.clone()))
                .await?;
            let Step::Load(load) = &step else {
                return Err(CliError::Other("the source has sent no rows".to_owned()));
            };
            if load.range.0 == Cursor::Start && self.progress()?.cursor != Cursor::Start {
                let cause = "the source has purged the log that the copy needs";
                restarts += 1;
                if restarts > RESTARTS_MAX {
                    return Err(CliError::Other(format!(
                        "{cause}, {restarts} times: check its disk space, or move at a quieter time"
                    )));
                }
                note(&format!("{cause}, so all rows are compared again"));
            }
            let (bytes, is_last) = (load.bytes(), load.is_last);
            lagging =
                if load.page.is_empty() && !load.changes.is_empty() { lagging + 1 } else { 0 };
            if !(is_last && bytes == 0 && load.range.0 == Cursor::End) {
                self.target = self.mover.at_target(step).await?;
            }
            if source.placement.is_serving() && !is_last {
                self.patience.note_progress();
            }
            let (done, all) = (self.target.meta.counts, source.meta.counts);
            self.line.show(&format!(
                "move: {} of {} keys, {} of {} MiB",
                done.keys,
                all.keys,
                done.bytes >> 20,
                all.bytes >> 20
            ));
            if is_last && self.progress()?.cursor == Cursor::End {
                return Ok(bytes);
            }
        }
        Err(CliError::Other("clients write faster than the move copies: run it nearer to the clusters, or at a quieter time".to_owned()))
    }
}
