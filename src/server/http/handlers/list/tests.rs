use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use kvdb_engine::api::tree::Entry;
use kvdb_engine::transaction::{ListRange, read_only};
use kvdb_engine::values::limits::TRANSACTION_READS_MAX;
use kvdb_rows::encoding;
use kvdb_rows::kv::keyspace::{Row, meta_key};
use kvdb_rows::kv::memory::MemoryStore;
use kvdb_rows::kv::store::Store;
use kvdb_rows::kv::{BucketId, BucketMeta, Key, Record};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::cursor::Cursor;
use super::stream::{BYTES_PER_SECOND, LIST_TIME, ReadTime, receive_chunks, send_chunks};
use super::*;
use crate::http::frontend::admission::Admission;
use crate::http::request::head::Origin;

fn head(query: &str) -> RequestHead {
    let request = http::Request::builder().uri(format!("/b/?{query}")).body(()).unwrap();
    RequestHead::new(request.into_parts().0, Origin::default())
}

fn parse_query(query: &str) -> Result<ListQuery> {
    ListQuery::parse(&head(query))
}

const BUCKET: BucketId = BucketId(1);

/// A store with one bucket that has these keys.
fn stored(keys: impl IntoIterator<Item = (String, Vec<u8>)>) -> MemoryStore {
    let mut store = MemoryStore::default();
    let mut meta = BucketMeta { revision: 7, ..BucketMeta::default() };
    for (key, value) in keys {
        let value = value.into();
        let record = Record { version: 1, expires_at: None, content_type: None, value };
        store.put(row(&key), encoding::encode(&record).unwrap().into());
        meta.counts.keys += 1;
    }
    store.put(meta_key(BUCKET), encoding::encode(&meta).unwrap().into());
    store
}

fn row(key: &str) -> Vec<u8> {
    Row::key(&Key::parse(key.as_bytes().to_vec()).unwrap()).encode(BUCKET)
}

fn read(store: MemoryStore) -> Transaction {
    read_only(Arc::new(store), BUCKET, 0).unwrap().unwrap()
}

/// A bucket with 200 keys `k000`…`k199`, and some of their own.
fn bucket() -> Transaction {
    let numbered = (0..200).map(|i| (format!("k{i:03}"), "v"));
    let special = [
        ("n:int", "42"),
        ("n:large", "9007199254740993"),
        ("n:plus", "+1"),
        ("n:text", "4 2"),
        ("x\ny", "two\nlines"),
    ];
    let special = special.map(|(key, value)| (key.to_owned(), value));
    read(stored(numbered.chain(special).map(|(key, value)| (key, value.as_bytes().to_vec()))))
}

/// A list that holds the only permit of an `Admission`.
async fn listing(txn: Transaction, query: &str) -> (Listing, Admission) {
    let admission = Admission::new(1, 0);
    let turn = admission.admit_list(BUCKET).await.unwrap();
    (Listing::new(txn, parse_query(query).unwrap(), turn), admission)
}

/// The whole text of a list, and its cursor.
async fn page(txn: Transaction, query: &str) -> (String, Option<Cursor>) {
    let (listing, _) = listing(txn, query).await;
    let (listing, stop) = listing.write_until(HEAD_BYTES).await.unwrap();
    let (mut listing, cursor) = listing.find_cursor(stop).await.unwrap();
    let text = match stop {
        Stop::Pause => streamed(listing, ReadTime::default()).await.unwrap(),
        _ => listing.take_text().to_vec(),
    };
    (String::from_utf8(text).unwrap(), cursor)
}

async fn listed(query: &str) -> String {
    page(bucket(), query).await.0
}

/// The whole text of a stream, or the error that it ended with.
async fn streamed(listing: Listing, time: ReadTime) -> Result<Vec<u8>> {
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(send_chunks(listing, sender, time));
    let mut chunks = Box::pin(receive_chunks(receiver));
    let mut text = Vec::new();
    while let Some(chunk) = chunks.next().await {
        text.extend_from_slice(&chunk?);
    }
    Ok(text)
}

#[tokio::test]
async fn each_format_escapes_keys_and_values() {
    for (query, expected) in [
        ("prefix=n:", "n:int\nn:large\nn:plus\nn:text\n"),
        ("prefix=n:&values=true&end=n:q", "n:int=42\nn:large=9007199254740993\nn:plus=+1\n"),
        ("prefix=n:&format=json", r#"["n:int","n:large","n:plus","n:text"]"#),
        (
            "prefix=n:&format=json&values=1",
            r#"[["n:int",42],["n:large",9007199254740993],["n:plus","+1"],["n:text","4 2"]]"#,
        ),
        ("prefix=n:i&format=jsonl&values=1", "[\"n:int\",42]\n"),
        ("prefix=n:i&format=jsonl", "\"n:int\"\n"),
        ("prefix=x&values=1", "x\\ny=two\\nlines\n"),
        ("prefix=x&values=1&format=json", r#"[["x\ny","two\nlines"]]"#),
        ("prefix=none&format=json", "[]"),
        ("prefix=k&limit=0&format=json", "[]"),
        ("prefix=none", ""),
    ] {
        assert_eq!(listed(query).await, expected, "{query}");
    }
}

#[tokio::test]
async fn ranges_skip_limit_and_reverse() {
    for (query, count, first) in [
        ("", 205, "k000"),
        ("prefix=k", 200, "k000"),
        ("prefix=k&skip=150", 50, "k150"),
        ("prefix=k&skip=64&limit=70", 70, "k064"),
        ("prefix=k&skip=199&limit=5", 1, "k199"),
        ("prefix=k&skip=200", 0, ""),
        ("prefix=k&skip=18446744073709551615&limit=18446744073709551615", 0, ""),
        ("prefix=k&limit=18446744073709551615", 200, "k000"),
        ("limit=0", 0, ""),
        ("prefix=k&reverse=true&limit=130", 130, "k199"),
        ("prefix=k&reverse=true&skip=130", 70, "k069"),
        ("start=k100&end=k110", 10, "k100"),
        ("start=k100&end=k110&reverse=1", 10, "k109"),
        ("prefix=k&start=k190", 10, "k190"),
    ] {
        let text = listed(query).await;
        let first_line = text.lines().next().unwrap_or_default();
        assert_eq!((text.lines().count(), first_line), (count, first), "{query}");
    }
}

#[tokio::test]
async fn expired_keys_are_neither_shown_nor_counted() {
    let mut store = stored([("k2".to_owned(), b"v".to_vec())]);
    let mut meta = BucketMeta::default();
    for (key, expires_at) in [("k1", 5), ("k3", 10), ("k4", 11)] {
        let (version, content_type, value) = (1, None, Bytes::new());
        let record = Record { version, expires_at: Some(expires_at), content_type, value };
        store.put(row(key), encoding::encode(&record).unwrap().into());
    }
    (meta.counts.keys, meta.counts.expiring) = (4, 3);
    store.put(meta_key(BUCKET), encoding::encode(&meta).unwrap().into());
    let at_ten = || read_only(Arc::new(store.clone()), BUCKET, 10).unwrap().unwrap();
    assert_eq!(page(at_ten(), "").await.0, "k2\nk4\n");
    assert_eq!(page(at_ten(), "limit=1&skip=1").await, ("k4\n".to_owned(), None));
    assert_eq!(page(at_ten(), "limit=2").await.1, None, "all keys behind have expired");
    assert!(page(at_ten(), "limit=1").await.1.is_some());
}

#[test]
fn wrong_parameters_are_refused() {
    for query in ["limit=x", "limit=-1", "cursor=x", "cursor="] {
        assert!(matches!(parse_query(query), Err(Error::Invalid(_))), "{query}");
    }
    assert!(matches!(parse_query("format=xml"), Err(Error::NotAcceptable(_))));
    let cursor = Cursor::behind(b"k1", &ListRange::default(), 1).to_text().unwrap();
    assert!(parse_query(&format!("cursor={cursor}")).is_ok());
    for other in ["prefix=k", "reverse=1", "skip=1"] {
        let query = format!("{other}&cursor={cursor}");
        assert!(matches!(parse_query(&query), Err(Error::Invalid(_))), "{other}");
    }
}

#[tokio::test]
async fn all_pages_make_the_list_and_the_last_has_no_cursor() {
    for query in ["limit=7", "limit=41&reverse=1", "limit=200&prefix=k", "limit=30&start=k1&end=k2"]
    {
        let whole = listed(&query.replace("limit=", "ignored=")).await;
        let (mut pages, mut text) = (String::new(), query.to_owned());
        for turn in 0.. {
            assert!(turn < 100, "{query} does not end");
            let (page, cursor) = page(bucket(), &text).await;
            pages.push_str(&page);
            let Some(cursor) = cursor else { break };
            assert!(!page.is_empty(), "{query}");
            text = format!("{query}&cursor={}", cursor.to_text().unwrap());
        }
        assert_eq!(pages, whole, "{query}");
    }
    assert_eq!(page(bucket(), "limit=205").await.1, None, "all of them, and not one more");
    assert_eq!(page(bucket(), "limit=0").await.1, None);
}

/// More than the first part and some chunks hold: 300 values of 10,000 bytes, and 3,000 short ones.
fn large() -> MemoryStore {
    let long = (0..300).map(|i| (format!("a{i:04}"), vec![b'v'; 10_000]));
    let short = (0..3000).map(|i| (format!("b{i:04}"), b"w".to_vec()));
    stored(long.chain(short))
}

fn large_text(entries: impl Iterator<Item = usize>) -> String {
    let line = |i| match i {
        0..300 => format!("a{i:04}={}\n", "v".repeat(10_000)),
        _ => format!("b{:04}=w\n", i - 300),
    };
    entries.map(line).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cursor_of_a_streamed_list_is_known_before_its_body() {
    for (query, entries) in [("limit=3300", 0..3300), ("limit=2000", 0..2000)] {
        let (listing, _) = listing(read(large()), &format!("values&{query}")).await;
        let (listing, stop) = listing.write_until(HEAD_BYTES).await.unwrap();
        assert_eq!(stop, Stop::Pause, "more than the first part");
        assert!(listing.writer.len() < HEAD_BYTES + 20_000);
        let (listing, cursor) = listing.find_cursor(stop).await.unwrap();
        let behind = |key: &[u8]| Some(Cursor::behind(key, &ListRange::default(), 7));
        assert_eq!(cursor, if entries.end == 3300 { None } else { behind(b"b1699") }, "{query}");
        let text = streamed(listing, ReadTime::default()).await.unwrap();
        assert!(text == large_text(entries).into_bytes(), "{query}");
    }
    let (reverse, cursor) = page(read(large()), "values&reverse&limit=3200").await;
    assert!(
        reverse == large_text((100..3300).rev()).as_str().split_inclusive('\n').collect::<String>()
    );
    assert_eq!(cursor.map(|cursor| cursor.to_text().unwrap().is_empty()), Some(false));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_limit_on_a_scripts_reads_does_not_apply_to_lists() {
    let keys = TRANSACTION_READS_MAX + 10;
    let many = || read(stored((0..keys).map(|i| (format!("{i:06}"), Vec::new()))));
    let (all, cursor) = page(many(), &format!("limit={keys}")).await;
    assert_eq!((all.lines().count(), cursor), (keys, None));
    let (last, _) = page(many(), &format!("skip={}", keys - 1)).await;
    assert_eq!(last, format!("{:06}\n", keys - 1));
}

/// Waits until a list has dropped its permit, and so its view.
async fn wait_until_free(admission: &Admission) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while admission.admit_list(BUCKET).await.is_err() {
        assert!(Instant::now() < deadline, "the permit is free");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_is_cut_if_its_client_does_not_read() {
    let max = Duration::from_millis(100);
    let later = Instant::now() + LIST_TIME;
    for time in [
        ReadTime { max, left: max, end: later },
        // The client may keep it waiting, but its time is over.
        ReadTime { end: Instant::now() + max, ..ReadTime::default() },
    ] {
        let (listing, admission) = listing(read(large()), "values").await;
        let (listing, _) = listing.write_until(HEAD_BYTES).await.unwrap();
        let (sender, receiver) = mpsc::channel(1);
        let sent = tokio::spawn(send_chunks(listing, sender, time));
        wait_until_free(&admission).await;
        assert!(matches!(sent.await.unwrap(), Err(Error::Overloaded(_))));
        let got: Vec<_> = receive_chunks(receiver).collect().await;
        assert!(got.len() > 1 && got.last().unwrap().is_err(), "it breaks off");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_whose_client_is_gone_frees_its_permit() {
    let (listing, admission) = listing(read(large()), "values").await;
    let (listing, _) = listing.write_until(HEAD_BYTES).await.unwrap();
    let (sender, receiver) = mpsc::channel(1);
    tokio::spawn(send_chunks(listing, sender, ReadTime::default()));
    drop(receiver);
    wait_until_free(&admission).await;
}

#[test]
fn a_client_earns_time_by_reading() {
    let second = Duration::from_secs(1);
    let mut time = ReadTime { max: second * 3, left: second, ..ReadTime::default() };
    let mut settle = |waited, bytes| {
        time.update(waited, bytes);
        time.left
    };
    assert_eq!(settle(second / 2, 0), second / 2);
    assert_eq!(settle(second / 2, 2 * BYTES_PER_SECOND), second * 2);
    assert_eq!(settle(second, 9 * BYTES_PER_SECOND), second * 3, "at most the maximum");
    assert_eq!(settle(second * 9, 0), Duration::ZERO);
}

/// A damaged row behind the first part.
#[tokio::test(flavor = "multi_thread")]
async fn a_list_breaks_off_at_a_damaged_row() {
    let mut store = large();
    store.put(row("b2000"), Bytes::from_static(b"rubbish"));
    let (listing, _) = listing(read(store), "values&format=json").await;
    let (listing, stop) = listing.write_until(HEAD_BYTES).await.unwrap();
    assert_eq!(stop, Stop::Pause);
    let (sender, receiver) = mpsc::channel(1);
    let sent = tokio::spawn(send_chunks(listing, sender, ReadTime::default()));
    let got: Vec<_> = receive_chunks(receiver).collect().await;
    assert!(got.last().unwrap().is_err());
    assert!(matches!(sent.await.unwrap(), Err(Error::Corrupt { .. })), "the node gets the error");
    let text: Vec<u8> = got.into_iter().filter_map(Result::ok).flatten().collect();
    assert!(text.len() > HEAD_BYTES, "the part before was sent");
    assert!(serde_json::from_slice::<serde_json::Value>(&text).is_err(), "it never looks complete");
}

/// Reads all pages of a level. Returns the names, and the number of pages.
fn level(
    txn: &Transaction,
    prefix: &[u8],
    delimiter: &[u8],
    limit: usize,
) -> (Vec<serde_json::Value>, usize) {
    let (mut entries, mut pages, mut start) = (Vec::new(), 1, None);
    loop {
        let range = ListRange { prefix: prefix.to_vec().into(), start, ..ListRange::default() };
        let page = tree::read_level(txn, range, delimiter, limit).unwrap();
        assert!(page.entries.len() <= limit);
        entries.extend(page.entries.iter().map(|entry| serde_json::json!(entry)));
        let Some(cursor) = page.cursor else { return (entries, pages) };
        start = Some(tree::parse_cursor(cursor.as_bytes(), prefix).unwrap());
        pages += 1;
    }
}

#[test]
fn fuzz_the_pages_of_a_level_have_each_key_or_its_group_once() {
    use proptest::collection::{btree_map, vec};

    let name = |lengths| vec(proptest::sample::select(&b"a:\0\xff"[..]), lengths);
    let cases =
        (btree_map(name(1..5), proptest::bool::ANY, 0..60), name(0..2), name(0..3), 1..5usize);
    kvdb_rows::testing::fuzz(300, cases, |(keys, prefix, delimiter, limit)| {
        let (mut store, mut expected) = (MemoryStore::default(), Vec::new());
        for (key, is_live) in keys {
            let record = Record {
                version: 3,
                expires_at: (!is_live).then_some(0),
                content_type: None,
                value: "v".into(),
            };
            store.put(
                Row::key(&Key::parse(key.clone()).unwrap()).encode(BUCKET),
                encoding::encode(&record).unwrap().into(),
            );
            if is_live && key.starts_with(&prefix) {
                let ends_group = |end: &usize| {
                    !delimiter.is_empty() && key[prefix.len()..*end].ends_with(&delimiter)
                };
                let entry = match (prefix.len()..=key.len()).find(ends_group) {
                    Some(end) => Entry::group(&key[..end]),
                    None => Entry::key(&key, record),
                };
                expected.push(serde_json::json!(entry));
            }
        }
        expected.dedup();
        let mut meta = BucketMeta::default();
        meta.counts.expiring = 1;
        store.put(meta_key(BUCKET), encoding::encode(&meta).unwrap().into());
        proptest::prop_assert_eq!(level(&read(store), &prefix, &delimiter, limit).0, expected);
        Ok(())
    });
}

#[test]
fn a_page_of_a_level_skips_groups_and_reads_a_bounded_amount() {
    let grouped = (0..10_000).map(|n| (format!("group:{n}"), Vec::new()));
    let large = (0..10).map(|n| (format!("large:{n}"), vec![0; 1 << 20]));
    let txn = read(stored(grouped.chain(large)));
    let counted = |prefix| {
        let (entries, pages) = level(&txn, prefix, b":", 1000);
        (entries.len(), pages)
    };
    assert_eq!(counted(b""), (2, 1));
    assert_eq!(counted(b"large:"), (10, 3));
}
