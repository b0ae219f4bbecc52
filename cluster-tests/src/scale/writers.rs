//! The clients of the scale test, and their independent record of what each key holds.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use tokio::sync::RwLock;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::http::Http;

pub(super) const BUCKET: &str = "scale";
/// The size of each value.
pub(super) const VALUE_BYTES: u64 = 4096;
const CLIENTS: u64 = 32;
const PAGE_KEYS: usize = 2000;
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The state that the clients share. Each key belongs to one client, which repeats a write until it is acknowledged.
pub(super) struct Writers {
    http: Http,
    /// The URL of the node that gets the writes.
    pub(super) target: Mutex<String>,
    /// True while the leader is being killed or restarted, so that writes may fail.
    pub(super) is_outage: AtomicBool,
    /// Locked for writing to pause the clients between two writes.
    pub(super) pause: RwLock<()>,
    versions: Vec<AtomicU32>,
    observed: Mutex<Observed>,
}

/// The writes since the last look.
#[derive(Default)]
pub(super) struct Observed {
    /// The times of the acknowledged writes outside outages.
    pub(super) latencies: Vec<Duration>,
    /// Failures outside outages.
    pub(super) failures: Vec<String>,
}

/// Keys are spread over the key space, which is the worst case for compactions.
fn key(number: u64) -> String {
    format!("{:08x}-{number}", number.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32)
}

fn value(number: u64, version: u32) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES as usize];
    fastrand::Rng::with_seed(number << 24 ^ u64::from(version)).fill(&mut value);
    // Never UTF-8, so that lists always encode it.
    value.splice(..1, [0xff]);
    value
}

impl Writers {
    pub(super) fn new(target: &str, keys: u64) -> Arc<Self> {
        Arc::new(Writers {
            http: Http::default(),
            target: Mutex::new(target.to_owned()),
            is_outage: AtomicBool::new(false),
            pause: RwLock::default(),
            versions: (0..keys).map(|_| AtomicU32::new(0)).collect(),
            observed: Mutex::default(),
        })
    }

    /// Starts to write each key once, as fast as possible.
    pub(super) fn load(self: &Arc<Self>) -> JoinSet<()> {
        let client = |client: u64| {
            let writers = Arc::clone(self);
            async move {
                for number in (client..writers.versions.len() as u64).step_by(CLIENTS as usize) {
                    writers.write(number).await;
                }
            }
        };
        (0..CLIENTS).map(client).collect()
    }

    /// Overwrites random keys at this rate, until the result is dropped.
    pub(super) fn steady(self: &Arc<Self>, per_second: f64) -> JoinSet<()> {
        let period = Duration::from_secs_f64(CLIENTS as f64 / per_second);
        let client = |client: u64| {
            let (writers, mut random) = (Arc::clone(self), fastrand::Rng::with_seed(client));
            async move {
                tokio::time::sleep(period.mul_f64(client as f64 / CLIENTS as f64)).await;
                let mut ticks = tokio::time::interval(period);
                ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
                loop {
                    ticks.tick().await;
                    writers
                        .write(
                            random.u64(..writers.versions.len() as u64 / CLIENTS) * CLIENTS
                                + client,
                        )
                        .await;
                }
            }
        };
        (0..CLIENTS).map(client).collect()
    }

    async fn write(&self, number: u64) {
        let _running = self.pause.read().await;
        let version = self
            .versions
            .get(number as usize)
            .expect("the key exists")
            .fetch_add(1, Ordering::Relaxed)
            + 1;
        loop {
            let url = format!(
                "{}/{BUCKET}/{}",
                self.target.lock().expect("no client panics"),
                key(number)
            );
            let (begun, was_outage) = (Instant::now(), self.is_outage.load(Ordering::SeqCst));
            let failure = match self.http.put(url, value(number, version)).follow().send().await {
                Ok(reply) => (reply.status != 200).then(|| reply.to_string()),
                Err(failure) => Some(failure.reason),
            };
            if !was_outage && !self.is_outage.load(Ordering::SeqCst) {
                let mut observed = self.observed.lock().expect("no client panics");
                match &failure {
                    Some(why) => observed.failures.push(why.clone()),
                    None => observed.latencies.push(begun.elapsed()),
                }
            }
            if failure.is_none() {
                return;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    pub(super) fn take_observed(&self) -> Observed {
        std::mem::take(&mut self.observed.lock().expect("no client panics"))
    }

    /// The version of each key. It is exact only while the clients are paused.
    pub(super) fn record(&self) -> Vec<u32> {
        self.versions.iter().map(|version| version.load(Ordering::Relaxed)).collect()
    }
}

/// Panics unless a node has exactly the keys and values of a record.
pub(super) async fn compare(url: &str, record: &[u32]) {
    #[derive(Deserialize)]
    struct Binary {
        value_base64: String,
    }
    let (http, mut cursor, mut last, mut count) =
        (Http::default(), String::new(), String::new(), 0);
    loop {
        let page = format!("{url}/{BUCKET}/?values&format=jsonl&limit={PAGE_KEYS}{cursor}");
        let page = http.get(page).timeout(Duration::from_secs(60)).expect(200).await;
        for row in serde_json::Deserializer::from_slice(&page.body).into_iter() {
            let (name, Binary { value_base64 }): (String, _) = row.expect("a row of the list");
            let number: u64 = name
                .rsplit('-')
                .next()
                .and_then(|number| number.parse().ok())
                .expect("a known key");
            let version = *record.get(number as usize).expect("a known key");
            assert!(name == key(number) && name > last, "the key {name} after {last}");
            assert!(
                value_base64 == BASE64_STANDARD.encode(value(number, version)),
                "{name} is not version {version}"
            );
            (last, count) = (name, count + 1);
        }
        let Some(next) = page.header("x-kvdb-cursor") else { break };
        cursor = format!("&cursor={next}");
    }
    assert_eq!(count, record.len(), "the number of keys");
}
