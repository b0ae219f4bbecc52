//! Decoders get generated and damaged rows: each refuses them or returns a valid value, and none panics.

use kvdb_rows::kv::{
    BucketId, BucketMeta, BucketName, Command, CommandId, Effect, Record, Row, Script, ScriptName,
    Table, Write, keyspace,
};
use kvdb_rows::testing::{corruption, decode_or_reject, encode_corrupted, fuzz, with_checksum};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::access::token::Token;
use crate::policy::permission::{Execute, Grant};
use crate::policy::{Policy, PolicyPatch};
use crate::values::response::Response;

fn command() -> Command {
    let record = Record {
        version: 3,
        expires_at: Some(9),
        content_type: Some("text/plain".to_owned()),
        value: Bytes::from_static(b"value"),
    };
    let row = Row { table: Table::Key, name: Bytes::from_static(b"k") };
    let value = Some(encoding::encode(&record).unwrap().into());
    let writes = vec![Write { row: Row::expiry(9, &row), value: None }, Write { row, value }];
    let id = CommandId { term: 1, seq: 2 };
    let name = BucketName::parse("b").unwrap();
    let effect = Effect::CreateBucket { name, rows: writes, directory: Vec::new() };
    Command { bucket: BucketId(7), prev: id, id, now: 5, seed: 6, replaced: None, effect }
}

#[test]
fn generated_rows_are_refused_or_decoded() {
    fuzz(300, vec(any::<u8>(), 0..120), |body| {
        let bytes = Bytes::from(body);
        for sound in [&bytes[..], &with_checksum(&bytes)] {
            decode_or_reject::<Record>(sound)?;
            decode_or_reject::<Script>(sound)?;
            decode_or_reject::<Policy>(sound)?;
            decode_or_reject::<BucketMeta>(sound)?;
            decode_or_reject::<Token>(sound)?;
            decode_or_reject::<Response>(sound)?;
            decode_or_reject::<Command>(sound)?;
        }
        if let Ok((bucket, row)) = Row::decode(&bytes) {
            prop_assert_eq!(&row.encode(bucket)[..], &bytes);
        }
        if let Ok((expires_at, row)) = Row::expiring(&bytes) {
            let list = if Row::is_postponed(&bytes) { Row::postponed } else { Row::expiry };
            prop_assert_eq!(list(expires_at, &row).name, &bytes);
        }
        if let Ok(bucket) = keyspace::meta_bucket(&bytes) {
            prop_assert_eq!(&keyspace::meta_key(bucket)[..], &bytes);
        }
        Ok(())
    });
}

/// The rows are nearly valid: for example, a length or the number of a variant is wrong.
#[test]
fn damaged_rows_are_refused_or_decoded() {
    let (policy, grant) = (PolicyPatch::default().create().unwrap(), Grant::owner());
    let response = Response { headers: vec![("a".into(), "b".into())], ..Response::text("body") };
    let token = Token {
        holder: None,
        prefix: "a".into(),
        permissions: grant.permissions.to_vec(),
        execute: Execute::Only(vec![ScriptName::parse("s").unwrap()].into_iter().collect()),
        expires_at: 7,
        signing_key: 1,
    };
    fuzz(300, corruption(4), |corruption| {
        decode_or_reject::<Command>(&encode_corrupted(&command(), &corruption))?;
        decode_or_reject::<Policy>(&encode_corrupted(&policy, &corruption))?;
        decode_or_reject::<Response>(&encode_corrupted(&response, &corruption))?;
        decode_or_reject::<Token>(&encode_corrupted(&token, &corruption))?;
        Ok(())
    });
}
