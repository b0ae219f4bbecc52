//! The clients of `fencing`. They contend for one lock, and write with their token whether or not it still holds the lock.

use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use serde::Deserialize;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::checker::Effect;
use super::client::Client;
use super::lock_model::LockModel;
use crate::campaign::live::lock;

/// The name of the lock's workload and of its bucket.
pub const FENCING: &str = "fencing";
const PATH: &str = "/-/buckets/fencing/locks/resource";
const CONTENDERS: usize = 5;
/// The ways to get a token.
const ENTRIES: [&str; 4] =
    ["acquire?ttl=1", "acquire?ttl=1&wait=2", "join?ttl=1", "join?ttl=1&wait=0.5"];
/// Renewals after which a contender stops waiting for its turn.
const RENEWALS_MAX: usize = 4;
const WORK: Duration = Duration::from_millis(20);
/// The pause of a holder: longer than its TTL.
const STALL: Duration = Duration::from_millis(1500);
/// A place that holds the lock for this long has been abandoned.
const ABANDONED: Duration = Duration::from_secs(3);

/// The fenced resource. It notes the holder, so that the checker need not trust `check`.
pub(super) const SCRIPT: &str = "
kvdb.strict()
local lock = require('@kvdb/lock')
lock.check('resource', kvdb.var.token)
local seen = lock.holder('resource') or 0";

#[derive(Deserialize)]
struct Waiter {
    token: u64,
    held: bool,
}

#[derive(Deserialize)]
struct Holder {
    token: u64,
}

pub(super) fn spawn(client: &Arc<Client<LockModel>>, rng: &mut Rng) -> JoinSet<()> {
    let mut tasks: JoinSet<()> =
        (0..CONTENDERS).map(|_| contend(Arc::clone(client), rng.fork())).collect();
    tasks.spawn(release_abandoned(Arc::clone(client)));
    tasks
}

async fn contend(client: Arc<Client<LockModel>>, mut rng: Rng) {
    while let Some(entry) = rng.choice(ENTRIES) {
        sleep(WORK).await;
        let before = lock(&client.model).known;
        let response = client.post_idempotent(&format!("{PATH}/{entry}"), "").await;
        let Some(Waiter { token, mut held }) = response.json::<Waiter>() else { continue };
        lock(&client.model).issue(before, token);
        if held {
            lock(&client.model).hold(before, token);
        } else if rng.u8(..4) == 0 {
            write(&client, token).await;
        }
        for _ in 0..RENEWALS_MAX {
            held = held || renew(&client, token).await;
        }
        write(&client, token).await;
        sleep(if rng.u8(..24) == 0 { STALL } else { WORK }).await;
        if rng.bool() {
            renew(&client, token).await;
        }
        write(&client, token).await;
        release(&client, token).await;
        if rng.u8(..4) == 0 {
            write(&client, token).await;
        }
    }
}

/// Returns true if the token is known to hold the lock.
async fn renew(client: &Client<LockModel>, token: u64) -> bool {
    let before = lock(&client.model).known;
    let response = client.post(&format!("{PATH}/renew?token={token}&wait=0.5")).await;
    let is_held = response.json::<Waiter>().is_some_and(|place| place.held);
    if is_held {
        lock(&client.model).hold(before, token);
    }
    is_held
}

async fn write(client: &Client<LockModel>, token: u64) {
    let id = lock(&client.model).begin_write(token);
    let effect = client.append(id, &format!("token={token}")).await;
    lock(&client.model).end_write(id, token, effect);
}

async fn release(client: &Client<LockModel>, token: u64) {
    let response = client.post(&format!("{PATH}/release?token={token}")).await;
    if response.effect == Effect::Committed {
        lock(&client.model).release(token);
    }
}

/// After a clock was ahead, the bucket's time stands still. An abandoned place would then block the rest of the history.
async fn release_abandoned(client: Arc<Client<LockModel>>) {
    let mut last = None;
    loop {
        let holder = client.get(PATH).await.json::<Holder>().map(|holder| holder.token);
        match holder {
            Some(token) if holder == last => release(&client, token).await,
            _ => sleep(ABANDONED).await,
        }
        last = holder;
    }
}
