//! Calls that fetch, while the test changes their world between their runs.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::FutureExt;
use kvdb_engine::outbound::exchange;
use kvdb_engine::outbound::exchange::Send;
use kvdb_engine::script::suspension::fetch::Fetch;
use proptest::collection::vec;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::*;
use crate::features::apps::tests;

/// A node whose fetches wait for the test. Each response echoes the path of its request.
struct World {
    edge: Arc<HttpLayer>,
    sent: mpsc::UnboundedReceiver<(Send, oneshot::Sender<()>)>,
}

impl World {
    async fn start(source: &str) -> Self {
        let (requests, sent) = mpsc::unbounded_channel();
        let fetcher = move |_, Fetch { send, .. }, _| {
            let ((release, released), body) =
                (oneshot::channel(), send.request.path.clone().into());
            requests.send((send, release)).unwrap();
            released.map(|_| exchange::Response { status: 200, body, ..Default::default() }).boxed()
        };
        let edge = HttpLayer::private(Environment {
            fetcher: Some(Arc::new(fetcher)),
            ..Environment::default()
        })
        .await;
        edge.push(json!({"endpoints": {"p": {"url": "http://127.0.0.1:1"}}}), source).await;
        World { edge: Arc::new(edge), sent }
    }

    fn call(&self, key: &str) -> JoinHandle<Reply> {
        let (edge, key) = (Arc::clone(&self.edge), key.to_owned());
        tokio::spawn(async move { edge.send("POST /~b/", &[("idempotency-key", &key)], "").await })
    }

    /// Runs one call, with one list of events during each of its first fetches.
    async fn run(&mut self, key: &str, events: Vec<Vec<u8>>) -> (Vec<Send>, Reply) {
        self.edge.as_owner("DELETE /b/keys", "").await;
        let (mut call, mut sent, mut events) = (self.call(key), Vec::new(), events.into_iter());
        loop {
            let (send, _release) = tokio::select! {
                reply = &mut call => return (sent, reply.unwrap()),
                next = self.sent.recv() => next.unwrap(),
            };
            sent.push(send);
            for event in events.next().unwrap_or_default() {
                match event {
                    0 => _ = self.edge.as_owner("PATCH /b/total", "+1").await,
                    1 => _ = self.edge.as_owner("PUT /b/keys", "cached").await,
                    2 => _ = self.edge.as_owner("DELETE /b/keys", "").await,
                    3 => std::mem::replace(&mut call, self.call(key)).abort(),
                    _ => call = self.call(key),
                }
                // The clock advances, and a retry reaches the executor.
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        }
    }
}

const CHECKOUT: &str = "
if not kvdb.get('keys') then
  kvdb.set('keys', kvdb.fetch('p', {path = `/keys/{kvdb.uuid()}`}).body)
end
local session = kvdb.uuid()
local total = kvdb.get('total') or '0'
local quote = kvdb.fetch('p', {path = `/quote/{total}`})
local path = `/token/{kvdb.uuid()}/{kvdb.now()}`
assert(kvdb.fetch('p', {path = path}).body == path and quote.body == `/quote/{total}`)
kvdb.respond(200, {session = session, count = select(2, kvdb.incr('count'))})";

#[test]
fn each_request_is_sent_once_with_its_own_key_whatever_happens_between_the_runs() {
    let runtime = crate::start::runtime("test", Some(2)).unwrap();
    let state = std::cell::RefCell::new((runtime.block_on(World::start(CHECKOUT)), 0));
    let config =
        Config { cases: 48, max_shrink_iters: 0, failure_persistence: None, ..Config::default() };
    let mut runner =
        TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::default()));
    let checked = runner.run(&vec(vec(0..5u8, 0..3), 0..5), |events| {
        let (world, count) = &mut *state.borrow_mut();
        *count += 1;
        let (sent, reply) = runtime.block_on(world.run(&count.to_string(), events));
        let result: Value = serde_json::from_str(&reply.body).expect(&reply.body);
        assert_eq!(result["count"], *count);
        let paths: BTreeSet<_> = sent.iter().map(|send| &send.request.path).collect();
        let keys: BTreeSet<_> = sent.iter().map(|send| &send.key).collect();
        assert_eq!([paths.len(), keys.len()], [sent.len(); 2], "{paths:?}");
        let times = ["/keys", "/token"]
            .map(|start| paths.iter().filter(|path| path.starts_with(start)).count());
        assert_eq!(times, [1, 1], "{paths:?}");
        assert!(!format!("{paths:?}{keys:?}").contains(result["session"].as_str().unwrap()));
        Ok(())
    });
    checked.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_script_can_choose_the_key_of_a_fetch() {
    let mut world = World::start(
        "kvdb.fetch('p', {headers = {['Idempotency-Key'] = kvdb.get('keys') or 'own'}})",
    )
    .await;
    let (sent, _) = world.run("k", vec![vec![1]]).await;
    assert_eq!(sent.iter().map(|send| &send.key).collect::<Vec<_>>(), ["own", "cached"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_uuid_stays_with_its_item_when_a_loop_skips_another() {
    for uses in [
        "kvdb.fetch('p', {path = `/{item}/{id}`})",
        "if item == 'keys' then kvdb.fetch('p', {path = `/{item}/{id}`}) end",
    ] {
        let source = format!(
            "for _, item in {{'keys', 'b', 'c'}} do if not kvdb.get(item) then
              local id = kvdb.uuid():gsub('-', '')
              {uses}
              kvdb.say(`/{{item}}/{{id}}`)
            end end"
        );
        let (sent, reply) = World::start(&source).await.run("k", vec![vec![1]]).await;
        let paths: Vec<_> = sent.iter().map(|send| &*send.request.path).collect();
        assert!(!reply.body.contains(paths[0].strip_prefix("/keys/").unwrap()), "{}", reply.body);
        assert_eq!(reply.body.lines().count(), 2);
        assert!(paths.len() == 1 || reply.body.lines().eq(paths[1..].iter().copied()), "{paths:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_with_a_new_token_is_sent_once_in_a_busy_bucket() {
    let mut world = World::start("local token = kvdb.access_token({permissions = {'read'}}) kvdb.fetch('p', {body = token}) kvdb.print(token)").await;
    world.edge.send("PATCH /b", &[FORM, tests::OWNER], "signing_key=k").await;
    let (sent, reply) = world.run("k", vec![vec![0]; 8]).await;
    assert_eq!(sent.iter().map(|send| &send.request.body).collect::<Vec<_>>(), [&reply.body]);
    assert_eq!(
        world.edge.request(&format!("GET /b/total?key={}", reply.body)).await.brief(),
        "200 1"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_call_that_has_fetched_finishes_although_its_client_has_left() {
    let mut world = World::start("kvdb.fetch('p', {}) kvdb.set('spent', 'yes')").await;
    let call = world.call("k");
    let (_, release) = world.sent.recv().await.unwrap();
    call.abort();
    assert!(call.await.is_err());
    drop(release);
    let written = async {
        while world.edge.send("GET /b/spent", &[tests::OWNER], "").await.body != "yes" {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(10), written).await.unwrap();
}
