//! The second rules, the choice of rules, and the warnings about a definition.

use std::collections::BTreeMap;

use kvdb_rows::error::Error;
use serde_json::json;

use super::*;
use crate::features::indexes::Rules;

fn finds(field: &str, record: &serde_json::Value, value: &str) -> bool {
    let mut db = Db::new();
    let definition = Definition { fields: vec![Field::parse(field).unwrap()], ..defined("r x") };
    db.change(&Change::Create(named("i"), definition)).unwrap();
    db.set("r", &record.to_string()).unwrap();
    db.keys("i", &json!([value]).to_string()) == ["r"]
}

#[test]
fn paths_have_positions_and_quoted_names() {
    let record = json!({"l": [{"a": "x"}, {"a": "y"}], "a.b": "z", "Mass (g)": {"0": "m"}, "c, d": "w", "5\" disk": "v"});
    for (field, value) in [
        ("l.1.a", "y"),
        (r#""a.b""#, "z"),
        (r#"fold("Mass (g)".0)"#, "M"),
        (r#"words("c, d", l.a)"#, "w x y"),
        ("5\" disk", "v"),
    ] {
        assert!(finds(field, &record, value), "{field}");
        assert_eq!(Field::parse(field).unwrap().to_string(), field);
    }
    assert!(!finds("l.0.a", &record, "y") && !finds("l.a", &record, "x"));
}

#[test]
fn a_search_finds_the_words_that_a_reader_sees() {
    for (text, search) in [
        ("Acme™ Rocket", "acme"),
        ("Gesamt\u{ad}konzept", "gesamtkonzept"),
        ("Paris\u{200e}", "paris"),
        ("İzmir", "IZMIR"),
        ("one\u{200b}two", "two"),
    ] {
        assert!(finds("words(t)", &json!({ "t": text }), search), "{text}");
    }
    assert!(finds("words(t)", &json!({"t": 1776}), "1776"));
    assert!(finds("unaccent(t)", &json!({"t": "admin\u{200b}"}), "Admin"));
    // As `kvdb.fold`, by which an app may count failed logins.
    assert!(!finds("fold(t)", &json!({"t": "admin"}), "admin\u{200b}"));
    assert!(!finds("words(t)", &json!({"t": "São"}), "sao"));
}

#[test]
fn accents_are_ignored_unless_they_make_another_letter() {
    let same = "São Paulo=sao paulo,Mo\u{308}tley=motley,Łódź=lodz,Tromsø=tromso,Œuvre=oeuvre,Straße=strasse,Đà Nẵng=da nang,\
                Diyarbakır=DIYARBAKIR,Αθήνας=ΑΘΗΝΑΣ,ёлка=елка,שָׁלוֹם=שלום,서울=서울";
    for (pairs, is_same) in [(same, true), ("мой=мои,ガス=カス,कुल=कल", false)]
    {
        for (a, b) in pairs.split(',').map(|pair| pair.split_once('=').unwrap()) {
            for field in ["unaccent(t)", "each(unaccent(t))", "words(unaccent(t, u))"] {
                assert_eq!(
                    [finds(field, &json!({ "t": a }), b), finds(field, &json!({ "t": b }), a)],
                    [is_same; 2],
                    "{field}: {a}"
                );
            }
        }
    }
}

/// If this fails after an upgrade of a library, raise `UNICODE`: stored entries have changed their meaning.
#[test]
fn the_second_rules_are_those_of_the_recorded_unicode_version() {
    let all: String =
        ('\0'..'\u{3100}').chain('\u{fb00}'..'\u{10000}').flat_map(|c| ['a', c]).collect();
    let words = text::Folding { rules: Rules::Second, ignores_accents: true }.words(&all);
    assert_eq!(xxhash_rust::xxh3::xxh3_64(words.join(" ").as_bytes()), 16_262_971_514_062_301_164);
}

#[test]
fn a_unique_index_sees_into_lists() {
    let (mut db, record) = (Db::new(), r#"{"emails":[{"address":"k@x"}]}"#);
    db.create("each", "u each(emails.address) unique");
    db.create("plain", "v emails.address unique");
    db.set("u1", record).unwrap();
    assert!(matches!(db.set("u2", record), Err(Error::Duplicate { .. })));
    assert!(matches!(db.set("v1", record), Err(Error::IndexRejected { .. })));
    db.set("v1", r#"{"emails":[]}"#).unwrap();
}

#[test]
fn an_index_keeps_its_rules_until_its_owner_changes_them() {
    let mut db = Db::new();
    db.change(&Change::Import {
        name: named("i"),
        definition: defined("r a"),
        is_staged: true,
        rules: Rules::First,
    })
    .unwrap();
    for (definition, version, rules) in [
        ("r a", 1, Rules::First),
        ("r a rules=1", 1, Rules::First),
        ("r a counted", 2, Rules::First),
        ("r a counted rules=2", 3, Rules::Second),
        ("r a counted", 3, Rules::Second),
        ("r a rules=1", 4, Rules::First),
        ("r unaccent(a)", 5, Rules::Second),
    ] {
        let pushed = BTreeMap::from([("i".to_owned(), defined(definition))]);
        db.run(|txn| switch(txn, &pushed)).unwrap();
        assert_eq!((db.infos()[0].version, db.infos()[0].rules), (version, rules), "{definition}");
        assert_eq!(db.run(|txn| declared(txn, true)).unwrap(), pushed);
    }
}

#[test]
fn a_renamed_index_keeps_its_rules() {
    let mut db = Db::new();
    for (name, definition) in [("old", "r a rules=1"), ("new", "r a")] {
        db.run(|txn| switch(txn, &[(name.to_owned(), defined(definition))].into())).unwrap();
        assert_eq!((&*db.infos()[0].name, db.infos()[0].rules), (name, Rules::First));
    }
}

#[test]
fn a_definition_that_sees_nothing_gets_a_warning() {
    let mut db = Db::new();
    db.set("r1", r#"{"Email":"a","l":[{"a":1}]}"#).unwrap();
    for (definition, expected) in [
        ("r Email each(l.a)", None),
        ("r words(Email,email)", Some("no value at `email`")),
        ("r words(Email,email)", None),
        ("r each(l.a) rules=1", Some("--rules 2")),
        ("r each(l.a)", Some("--rules 2")),
        ("r* Email", Some("covers nothing")),
    ] {
        let response =
            db.run(|txn| Change::Create(named("i"), defined(definition)).run(txn)).unwrap();
        let warnings =
            serde_json::from_slice::<IndexInfo>(&response.body).unwrap().warnings.concat();
        assert!(
            expected.map_or(warnings.is_empty(), |text| warnings.contains(text)),
            "{definition}: {warnings}"
        );
    }
}

#[test]
fn a_renamed_index_takes_over_its_share_of_a_records_entries() {
    let (mut db, words) = (Db::new(), (0..3000).map(|n| n.to_string()).collect::<Vec<_>>());
    db.set("r", &json!({ "t": words }).to_string()).unwrap();
    for name in ["old", "new"] {
        db.change(&Change::Stage(named(name), defined("r words(t)"))).unwrap();
        assert_eq!(db.infos()[0].error, None);
        db.run(|txn| switch(txn, &[(name.to_owned(), defined("r words(t)"))].into())).unwrap();
    }
}

#[test]
fn a_bound_is_folded_up_to_its_first_invalid_byte() {
    let mut db = Db::new();
    db.create("i", "r fold(t)");
    db.set("r", r#"{"t":"Berlin"}"#).unwrap();
    let [start, end] = [&b"Ber"[..], b"Ber\xff"].map(|text| Some(Scalar::Text(text.into())));
    assert_eq!(
        db.read("i", |reader, txn| reader.count(txn, &Query { start, end, ..Query::default() })),
        Ok(1)
    );
}

mod ci {
    use super::*;

    #[test]
    fn a_partial_word_with_many_completions_in_long_records_stays_within_the_limit() {
        let mut db = Db::new();
        db.create("i", "r words(t)");
        let text = (0..20).map(|n| format!("w{n} ")).collect::<String>() + &"x ".repeat(6000);
        (0..300).for_each(|n| db.set(&format!("r{n}"), &json!({ "t": text }).to_string()).unwrap());
        let query =
            Query { values: vec![Scalar::Text(b"w".into())], partial: true, ..Query::default() };
        assert_eq!(db.read("i", |reader, txn| reader.count(txn, &query)), Ok(300));
    }
}
