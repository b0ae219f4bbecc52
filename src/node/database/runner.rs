//! Runs periodic tasks. A task supplies one round; the runner owns intervals, leadership and shutdown.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use kvdb_replica::raft::Leadership;
use tokio::sync::watch::Receiver;

use crate::config::{Intervals, Task};

/// The nodes on which a task runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RunOn {
    /// All of them.
    AnyNode,
    /// All of them, and at once when the leader changes.
    AnyNodeAndElection,
    /// The leader while it may serve. A round is cancelled when that ends.
    Leader,
}

/// The pause after a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// The task's interval.
    Interval,
    /// This time, if it is shorter.
    Within(Duration),
    /// This time, if it is longer.
    NotBefore(Duration),
}

/// One round of a task, with its context and the state that it keeps between rounds. It may be cancelled at any `await`.
pub type Round<C, S> = for<'r> fn(&'r C, &'r mut S) -> BoxFuture<'r, Next>;

/// Starts tasks that share a context.
#[derive(Clone)]
pub struct Runner<C> {
    pub(super) context: C,
    pub(super) intervals: Intervals,
    pub(super) stopping: Receiver<bool>,
    pub(super) leadership: Receiver<Leadership>,
    pub(super) ready_term: Receiver<Option<u64>>,
}

impl<C: Clone + Send + Sync + 'static> Runner<C> {
    /// Runs a task on the current runtime, from now until the node stops.
    pub fn spawn<S: Default + Send + 'static>(&self, task: Task, on: RunOn, round: Round<C, S>) {
        let (runner, mut stopping) = (self.clone(), self.stopping.clone());
        // Boxed, so that tokio's code for a task is compiled once for all of them.
        tokio::spawn(FutureExt::boxed(async move {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|stopping| *stopping) => {}
                () = runner.repeat(task, on, round) => {}
            }
        }));
    }

    async fn repeat<S: Default>(mut self, task: Task, on: RunOn, round: Round<C, S>) {
        let (interval, mut state) = (self.intervals.of(task), S::default());
        while on != RunOn::Leader || self.ready_term.wait_for(Option::is_some).await.is_ok() {
            self.leadership.mark_unchanged();
            let round_and_pause = async {
                let pause = match round(&self.context, &mut state).await {
                    Next::Interval => interval,
                    Next::Within(time) => time.min(interval),
                    Next::NotBefore(time) => time.max(interval),
                };
                tokio::select! {
                    () = tokio::time::sleep(pause) => {}
                    Ok(()) = self.leadership.changed(), if on == RunOn::AnyNodeAndElection => {}
                }
            };
            tokio::select! {
                () = round_and_pause => {}
                Ok(()) = self.ready_term.changed(), if on == RunOn::Leader => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::watch::Sender;

    use super::*;

    #[tokio::test]
    async fn tasks_follow_leadership_and_end_with_the_node() {
        let (stop, leadership, term) =
            (Sender::new(false), Sender::new(Leadership::default()), Sender::new(None));
        let counts = [RunOn::AnyNode, RunOn::AnyNodeAndElection, RunOn::Leader].map(|on| {
            let runner = Runner {
                context: Sender::new(0),
                intervals: Intervals::parse("address=1h").unwrap(),
                stopping: stop.subscribe(),
                leadership: leadership.subscribe(),
                ready_term: term.subscribe(),
            };
            runner.spawn(Task::Address, on, |count, (): &mut ()| {
                count.send_modify(|count| *count += 1);
                async { Next::Interval }.boxed()
            });
            runner.context.subscribe()
        });
        let rounds = async || {
            tokio::task::yield_now().await;
            counts.each_ref().map(|count| *count.borrow())
        };
        assert_eq!(rounds().await, [1, 1, 0]);
        leadership.send_modify(|leadership| leadership.begun += 1);
        assert_eq!(rounds().await, [1, 2, 0]);
        for (ready, expected) in [(Some(1), 1), (None, 1), (Some(2), 2)] {
            term.send_replace(ready);
            assert_eq!(rounds().await, [1, 2, expected]);
        }
        stop.send_replace(true);
        rounds().await;
        assert!(counts.iter().all(|count| count.has_changed().is_err()));
    }
}
