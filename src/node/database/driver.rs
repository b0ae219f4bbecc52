//! Drives the work that the leader does for buckets in steps, such as sweeps and jobs.
//!
//! A kind of work supplies its [`Work::step`], a test that finds it in a bucket, and a stream of wakeups. The driver scans all
//! buckets when this node begins to lead, and runs one task for each bucket with work. So a bucket whose steps fail or hang
//! delays no other. The tasks end with the term: all that a later leader needs must be in the replicated state.

use std::collections::HashMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, Stream, StreamExt};
use kvdb_replica::storage::DAMAGED;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::{BucketId, BucketMeta, SharedView, store};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::Database;

/// The pause after a failed step. It doubles with each further failure, up to the maximum.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(100);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The state of a bucket's work after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The next step follows at once.
    More,
    /// The next step follows after this time, a wakeup, or [`Work::advanced`].
    Wait(Duration),
    /// Nothing is left until the next wakeup.
    Done,
}

/// One kind of work in one bucket.
pub trait Work: Send + 'static {
    /// The content of a wakeup.
    type News: Default + Send + 'static;

    /// Combines wakeups that no step has seen yet.
    fn merge(_news: &mut Self::News, _later: Self::News) {}

    /// Takes one step. It is retried after an error, unless the bucket is gone.
    fn step(&mut self, news: Self::News) -> impl Future<Output = Result<Progress>> + Send;

    /// Waits until something that a step began has ended. Cancelling it must lose nothing.
    fn advanced(&mut self) -> impl Future<Output = ()> + Send {
        std::future::pending()
    }
}

/// Returns true if a new leader must take a step in this bucket.
pub(crate) type HasWork = fn(&Database, &SharedView, BucketId, &BucketMeta) -> Result<bool>;

impl Database {
    /// Drives one kind of work until it is dropped. `wakeups` is first polled after one scan.
    pub async fn drive<W: Work>(
        &self,
        has_work: HasWork,
        wakeups: BoxStream<'_, (BucketId, W::News)>,
        start: impl Fn(BucketId) -> W,
    ) {
        let (found, is_complete) = self.scan(has_work).await;
        // Without a complete scan, work that has no wakeup would never be done.
        let rescans = stream::unfold(is_complete, |is_complete| async move {
            if is_complete {
                return None;
            }
            tokio::time::sleep(RETRY_PAUSE_MAX).await;
            Some(self.scan(has_work).await)
        });
        let found = stream::iter([found]).chain(rescans).flat_map(stream::iter);
        let wakeups =
            stream::select(found.map(|bucket| (bucket, W::News::default())), wakeups).boxed();
        let database = self.clone();
        let report = move |error: &Error| database.0.host.stop_if_corrupt(error);
        run(wakeups, start, report, &self.0.host.clients).await;
    }

    /// Returns the buckets with work, and false if some bucket could not be looked at.
    async fn scan(&self, has_work: HasWork) -> (Vec<BucketId>, bool) {
        let database = self.clone();
        let scan = tokio::task::spawn_blocking(move || {
            let (view, mut found, mut is_complete) = (database.0.state.view(), Vec::new(), true);
            for bucket in store::each_bucket(&*view) {
                match bucket {
                    // After an error, the bucket's own task retries and reports it.
                    Ok((id, meta)) if has_work(&database, &view, id, &meta).unwrap_or(true) => {
                        found.push(id)
                    }
                    Ok(_) => {}
                    Err(error) => {
                        database.0.host.stop_if_corrupt(&error);
                        is_complete = false;
                        // The scan can go on past a row that does not decode, but not past an error of the disk.
                        if !matches!(error, Error::Corrupt { what, .. } if what != DAMAGED) {
                            break;
                        }
                    }
                }
            }
            (found, is_complete)
        });
        scan.await.unwrap_or_default()
    }
}

/// The wakeups that a bucket's task has not seen yet.
#[derive(Default)]
struct Inbox<N> {
    news: Mutex<Option<N>>,
    changed: Notify,
}

/// Keeps a task for each bucket from its wakeup until its work is done.
async fn run<W: Work>(
    wakeups: impl Stream<Item = (BucketId, W::News)>,
    start: impl Fn(BucketId) -> W,
    report: impl Fn(&Error) + Clone + Send + 'static,
    runtime: &Handle,
) {
    let mut wakeups = pin!(wakeups.fuse());
    let (mut inboxes, mut tasks) = (HashMap::<_, Arc<Inbox<W::News>>>::new(), JoinSet::new());
    loop {
        let (bucket, news) = tokio::select! {
            Some(wakeup) = wakeups.next() => wakeup,
            // A wakeup may have come while the task ended.
            Some(Ok(bucket)) = tasks.join_next() => {
                match inboxes.remove(&bucket).and_then(|inbox| inbox.news.lock().take()) {
                    Some(news) => (bucket, news),
                    None => continue,
                }
            }
            else => return,
        };
        let is_new = !inboxes.contains_key(&bucket);
        let inbox = inboxes.entry(bucket).or_default();
        W::merge(inbox.news.lock().get_or_insert_default(), news);
        if is_new {
            let steps = take_steps(start(bucket), Arc::clone(inbox), report.clone());
            tasks.spawn_on(futures::FutureExt::map(steps, move |()| bucket), runtime);
        } else {
            inbox.changed.notify_one();
        }
    }
}

async fn take_steps<W: Work>(mut work: W, inbox: Arc<Inbox<W::News>>, report: impl Fn(&Error)) {
    let mut retry_pause = None;
    loop {
        // Taken before the step reads the state, which therefore has all that the news name.
        let news = inbox.news.lock().take().unwrap_or_default();
        let (failed_before, result) = (retry_pause.take(), work.step(news).await);
        let wait = match result {
            Ok(Progress::Done) | Err(Error::NotFound { what: Missing::Bucket, .. }) => return,
            // The step that lets the bucket serve again wakes its work.
            Err(Error::Paused(_) | Error::Moved(_)) => return,
            Ok(Progress::More) => continue,
            Ok(Progress::Wait(time)) => time,
            Err(error) => {
                // One report for a series of failures, unless the node must stop.
                if failed_before.is_none() || matches!(error, Error::Corrupt { what: DAMAGED, .. })
                {
                    report(&error);
                }
                let pause = failed_before.map_or(RETRY_PAUSE_MIN, |pause: Duration| pause * 2);
                *retry_pause.insert(pause.min(RETRY_PAUSE_MAX))
            }
        };
        tokio::select! {
            () = inbox.changed.notified() => {}
            () = tokio::time::sleep(wait) => {}
            () = work.advanced() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
    use tokio::sync::oneshot;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;

    type Step = (u64, u32, oneshot::Sender<Result<Progress>>);

    /// Each step shows its bucket and the sum of its wakeups to the test, which chooses the result.
    struct Remote(u64, UnboundedSender<Step>);

    impl Work for Remote {
        type News = u32;

        fn merge(news: &mut u32, later: u32) {
            *news += later;
        }

        async fn step(&mut self, news: u32) -> Result<Progress> {
            let (sender, result) = oneshot::channel();
            self.1.send((self.0, news, sender)).unwrap();
            result.await.unwrap()
        }
    }

    struct Driven {
        wakeups: UnboundedSender<(BucketId, u32)>,
        steps: UnboundedReceiver<Step>,
        reports: UnboundedReceiver<Error>,
        task: tokio::task::JoinHandle<()>,
    }

    impl Driven {
        fn start() -> Self {
            let ((wakeups, woken), (step, steps), (report, reports)) =
                (unbounded_channel(), unbounded_channel(), unbounded_channel());
            let task = tokio::spawn(async move {
                let start = move |bucket: BucketId| Remote(bucket.0, step.clone());
                let report = move |error: &Error| report.send(error.clone()).unwrap();
                run(UnboundedReceiverStream::new(woken), start, report, &Handle::current()).await;
            });
            Driven { wakeups, steps, reports, task }
        }

        fn wake(&self, bucket: u64, news: u32) {
            self.wakeups.send((BucketId(bucket), news)).unwrap();
        }

        async fn step(&mut self, bucket: u64, news: u32) -> oneshot::Sender<Result<Progress>> {
            let step = tokio::time::timeout(Duration::from_secs(30), self.steps.recv());
            let step = step.await.unwrap().unwrap();
            assert_eq!((step.0, step.1), (bucket, news));
            step.2
        }

        /// Waits until every task has ended, and returns the number of reports.
        async fn finish(mut self) -> usize {
            drop(self.wakeups);
            assert!(self.steps.recv().await.is_none(), "a step too many");
            self.task.await.unwrap();
            self.reports.len()
        }
    }

    #[tokio::test]
    async fn a_bucket_that_fails_or_hangs_stops_no_other() {
        let mut driven = Driven::start();
        let failure = || Err(Error::corrupt("due row", "it names no job"));
        driven.wake(1, 0);
        driven.step(1, 0).await.send(failure()).unwrap();
        driven.step(1, 0).await.send(failure()).unwrap();
        let hanging = driven.step(1, 0).await;
        driven.wake(2, 0);
        for progress in [Progress::More, Progress::Wait(Duration::from_millis(1)), Progress::Done] {
            driven.step(2, 0).await.send(Ok(progress)).unwrap();
        }
        hanging.send(Err(Error::not_found(Missing::Bucket, "1"))).unwrap();
        assert_eq!(driven.finish().await, 1);
    }

    #[tokio::test]
    async fn no_wakeup_is_lost_while_a_step_runs_or_the_task_ends() {
        let mut driven = Driven::start();
        driven.wake(1, 1);
        let mut running = driven.step(1, 1).await;
        for progress in [Progress::Wait(Duration::from_secs(3600)), Progress::Done] {
            driven.wake(1, 2);
            driven.wake(1, 3);
            // Wakeups are taken in order, so both have arrived once this one has.
            driven.wake(9, 0);
            driven.step(9, 0).await.send(Ok(Progress::Done)).unwrap();
            running.send(Ok(progress)).unwrap();
            running = driven.step(1, 5).await;
        }
        running.send(Ok(Progress::Done)).unwrap();
        assert_eq!(driven.finish().await, 0);
    }
}
