//! The stages of one call, for a caller who asks where its time goes.
//!
//! A trace belongs to the task that handles a request. The executor notes when the call reaches each stage; calls without
//! a trace cost nothing but the look for one.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

tokio::task_local! {
    static TRACE: Trace;
}

/// The end of a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// The request was read, and the call waits for its bucket.
    Queued,
    /// A thread begins to run it.
    Begun,
    /// It has run, and what it wrote goes to the log.
    Ran,
    /// A majority has its writes on disk, and they are applied. Without writes: the leader was confirmed.
    Committed,
}

/// The times at which a call reached its stages.
#[derive(Clone, Debug)]
pub struct Trace(Arc<Mutex<Vec<(Stage, Instant)>>>, Instant);

impl Trace {
    /// Begins a trace.
    pub fn begin() -> Self {
        Trace(Arc::default(), Instant::now())
    }

    /// Runs the handler of a request, whose call will be traced.
    pub async fn follow<T>(self, handler: impl Future<Output = T>) -> T {
        TRACE.scope(self, handler).await
    }

    /// The trace of the running task, if it has one.
    pub(crate) fn current() -> Option<Self> {
        TRACE.try_with(Clone::clone).ok()
    }

    /// Notes that the call is at the end of a stage. A call that runs again goes through its stages again.
    pub(crate) fn reach(&self, stage: Stage) {
        let mut reached = self.0.lock();
        reached.retain(|(other, _)| *other < stage);
        reached.push((stage, Instant::now()));
    }

    /// The duration of each stage, in order. The last one ends now.
    pub fn stages(&self) -> Vec<(&'static str, Duration)> {
        let reached = self.0.lock();
        let (mut since, mut stages) = (self.1, Vec::new());
        for (stage, at) in reached.iter() {
            let name = match stage {
                Stage::Queued => "read",
                Stage::Begun => "wait",
                Stage::Ran => "run",
                Stage::Committed => "commit",
            };
            stages.push((name, at.saturating_duration_since(since)));
            since = *at;
        }
        stages.push(("answer", since.elapsed()));
        stages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_call_that_runs_again_has_each_stage_once() {
        assert!(Trace::current().is_none());
        let trace = Trace::begin();
        let same = trace.clone();
        same.follow(async {
            let trace = Trace::current().unwrap();
            for stage in [Stage::Queued, Stage::Begun, Stage::Ran, Stage::Begun, Stage::Ran] {
                trace.reach(stage);
            }
            trace.reach(Stage::Committed);
        })
        .await;
        let names: Vec<_> = trace.stages().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["read", "wait", "run", "commit", "answer"]);
    }
}
