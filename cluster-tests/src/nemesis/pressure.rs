//! Too many callers, a slow resolver, and slow reads from disk.

use std::fmt;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::{Evidence, Fault, Kind, Task, Testbed, delay, node, pick};
use crate::history::Goodput;
use crate::lab::{Delayed, Needs};
use crate::overload::Overload;
use crate::wait::{holds, poll};

/// The kind for which the nodes need host names.
pub(crate) const SLOW_RESOLVER: &str = "slow-resolver";
const LOOKUP_TIME: Duration = Duration::from_secs(5);
const READ_TIME: Duration = Duration::from_millis(10);

/// Kinds for progress histories.
pub(crate) const PRESSURES: &[Kind] = &[
    Kind {
        name: "overload",
        about: "a bucket gets three times its capacity, from callers who wait for a second",
        needs: Needs::Processes,
        alone: false,
        draw: |_| Some(Box::<Overloaded>::default()),
    },
    Kind {
        name: SLOW_RESOLVER,
        about: "DNS lookups take 5 s, and the leader is killed",
        needs: Needs::Clock,
        alone: false,
        draw: |_| Some(Box::new(SlowResolver(Vec::new()))),
    },
];

/// Kinds that last for a whole history, beneath its other faults. They apply only if they are named.
pub(crate) const LASTING: &[Kind] = &[
    Kind {
        name: "distance",
        about: "all links have a round trip of 30 ms",
        needs: Needs::Namespaces,
        alone: false,
        draw: |testbed| Some(delay::distance(testbed.cluster.ids(), Duration::from_millis(30))),
    },
    Kind {
        name: "slow-reads",
        about: "each read from disk takes 10 ms",
        needs: Needs::Clock,
        alone: false,
        draw: |_| Some(Box::new(SlowReads)),
    },
];

#[derive(Default)]
struct Overloaded {
    /// The callers stop when this is dropped.
    stop: Option<oneshot::Sender<()>>,
    callers: Option<JoinHandle<Result<Goodput, String>>>,
    goodput: Option<Goodput>,
}

impl fmt::Display for Overloaded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("overload another bucket")
    }
}

impl Fault for Overloaded {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let (leader, (stop, stopped)) = (pick::leader(testbed).await?, oneshot::channel());
            let load = Overload::prepare(&testbed.cluster, leader).await;
            let evidence = format!("three times {:.0} calls a second", load.capacity);
            self.callers = Some(tokio::spawn(async move { load.offer(3.0, 1, stopped).await }));
            self.stop = Some(stop);
            Ok(evidence)
        })
    }

    fn undo<'a>(&'a mut self, _: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            self.stop = None;
            if let Some(callers) = self.callers.take() {
                self.goodput = Some(callers.await.map_err(|error| error.to_string())??);
            }
            Ok(())
        })
    }

    fn goodput(&self) -> Option<Goodput> {
        self.goodput
    }
}

/// Has the ID of the killed leader.
struct SlowResolver(Vec<u64>);

impl fmt::Display for SlowResolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "delay lookups by {LOOKUP_TIME:?}, and kill the leader {}", pick::list(&self.0))
    }
}

impl Fault for SlowResolver {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            self.0 = vec![pick::leader(testbed).await?];
            let before = testbed.lab.delays()?.count(Delayed::Lookups)?;
            testbed.lab.delays()?.set(Delayed::Lookups, LOOKUP_TIME)?;
            let killed = node::kill(testbed, &self.0).await?;
            let delays = testbed.lab.delays()?;
            poll!(
                LOOKUP_TIME,
                holds(delays.count(Delayed::Lookups)? > before, || "no lookup was delayed"
                    .to_owned())
            )
            .map(|()| killed)
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            testbed.lab.delays()?.set(Delayed::Lookups, Duration::ZERO)?;
            node::start(testbed, &self.0).await
        })
    }

    fn impaired(&self) -> Vec<u64> {
        self.0.clone()
    }
}

struct SlowReads;

impl fmt::Display for SlowReads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "delay reads from disk by {READ_TIME:?}")
    }
}

impl Fault for SlowReads {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let delays = testbed.lab.delays()?;
            delays.set(Delayed::Reads, READ_TIME)?;
            poll!(
                4 * LOOKUP_TIME,
                holds(delays.count(Delayed::Reads)? > 0, || "no read was delayed".to_owned())
            )
            .map(|()| "a read has waited".to_owned())
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move { testbed.lab.delays()?.set(Delayed::Reads, Duration::ZERO) })
    }
}
