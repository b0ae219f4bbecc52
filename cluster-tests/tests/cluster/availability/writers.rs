//! Background writes. Unlike `Load`, they work over TLS, and their longest pause includes one that has not ended.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster_tests::cluster::Cluster;
use cluster_tests::http::Outcome;
use tokio::task::JoinSet;

use super::fixture::random_value;

const CLIENTS: usize = 4;
const THINK_TIME: Duration = Duration::from_millis(15);
/// Short, so that a pause measures the cluster and not a client that waits for the old leader.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Clients that write until this is dropped.
pub(super) struct Writers {
    /// The start, followed by the time of each acknowledgement.
    times: Arc<Mutex<Vec<Instant>>>,
    _clients: JoinSet<()>,
}

impl Writers {
    /// Writes new keys through these nodes. `query` is appended to each URL.
    pub(super) fn start(cluster: &Cluster, ids: &[u64], bytes: usize, query: &'static str) -> Self {
        let (times, mut clients) = (Arc::new(Mutex::new(vec![Instant::now()])), JoinSet::new());
        for (client, url) in cluster.urls(ids).into_iter().cycle().take(CLIENTS).enumerate() {
            let (http, times, value) = (cluster.http.clone(), times.clone(), random_value(bytes));
            clients.spawn(async move {
                for serial in 0..u64::MAX {
                    let put = http.put(format!("{url}/b/{client}-{serial}{query}"), value.clone());
                    if let Outcome::Done(_) = put.timeout(TIMEOUT).outcome().await {
                        times.lock().unwrap().push(Instant::now());
                    }
                    tokio::time::sleep(THINK_TIME).await;
                }
            });
        }
        Writers { times, _clients: clients }
    }

    pub(super) fn acknowledged(&self) -> usize {
        self.times.lock().unwrap().len() - 1
    }

    pub(super) fn longest_pause(&self) -> Duration {
        let times = self.times.lock().unwrap();
        let current = times.last().unwrap().elapsed();
        times.windows(2).map(|pair| pair[1] - pair[0]).fold(current, Duration::max)
    }
}
