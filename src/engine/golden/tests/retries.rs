//! Which requests count as retries of a recorded one, and what a record reveals.

use kvdb_rows::error::Error;
use kvdb_rows::kv::{BucketId, DIRECTORY};
use smol_str::SmolStr;

use super::*;
use crate::operations::idempotency;
use crate::operations::idempotency::{CallerUse, HeaderUse, IdempotencyKey, Limits, Lookup};
use crate::policy::Credential;
use crate::transaction::Transaction;
use crate::transaction::overlay::Overlay;
use crate::values::response::Response;

const LIMITS: Limits = Limits { seconds: 60, records_max: 1, bytes_max: 1 << 20 };

fn transaction(bucket: BucketId) -> Transaction {
    Transaction::new(Arc::new(MemoryStore::default()), bucket, Overlay::default(), 5000)
}

fn key(headers: &[(&str, &str)]) -> IdempotencyKey {
    let headers: Arc<[(SmolStr, SmolStr)]> =
        headers.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    IdempotencyKey::new(b"k", [1; 32], &Credential::new("secret")).unwrap().with_headers(&headers)
}

#[test]
fn a_retry_may_differ_only_in_its_signature_and_in_the_default_accept() {
    let first = [("x-user", "ann"), ("x-signature", "1")];
    let mut txn = transaction(BucketId(1));
    let used = CallerUse { headers: HeaderUse::AllExcept(Vec::new()), signer: Some([2; 32]) };
    idempotency::record_response(
        &mut txn,
        &key(&first),
        &Response::text("done"),
        Some(used),
        &LIMITS,
    )
    .unwrap();
    for (headers, expected) in [
        (&[first[1], first[0]][..], "replay"),
        (&[first[0], first[1], ("accept", "*/*")], "replay"),
        (&[first[0], first[1], ("accept", "text/html")], "another caller"),
        (&[first[0], first[1], ("x-other", "*/*")], "another caller"),
        (&[first[0], ("x-signature", "2")], "signed again"),
        (&[("x-user", "kim"), ("x-signature", "2")], "another caller"),
    ] {
        let found = match idempotency::find_response(&mut txn, &key(headers)) {
            Ok(Lookup::Replay(_)) => "replay",
            Ok(Lookup::SignedRetry(_)) => "signed again",
            Err(Error::IdempotencyHeaders) => "another caller",
            other => panic!("{other:?}"),
        };
        assert_eq!(found, expected, "{headers:?}");
    }
}

#[test]
fn cookies_are_replayed_and_stored_encrypted() {
    let headers = [("content-language", "en"), ("set-cookie", "session=hunter22")];
    let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let response = Response { headers, ..Response::text("") };
    let (mut txn, key) = (transaction(BucketId(1)), key(&[]));
    idempotency::record_response(&mut txn, &key, &response, None, &LIMITS).unwrap();
    let stored = txn.row(&key.row()).unwrap().unwrap();
    assert!(!stored.escape_ascii().to_string().contains("hunter22"));
    assert_eq!(idempotency::expires_at(&stored), Ok(65_000));
    let replayed = idempotency::find_response(&mut txn, &key).unwrap().replay().unwrap().unwrap();
    assert_eq!(replayed.headers, response.headers);
}

#[test]
fn one_key_has_a_record_for_each_bucket_that_it_deletes() {
    let rows = ["", "a", "b"].map(|bucket| key(&[]).in_directory(bucket).row());
    assert_eq!(std::collections::BTreeSet::from(rows).len(), 3);
    assert_eq!(format!("{:?}", key(&[])), "IdempotencyKey(…)");
}

#[test]
fn the_error_says_whose_records_are_full() {
    for (bucket, expected) in [(DIRECTORY, "bucket creations"), (BucketId(1), "this bucket")] {
        let mut txn = transaction(bucket);
        idempotency::record_response(&mut txn, &key(&[]), &Response::text(""), None, &LIMITS)
            .unwrap();
        let full = idempotency::check_capacity(&txn, &LIMITS);
        assert!(
            matches!(full, Err(Error::IdempotencyFull { owner, .. }) if owner == expected),
            "{full:?}"
        );
    }
}
