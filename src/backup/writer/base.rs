//! Uploads a base, and the log that is written meanwhile. A node continues a base that was interrupted.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvdb_engine::clock::{random_name, wall_ms};
use kvdb_rows::error::{Error, Result};

use super::Round;
use crate::catalog::Base;
use crate::parts::{FORMAT_ENCRYPTED, Manifest, Origin, Part, Rows, seal, unpack};
use crate::source::{Custodian, LogReader, PartStream, Source, next};
use crate::timeline::{Checked, Timeline};
use crate::unfinished::Unfinished;

/// Time between two copies of the log while a base is uploaded, so that the node need not keep it.
const LOG_EVERY: Duration = Duration::from_secs(3);
/// Time between two saves of a base's progress.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// Minimum time between two forks. Two live copies of a cluster would otherwise upload bases in turn for ever.
const FORK_EVERY: Duration = Duration::from_secs(600);
/// Maximum wait for a leader after the last part of a base, and the pause between two requests.
const LEADER_WAIT: Duration = Duration::from_secs(60);
const LEADER_PAUSE: Duration = Duration::from_millis(200);

/// A base during its upload.
struct Upload {
    base: Unfinished,
    /// The last uploaded part, unless the saved progress includes it.
    unsaved: Option<Bytes>,
}

impl<S: Source> Round<'_, S> {
    /// Adds a base, and the log after it. Starts a new timeline unless the log of this one leads to the base.
    pub(super) async fn add_base(
        &mut self,
        timeline: &mut Timeline,
        origin: Option<Origin>,
    ) -> Result<Checked> {
        if origin == Some(Origin::Fork)
            && self.writer.forked_at.is_some_and(|at| at.elapsed() < FORK_EVERY)
        {
            return Err(Error::Conflict(
                "another copy of this cluster writes to the same store: stop it".to_owned(),
            ));
        }
        let requested_at = wall_ms();
        let mut parts = self.source.copy_state().await?;
        let mut manifest = Manifest::parse(&next(&mut parts).await?.unwrap_or_default())?;
        if manifest.cluster != self.cluster {
            return Err(Error::Conflict("the node belongs to another cluster by now".to_owned()));
        }
        let mut is_first = false;
        let linked = match origin {
            None => self.copy_log(timeline, timeline.last, manifest.index).await?,
            Some(origin) => Err(origin),
        };
        match linked {
            Ok(Checked { end, .. }) => {
                manifest.tip = end.tip;
                manifest.time = timeline
                    .bases
                    .iter()
                    .fold(manifest.time, |time, base| time.max(base.manifest.time));
            }
            Err(origin) => {
                let origin =
                    if manifest.index < timeline.last.index { Origin::Fork } else { origin };
                is_first = !timeline.is_established();
                manifest.origin = timeline.is_established().then_some(origin);
                *timeline = self.begin_timeline(&mut manifest, requested_at).await?;
            }
        }
        if timeline.recipient.is_some() {
            (manifest.format, manifest.recipient) = (FORMAT_ENCRYPTED, timeline.recipient.clone());
        }
        let name =
            format!("{}/base/{:020}-{}-{}", timeline.name, manifest.index, manifest.term, nonce());
        timeline.ranges.clear();
        self.hold_log(timeline);
        let base = Unfinished { name, manifest, last_key: Bytes::new(), is_first };
        self.upload_base(timeline, base, parts).await?;
        let copied = self.copy_log(timeline, timeline.last, u64::MAX).await?;
        // The base has all that was acknowledged before the round, even if the log after it is gone.
        Ok(copied.unwrap_or(Checked { end: timeline.last, time: 0 }))
    }

    /// Completes the base that this node began earlier, if it is still needed.
    pub(super) async fn continue_base(&mut self) -> Result<()> {
        let Some(custodian) = self.source.custodian() else { return Ok(()) };
        let Some(base) = custodian.unfinished() else {
            custodian.forget();
            return Ok(());
        };
        self.writer.known = None;
        // After a gap the base is still worth having: under the same conditions, a new one might never be completed.
        if let Some(mut timeline) = base.timeline(&self.writer.store, &self.cluster).await?
            && let last = timeline.last
            && self.copy_log(&mut timeline, last, u64::MAX).await? != Err(Origin::Fork)
        {
            let parts = custodian.continue_rows(&base);
            return self.upload_base(&mut timeline, base, parts).await;
        }
        // Pruning deletes its parts. They may belong to a copy of this node's directory, too.
        custodian.forget();
        Ok(())
    }

    async fn begin_timeline(
        &mut self,
        first: &mut Manifest,
        requested_at: u64,
    ) -> Result<Timeline> {
        let log = LogReader::open(self.source, first.position()).await?.ok_or_else(purged)?;
        first.tip = log.at.tip;
        // Before a rollback, the cluster had other data than this.
        if first.time == 0 || first.origin == Some(Origin::Fork) {
            first.time = first.time.max(requested_at.min(log.pending.copied_at));
        }
        let store = &self.writer.store;
        let number =
            Timeline::list(store, &self.cluster).await?.last().map_or(1, |last| last.number + 1);
        let name = format!("{}.{number}-{}", self.cluster, nonce());
        Ok(Timeline {
            name,
            number,
            last: first.position(),
            recipient: store.keys.recipient(),
            ..Timeline::default()
        })
    }

    async fn upload_base(
        &mut self,
        timeline: &mut Timeline,
        base: Unfinished,
        parts: PartStream,
    ) -> Result<()> {
        let (custodian, mut upload) = (self.source.custodian(), Upload { base, unsaved: None });
        let uploaded = self.upload_parts(timeline, &mut upload, parts).await;
        if uploaded.is_err() {
            self.save(&mut upload);
            if custodian.and_then(|custodian| custodian.unfinished()).is_none() {
                self.discard(timeline, &upload.base).await;
            }
        }
        uploaded?;
        let Unfinished { name, manifest, is_first, .. } = upload.base;
        self.writer.store.write(&Base::manifest_name(&name), seal(&manifest)?).await?;
        custodian.inspect(|custodian| custodian.forget());
        if manifest.origin == Some(Origin::Fork) {
            self.writer.forked_at = Some(Instant::now());
        }
        let warning =
            manifest.origin.map(|why| format!("started timeline {}: {why}", timeline.number));
        self.added.warnings.extend(warning);
        self.added.is_first |= is_first;
        self.added.base = Some(manifest.clone());
        timeline.bases = vec![Base { name, manifest, written_at: wall_ms() }];
        Ok(())
    }

    async fn upload_parts(
        &mut self,
        timeline: &mut Timeline,
        upload: &mut Upload,
        mut parts: PartStream,
    ) -> Result<()> {
        let (mut log_due, mut saved_at) = (Instant::now() + LOG_EVERY, Instant::now());
        let custodian = self.source.custodian();
        // Rows that could not be read once will not be read later.
        let forget = |_: &Error| custodian.into_iter().for_each(Custodian::forget);
        while let Some(part) = next(&mut parts).await.inspect_err(forget)? {
            let stored = self.writer.store.keys.encrypt(part.clone())?;
            let (described, number) = (Part::of(&stored), upload.base.manifest.parts.len() + 1);
            self.upload(&Base::part_name(&upload.base.name, number), stored).await?;
            upload.base.manifest.parts.push(described);
            upload.unsaved = Some(part);
            let now = Instant::now();
            if now - saved_at >= SAVE_EVERY {
                self.save(upload);
                saved_at = now;
            }
            if now >= log_due {
                // A failure, as during an election, must not cost the base. The copy after the base reports it if it lasts.
                if let Err(error) = self.copy_log(timeline, timeline.last, u64::MAX).await {
                    tracing::warn!(%error, "the log was not copied; the base continues");
                }
                // Under a rate limit the log could take all of it, so the base gets as much time.
                let share = self.writer.bytes_per_second.map(|_| now.elapsed());
                log_due = Instant::now() + LOG_EVERY.max(share.unwrap_or_default());
            }
        }
        self.confirm_base(timeline).await
    }

    /// Socket buffers can hold the last 40 MiB, so the node may have found its data damaged since it sent them. If so, it
    /// rejects this request, and the base gets no manifest.
    async fn confirm_base(&self, timeline: &Timeline) -> Result<()> {
        let sender = self.source.state_sender();
        let source = sender.as_ref().unwrap_or(self.source);
        // Without a custodian, a failure discards the whole base.
        let can_wait = self.source.custodian().is_none();
        let deadline = Instant::now() + LEADER_WAIT;
        loop {
            match LogReader::open(source, timeline.last).await.map(drop) {
                Err(Error::NoLeader(_)) if can_wait && Instant::now() < deadline => {}
                result => return result,
            }
            tokio::time::sleep(LEADER_PAUSE).await;
        }
    }

    /// Saves the progress. If that fails, as on a full disk, an interruption only costs more.
    fn save(&self, Upload { base, unsaved }: &mut Upload) {
        if let Some(custodian) = self.source.custodian()
            && let Some(part) = unsaved.take()
            && let Some((key, _)) = unpack::<Rows>(&part).ok().and_then(|mut rows| rows.0.pop())
        {
            base.last_key = key;
            let _ = custodian.save(base);
        }
    }

    /// Deletes an unfinished base, so that retries do not fill the store. Pruning deletes what this cannot.
    async fn discard(&self, timeline: &Timeline, base: &Unfinished) {
        // The upload that failed may have arrived.
        let parts =
            (1..=base.manifest.parts.len() + 1).map(|number| Base::part_name(&base.name, number));
        // The log is of use only after an earlier base.
        let log = timeline.ranges.iter().filter(|_| !timeline.is_established());
        let names: Vec<_> = parts.chain(log.map(|range| range.name.clone())).collect();
        for name in names {
            if self.writer.store.remove(&name).await.is_err() {
                return;
            }
        }
    }
}

/// Keeps the names of concurrent writers apart. Later ones sort last.
fn nonce() -> String {
    format!("{:011x}{:.4}", wall_ms(), random_name())
}

fn purged() -> Error {
    Error::Conflict("the node purged its log while the base was copied: retry, or raise --keep-entries and --log-bytes-max".to_owned())
}
