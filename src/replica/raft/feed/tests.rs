//! Routing, limits and cleanup of the feed.

use futures::FutureExt;
use kvdb_rows::encoding;
use kvdb_rows::kv::{CommandId, Record};
use proptest::collection::{btree_set, vec};
use proptest::prelude::*;

use super::topic::{ALL_BYTES_MAX, BYTES_MAX, NOTICES_MAX, WAKE_BATCH};
use super::*;

const BUCKET: BucketId = BucketId(1);

fn set(key: &'static str, bytes: usize) -> Write {
    let value = vec![0; bytes].into();
    let record = Record { version: 1, expires_at: None, content_type: None, value };
    let value = Some(encoding::encode(&record).unwrap().into());
    Write { row: Row { table: Table::Key, name: key.into() }, value }
}

fn publish(feed: &Feed, index: u64, writes: Vec<Write>) {
    let id = |seq| CommandId { term: 1, seq };
    let (prev, id, effect) = (id(index - 1), id(index), Effect::Write(writes));
    let command = Command { bucket: BUCKET, prev, id, now: 0, seed: 0, replaced: None, effect };
    feed.publish(&[Applied { index, revision: index, command }]);
}

fn subscribe(feed: &Feed, prefix: &'static str) -> Subscription {
    feed.subscribe(BUCKET, prefix.into(), None)
}

fn received(subscription: &mut Subscription) -> Vec<String> {
    let mut all = Vec::new();
    loop {
        all.push(match subscription.receive() {
            Received::Nothing => return all,
            Received::Lagged => return [all, vec!["lagged".to_owned()]].concat(),
            Received::Notice(notice) => match &*notice {
                Notice::Command { after, commit, .. } => {
                    let changes = commit.iter().flat_map(|commit| &commit.changes);
                    let keys = changes.map(|change| format!(" {}", change.key.escape_ascii()));
                    format!("{}{}", after.revision, keys.collect::<String>())
                }
                Notice::Deleted(_) => "deleted".to_owned(),
                Notice::Gap(last) => format!("gap after {}", last.unwrap().revision),
            },
        });
    }
}

#[test]
fn only_matching_prefixes_are_notified_and_all_know_the_progress() {
    let feed = Feed::default();
    let mut all = ["", "a", "a:", "b"].map(|prefix| subscribe(&feed, prefix));
    let mut elsewhere = feed.subscribe(BucketId(2), Bytes::new(), None);
    publish(&feed, 1, vec![set("a:1", 0), set("ab", 0), set("c", 0)]);
    publish(&feed, 2, vec![set("c", 0)]);
    assert!(all[2].ready().now_or_never().is_some() && all[3].ready().now_or_never().is_none());
    assert_eq!(all[2].progress(), None, "it has not received revision 1");
    let expected: [&[&str]; 4] = [&["1 a:1 ab c", "2 c"], &["1 a:1 ab"], &["1 a:1"], &[]];
    assert_eq!(all.each_mut().map(received), expected);
    assert!(all.iter().all(|own| own.progress().unwrap().revision == 2));
    assert!(received(&mut elsewhere).is_empty());
    drop((all, elsewhere));
    assert!(!feed.is_watched() && feed.0.buckets.lock().is_empty());
}

#[test]
fn watches_of_a_prefix_share_one_notice() {
    let feed = Feed::default();
    let mut both = [subscribe(&feed, "a"), subscribe(&feed, "a")];
    publish(&feed, 1, vec![set("a", 1000)]);
    assert!(feed.0.bytes.load(Ordering::Relaxed) < 2000);
    let [Received::Notice(one), Received::Notice(two)] = both.each_mut().map(Subscription::receive)
    else {
        panic!("no notice")
    };
    assert!(Arc::ptr_eq(&one, &two));
    assert_eq!(feed.0.bytes.load(Ordering::Relaxed), 0);
}

#[test]
fn revocations_reach_only_those_who_may_lose_access() {
    let feed = Feed::default();
    let holder = feed.subscribe(BUCKET, "a".into(), Some("t".into()));
    let mut both = [holder, feed.subscribe(BUCKET, "b".into(), Some("u".into()))];
    publish(&feed, 1, vec![Write { row: Row::token("v"), value: Some("new".into()) }]);
    publish(&feed, 2, vec![Write { row: Row::token("t"), value: None }]);
    publish(&feed, 3, vec![set("b", 0), Write { row: Row::policy(), value: Some("new".into()) }]);
    assert_eq!(both.each_mut().map(received), [&["2", "3"][..], &["3 b"]]);
}

#[test]
fn a_slow_reader_lags_alone_until_it_is_renewed() {
    let feed = Feed::default();
    let (mut slow, mut quick) = (subscribe(&feed, ""), subscribe(&feed, ""));
    let last = NOTICES_MAX as u64 + 1;
    for index in 1..=last {
        publish(&feed, index, vec![set("k", 0)]);
        assert_eq!(received(&mut quick), [format!("{index} k")]);
    }
    assert_eq!((received(&mut slow), slow.progress()), (vec!["lagged".to_owned()], None));
    slow.renew();
    assert_eq!(feed.0.bytes.load(Ordering::Relaxed), 0);
    publish(&feed, last + 1, vec![set("k", 0)]);
    assert_eq!(received(&mut slow), [format!("{} k", last + 1)]);
    drop(quick);
    assert_eq!(feed.0.bytes.load(Ordering::Relaxed), 0);
}

#[test]
fn a_queue_is_limited_in_bytes_but_holds_at_least_one_notice() {
    let feed = Feed::default();
    let mut subscription = subscribe(&feed, "");
    publish(&feed, 1, vec![set("k", BYTES_MAX * 2)]);
    assert_eq!(received(&mut subscription), ["1 k"]);
    (2..=3).for_each(|index| publish(&feed, index, vec![set("k", BYTES_MAX / 2)]));
    assert_eq!(received(&mut subscription), ["lagged"]);
}

#[test]
fn slow_readers_that_fill_all_queues_leave_room_for_the_burst_of_another() {
    const KEY: &str = "aaaaaaaaaaaaaaaaaaaaaaaa";
    let feed = Feed::default();
    let _slow: Vec<_> = (1..KEY.len()).map(|end| subscribe(&feed, KEY.split_at(end).0)).collect();
    let mut quick = subscribe(&feed, "b");
    (1..=400).for_each(|index| publish(&feed, index, vec![set(KEY, 20_000)]));
    let held = feed.0.bytes.load(Ordering::Relaxed);
    assert!((ALL_BYTES_MAX / 2..=ALL_BYTES_MAX).contains(&held), "{held}");
    (401..=403).for_each(|index| publish(&feed, index, vec![set("b", 50_000)]));
    assert_eq!(received(&mut quick), ["401 b", "402 b", "403 b"]);
}

#[test]
fn a_snapshot_or_a_missing_command_is_a_gap() {
    let feed = Feed::default();
    let mut subscription = subscribe(&feed, "a");
    publish(&feed, 1, vec![set("b", 0)]);
    feed.interrupt();
    publish(&feed, 5, vec![set("b", 0)]);
    publish(&feed, 7, vec![set("a", 0)]);
    assert_eq!(received(&mut subscription), ["gap after 1", "gap after 5", "7 a"]);
}

#[tokio::test]
async fn a_crowd_is_woken_in_turns_with_other_work() {
    let (feed, woken) = (Feed::default(), Arc::new(AtomicUsize::new(0)));
    let (all, mut readers) = (20 * WAKE_BATCH, tokio::task::JoinSet::new());
    for _ in 0..all {
        let (mut subscription, woken) = (subscribe(&feed, ""), Arc::clone(&woken));
        readers.spawn(async move {
            subscription.ready().await;
            woken.fetch_add(1, Ordering::Relaxed);
        });
    }
    tokio::spawn(async {}).await.unwrap();
    publish(&feed, 1, vec![set("k", 0)]);
    let before_others = tokio::spawn(async move { woken.load(Ordering::Relaxed) }).await.unwrap();
    assert!(before_others <= 2 * WAKE_BATCH, "{before_others}");
    assert_eq!(readers.join_all().await.len(), all);
}

#[tokio::test]
async fn readers_take_turns_when_notices_come_faster_than_they_are_woken() {
    let (feed, order) = (Feed::default(), Arc::new(Mutex::new(Vec::new())));
    let (all, mut readers) = (5 * WAKE_BATCH, tokio::task::JoinSet::new());
    for reader in 0..all {
        let (mut subscription, order) = (subscribe(&feed, ""), Arc::clone(&order));
        readers.spawn(async move {
            loop {
                subscription.ready().await;
                received(&mut subscription);
                order.lock().push(reader);
            }
        });
    }
    tokio::spawn(async {}).await.unwrap();
    for index in 1..100 {
        publish(&feed, index, vec![set("k", 0)]);
        tokio::task::yield_now().await;
    }
    assert_eq!(order.lock()[..3 * all], (0..all).cycle().take(3 * all).collect::<Vec<_>>());
}

proptest! {
    #[test]
    fn the_index_finds_exactly_the_prefixes(
        prefixes in btree_set(vec(0..3u8, 0..4), 0..20), key in vec(0..3u8, 0..5),
    ) {
        let map: BTreeMap<_, _> = prefixes.into_iter().map(|own| (Bytes::from(own), ())).collect();
        let expected: Vec<_> = map.keys().rev().filter(|own| key.starts_with(own)).collect();
        prop_assert_eq!(prefixes_of(&map, &key).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn the_short_queues_of_one_bucket_leave_room_for_others() {
    let (feed, key) = (Feed::default(), &*"k".repeat(700).leak());
    let _slow = Vec::from_iter((0..700).map(|end| subscribe(&feed, &key[..end])));
    (1..=5).for_each(|index| publish(&feed, index, vec![set(key, 45_000)]));
    let held = feed.0.bytes.load(Ordering::Relaxed);
    assert!((ALL_BYTES_MAX / 2..=topic::BUCKET_BYTES_MAX).contains(&held), "{held}");
}
