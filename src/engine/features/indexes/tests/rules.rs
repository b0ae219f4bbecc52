//! The rules of the reference page, and faults that other databases have had.

use std::collections::BTreeMap;

use kvdb_rows::error::Error;
use kvdb_rows::kv::Table;
use serde_json::json;

use super::*;
use crate::features::indexes::catalog::Index;
use crate::operations::expiry;
use crate::operations::prefix::DeletePrefix;
use crate::policy::permission::Permission;

#[track_caller]
fn assert_fails<T>(result: Result<T>, text: &str) {
    let error = result.err().expect("it must fail").to_string();
    assert!(error.contains(text), "{error}");
}

fn failure(db: &mut Db) -> String {
    db.finish_builds();
    db.infos().into_iter().find_map(|info| info.error).expect("a build has failed")
}

#[test]
fn equal_values_conflict_however_they_are_written() {
    for (field, one, other, conflicts) in [
        ("e", "1", "1.0", true),
        ("e", "0", "-0.0", true),
        ("e", "1", r#""1""#, false),
        ("e", "4611686018427387903", "4611686018427387904.0", false),
        ("e", "null", "null", false),
        ("e", r#""""#, r#""""#, true),
        ("e", r#""a""#, r#""b","e":"\u0061""#, true),
        ("e", r#""a""#, r#""A""#, false),
        ("fold(e)", r#""Straße""#, r#""STRASSE""#, true),
        ("fold(e)", r#""ΟΔΟΣ""#, r#""οδος""#, true),
        ("fold(e)", r#""\u00c9""#, r#""e\u0301""#, true),
        ("fold(e)", r#""ｋｉｍ""#, r#""Kim""#, true),
        ("fold(e)", r#""i""#, r#""ı""#, false),
        ("fold(e)", r#""é""#, r#""e""#, false),
        ("each(fold(e))", r#"["x","X","y"]"#, r#""Y""#, true),
        ("each(e)", "{}", "[]", false),
    ] {
        let mut db = Db::new();
        db.create("i", &format!("u: {field} unique"));
        db.set("u:1", &format!("\u{feff}{{\"e\":{one}}}")).unwrap();
        let result = db.set("u:2", &format!("{{\"e\":{other}}}"));
        assert_eq!(
            result.map_err(|error| matches!(error, Error::Duplicate { .. })),
            if conflicts { Err(true) } else { Ok(()) },
            "{other}"
        );
    }
}

#[test]
fn a_record_that_cannot_be_indexed_is_skipped_or_rejected() {
    let mut db = Db::new();
    db.create("plain", "p: e counted");
    db.create("unique", "u: e unique");
    db.create("tags", "t: each(e)");
    let deep = format!("{{\"x\":{}{}}}", "[".repeat(100), "]".repeat(100));
    for (number, value) in
        ["7", "{", r#"{"e":[1]}"#, r#"{"e":{"a":1}}"#, &deep].into_iter().enumerate()
    {
        db.set(&format!("p:{number}"), value).unwrap();
    }
    assert_eq!((db.infos()[0].skipped, db.infos()[0].entries), (5, Some(0)));
    assert_fails(db.set("u:1", r#"{"e":["a@b"]}"#), "a list or an object");
    assert_fails(db.set("u:1", r#" {"e":1,"x":"\ud83d"}"#), "not valid JSON");
    db.set("u:count", "7").unwrap();
    assert_fails(
        db.set("p:x", &json!({"e": "x".repeat(1023)}).to_string()),
        "the field `e` is too long",
    );
    assert_fails(
        db.set("t:x", &json!({"e": (0..5001).collect::<Vec<_>>()}).to_string()),
        "5000 entries",
    );
    assert_fails(
        db.run(|txn| txn.set(&key("p:x"), "{}".into(), None, Lifetime::Seconds(5))),
        "ttl=0",
    );
}

#[test]
fn an_update_of_other_fields_or_of_the_ttl_writes_no_index_row() {
    let mut db = Db::new();
    db.create("i", "u: e unique");
    let mut tables = |value: &'static str, seconds| {
        let set = |txn: &mut Transaction| {
            txn.set(&key("u:1"), value.into(), None, Lifetime::Seconds(seconds))?;
            Ok(txn.writes().filter(|(row, _)| row.table >= Table::Index).count())
        };
        db.run(set).unwrap()
    };
    assert_eq!(
        [tables(r#"{"e":1}"#, 5), tables(r#"{"e":1.0,"x":2}"#, 9), tables(r#"{"e":2}"#, 9)],
        [1, 0, 2]
    );
}

#[test]
fn words_are_found_in_any_script() {
    let mut db = Db::new();
    db.create("i", "d: words(title,body)");
    let long = "a".repeat(65);
    db.set(
        "d:1",
        &json!({"title": "Überlauf in config.toml", "body": format!("हिन्दी भाषा {long}")})
            .to_string(),
    )
    .unwrap();
    db.set(
        "d:2",
        &json!({"body": ["玛丽居里发现了镭元素".repeat(3), "Kim’s config"], "title": 5})
            .to_string(),
    )
    .unwrap();
    for (search, found) in [
        ("überlauf", "d:1"),
        ("CONFIG", "d:1 d:2"),
        ("config kim", "d:2"),
        ("हिन्दी toml", "d:1"),
        ("ह", ""),
        ("元素", "d:2"),
        ("", ""),
        ("???", ""),
        (&long, ""),
    ] {
        assert_eq!(db.keys("i", &json!([search]).to_string()).join(" "), found, "{search}");
    }
}

/// If this fails after an upgrade of a library, raise `UNICODE`: stored entries have changed their meaning.
#[test]
fn folding_and_word_splitting_are_those_of_the_recorded_unicode_version() {
    let mut digest = xxhash_rust::xxh3::Xxh3::new();
    let all: Vec<char> = ('\0'..'\u{20000}').collect();
    for part in all.chunks(64) {
        digest.update(
            text::Folding::default().words(&part.iter().collect::<String>()).join(" ").as_bytes(),
        );
    }
    assert_eq!(
        (text::UNICODE, unicode_segmentation::UNICODE_VERSION, digest.digest()),
        ("17.0", (17, 0, 0), 23_901_659_786_046_138)
    );
}

/// The bytes on disk.
#[test]
fn the_rows_of_an_index_have_their_format() {
    let mut db = Db::new();
    db.create("i", "k a b fold(c) d counted");
    db.set("k1", r#"{"a":true,"b":9007199254740993,"c":"Ab"}"#).unwrap();
    db.settle();
    let rows = |table| store::rows(&*db.store, BUCKET, table, b"", None, false).map(Result::unwrap);
    let rows: Vec<_> = rows(Table::Entry)
        .chain(rows(Table::Index))
        .map(|(name, value)| hex::encode(name) + "=" + &hex::encode(value))
        .collect();
    let entry = "000000010304c340000000000000800105626300016b31=";
    let catalog =
        "=070101010169016b040161016207666f6c64286329016400010431372e3000000200010200008f16992d";
    assert_eq!(rows, [entry, catalog, "00000001000000000000000001=0301019c661b93"]);
}

#[test]
fn a_build_fails_at_a_record_that_the_index_would_reject() {
    let records = |db: &mut Db| {
        (10..30).for_each(|n| db.set(&format!("u:{n}"), &format!("{{\"e\":{n}}}")).unwrap())
    };
    for (written, keys) in [("u:1", "`u:11` and `u:1`"), ("u:9", "`u:11` and `u:9`")] {
        let mut db = Db::new();
        records(&mut db);
        db.create("i", "u: e unique");
        assert_fails(db.read("i", |_, _| Ok(())), "it is being built");
        // Before and behind the cursor alike, the running app is not disturbed.
        db.set(written, r#"{"e":11}"#).unwrap();
        assert_eq!(failure(&mut db), format!("the keys {keys} have the same values"));
        db.set(written, "{}").unwrap();
        db.create("i", "u: e unique");
        db.finish_builds();
        assert_eq!(db.keys("i", "[]").len(), 21);
    }
    let mut db = Db::new();
    db.run(|txn| txn.set(&key("u:z"), "{}".into(), None, Lifetime::Seconds(5))).unwrap();
    db.create("i", "u: e counted");
    assert!(failure(&mut db).starts_with("key `u:z`: a counted index"));
}

#[test]
fn a_push_switches_only_to_complete_indexes() {
    let mut db = Db::new();
    (0..9)
        .for_each(|n| db.set(&format!("r{n}"), &format!("{{\"a\":{n},\"b\":{}}}", 9 - n)).unwrap());
    db.create("direct", "r a");
    let push = |db: &mut Db, definition: Option<&str>| {
        let wanted =
            BTreeMap::from_iter(definition.map(|definition| ("i".to_owned(), defined(definition))));
        db.run(|txn| switch(txn, &wanted))
    };
    for (definition, before, after) in [("r a", None, "r0"), ("r b", Some("r0"), "r8")] {
        assert_fails(push(&mut db, Some(definition)), "is not built yet");
        db.change(&Change::Stage(named("i"), defined(definition))).unwrap();
        db.finish_builds();
        match before {
            Some(first) => assert_eq!(db.keys("i", "[]")[0], first),
            None => assert_fails(db.read("i", |_, _| Ok(())), "waits for the push"),
        }
        push(&mut db, Some(definition)).unwrap();
        assert_eq!(db.keys("i", "[]")[0], after);
    }
    assert_fails(db.change(&Change::Drop(named("i"))), "app.toml declares");
    assert_fails(db.change(&Change::Create(named("i"), defined("r a"))), "app.toml declares");
    db.change(&Change::Rebuild(named("i"))).unwrap();
    push(&mut db, Some("r b")).unwrap();
    db.finish_builds();
    assert_eq!(db.run(|txn| declared(txn, true)).unwrap().len(), 1);
    push(&mut db, None).unwrap();
    assert_eq!(db.infos().iter().map(|info| &info.name).collect::<Vec<_>>(), ["direct"]);
}

#[test]
fn a_query_stays_within_its_permissions_and_its_values() {
    let mut db = Db::new();
    db.create("i", "t: org n");
    (0..6).for_each(|n| {
        db.set(&format!("t:{n}"), &json!({"org": n % 2, "n": n}).to_string()).unwrap()
    });
    let mut open = |prefix: &'static str, permissions: &[Permission]| {
        let grant =
            Grant { prefix: prefix.into(), permissions: permissions.into(), ..Grant::owner() };
        db.run(|txn| Reader::open(txn, &grant, "i").map(drop))
    };
    open("t", &[Permission::Read, Permission::Enumerate]).unwrap();
    assert_fails(open("t:1", &Permission::ALL), "only keys that begin with");
    assert_fails(open("", &[Permission::Enumerate]), "`read` is missing");
    assert_fails(
        db.read("i", |reader, txn| reader.get(txn, vec![Scalar::Int(0)])),
        "each of its 2 fields",
    );
    db.set("t:partial", r#"{"org":7}"#).unwrap();
    assert_eq!(db.keys("i", "[7,null]"), ["t:partial"]);
    assert_eq!(
        db.read("i", |reader, txn| reader.get(txn, vec![Scalar::Int(7), Scalar::Null])),
        Ok(None)
    );

    let mut page = |org, cursor: &str| {
        let query = Query { values: vec![Scalar::Int(org)], ..Query::default() };
        db.read("i", |reader, txn| {
            reader.list(
                txn,
                &query,
                &Paging { cursor: cursor.to_owned().into(), skip: 0, limit: 2 },
            )
        })
    };
    let cursor = page(0, "").unwrap().cursor().unwrap();
    assert_fails(page(1, &cursor), "not from this query");
    // The first eleven characters hold the signature.
    for tail in ["A", "_____", "AAAAA"] {
        let keys = texts(&page(0, &format!("{}{tail}", &cursor[..11])).unwrap().keys);
        assert!(keys.iter().all(|key| ["t:0", "t:2", "t:4"].contains(&key.as_str())), "{keys:?}");
    }
}

#[test]
fn records_with_the_most_entries_can_be_built_deleted_and_swept() {
    let mut db = Db::new();
    let value = json!({"tags": (0..5000).collect::<Vec<_>>()}).to_string();
    for number in 0..12 {
        db.run(|txn| {
            txn.set(&key(&format!("r{number}")), value.clone().into(), None, Lifetime::Seconds(1))
        })
        .unwrap();
    }
    db.create("i", "r each(tags)");
    db.finish_builds();
    assert_eq!(db.keys("i", "[4999]").len(), 12);
    db.change(&Change::Rebuild(named("i"))).unwrap();
    db.run(|txn| txn.set(&key("r0"), value.clone().into(), None, Lifetime::Seconds(1))).unwrap();
    assert_eq!(db.infos()[1].state, IndexState::Building, "two versions share the limit");
    db.change(&Change::Stage(named("i"), defined("r other"))).unwrap();
    db.now += 1000;
    let deletion = DeletePrefix { prefix: "r".into(), cursor: None, limit: 1000, dry_run: false };
    let mut left = Vec::new();
    for is_sweep in [true, false] {
        let half = |txn: &mut Transaction| {
            if is_sweep {
                expiry::sweep(txn, 500).map(drop)?
            } else {
                deletion.run(txn).map(drop)?
            }
            Ok(txn.counts().keys)
        };
        left.push(db.run(half).unwrap());
    }
    assert_eq!(left, [7, 2]);
}

fn only_index(txn: &mut Transaction) -> Index {
    txn.catalog().unwrap().unwrap().indexes[0].clone()
}

#[test]
fn verify_finds_each_kind_of_damage() {
    type Corruption = fn(&mut Transaction) -> Result<()>;
    let damages: [(Corruption, &str); 3] = [
        (|txn| hide(txn, "r15"), "does not match its value"),
        (
            |txn| {
                let (name, _) = txn.rows(Table::Entry, b"")?.remove(9);
                txn.put_row(Row { table: Table::Entry, name }, None)
            },
            "lacks an entry",
        ),
        (
            |txn| {
                let (index, (name, _)) = (only_index(txn), txn.rows(Table::Entry, b"")?.remove(9));
                tree::Tree(&index).count(txn, &name, true)
            },
            "the counts",
        ),
    ];
    for (damage, problem) in damages {
        let mut db = Db::new();
        db.create("i", "r a counted");
        (10..40).for_each(|n| db.set(&format!("r{n}"), &format!("{{\"a\":{n}}}")).unwrap());
        db.run(damage).unwrap();
        let problems = db.problems("i");
        assert!(problems.iter().any(|found| found.contains(problem)), "{problem}: {problems:?}");
        db.change(&Change::Rebuild(named("i"))).unwrap();
        db.finish_builds();
        assert_eq!(db.problems("i"), [""; 0]);
    }
}

/// Deletes a key, and leaves its entries.
fn hide(txn: &mut Transaction, name: &str) -> Result<()> {
    let row = Row::key(&key(name));
    let old = txn.current(&row)?;
    txn.write_row(row, old.as_ref(), None)
}

#[test]
fn an_index_of_another_unicode_version_returns_no_wrong_record() {
    let mut db = Db::new();
    db.create("i", "r fold(a) counted");
    ["r1", "r2"].into_iter().for_each(|name| db.set(name, r#"{"a":"x"}"#).unwrap());
    let age = |txn: &mut Transaction| {
        hide(txn, "r1")?;
        Catalog::update(txn, |catalog, _| {
            catalog.indexes[0].unicode = "15.0".to_owned();
            Ok(())
        })
    };
    db.run(age).unwrap();
    db.set("r1", r#"{"a":"y"}"#).unwrap();
    assert_eq!(db.keys("i", r#"["x"]"#), ["r2"]);
    assert_eq!(db.read("i", |reader, txn| reader.count(txn, &Query::default())), Ok(2));
    assert!(db.problems("i")[0].contains("Unicode 15.0"));
}

#[test]
fn a_definition_is_checked() {
    for field in
        ["", "a..b", "fold(a, b)", "lower(a)", "fold(each(a))", "a[0]", "words()", "each(a"]
    {
        assert_fails(Field::parse(field), "is not a field");
    }
    assert_eq!(Field::parse(" words(a.b,c) ").unwrap().to_string(), "words(a.b, c)");
    assert_fails(Field::parse("id DESC"), "no direction");
    assert_fails(defined("p each(a) words(b)").check(), "only one field");
    assert_fails(defined("p words(b) unique").check(), "cannot be unique");
    assert_fails(defined("p a b c d e f g h i").check(), "1 to 8 fields");
    let mut db = Db::new();
    (0..32).for_each(|number| db.create(&format!("i{number}"), "p a"));
    assert_fails(db.change(&Change::Create(named("more"), defined("p a"))), "32 indexes");
}

#[test]
fn the_cursor_of_a_verification_hides_values_and_cannot_be_edited() {
    use base64::prelude::*;
    let mut db = Db::new();
    db.create("i", "u: secret");
    (0..9).for_each(|n| db.set(&format!("u:{n}"), r#"{"secret":"aaaaaaaa"}"#).unwrap());
    let (mut cursor, mut parts) = (String::new(), 1);
    while let Some(next) = db.run(|txn| verify(txn, "i", cursor.as_bytes())).unwrap().cursor {
        let mut bytes = BASE64_URL_SAFE_NO_PAD.decode(&next).unwrap();
        assert!(!bytes.windows(8).any(|run| run == [run[0]; 8]));
        bytes[20] ^= 1;
        assert!(
            db.run(|txn| verify(txn, "i", BASE64_URL_SAFE_NO_PAD.encode(bytes).as_bytes()))
                .is_err()
        );
        (cursor, parts) = (next, parts + 1);
    }
    assert_eq!(parts, 4, "a sound index needs no third pass");
}
