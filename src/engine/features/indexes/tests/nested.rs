//! Queries and searches over random nested records, compared with a plain scan under both sets of rules.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use serde_json::{Value, json};

use super::*;
use crate::features::indexes::Rules;

const WORDS: [&str; 7] = ["a", "ab", "abc", "abd", "b", "ba", "17"];

fn word(rng: &mut Rng) -> &'static str {
    WORDS[rng.usize(..WORDS.len())]
}

/// A value in which this path may lead to texts and numbers, also through lists.
fn draw(rng: &mut Rng, path: &[&str]) -> Value {
    match (path, rng.u8(..10)) {
        (_, 0) => Value::Null,
        ([], 1) => json!(17),
        ([], 2 | 3) => json!([word(rng), word(rng)]),
        ([], 4 | 5) => json!(word(rng)),
        ([], _) => json!(format!("{} {}", word(rng), word(rng).to_uppercase())),
        (_, 1..4) => (0..rng.u8(..3)).map(|_| draw(rng, path)).collect(),
        ([name, rest @ ..], _) => json!({ *name: draw(rng, rest), "other": "a" }),
    }
}

fn leaves<'v>(value: &'v Value, path: &[&str], rules: Rules) -> Vec<&'v Value> {
    match (value, path) {
        (Value::Array(items), _) if path.is_empty() || rules == Rules::Second => {
            items.iter().flat_map(|item| leaves(item, path, rules)).collect()
        }
        (_, []) => vec![value],
        (_, [name, rest @ ..]) => leaves(&value[name], rest, rules),
    }
}

fn words_of(record: &Value, rules: Rules) -> BTreeSet<String> {
    let split = |leaf: &Value| match leaf {
        Value::String(text) => text.split(' ').map(str::to_lowercase).collect(),
        Value::Number(number) if rules == Rules::Second => vec![number.to_string()],
        _ => Vec::new(),
    };
    leaves(record, &["x", "y", "z"], rules).into_iter().flat_map(split).collect()
}

/// Returns the number of matches.
fn compare_search(
    db: &mut Db,
    rng: &mut Rng,
    records: &BTreeMap<String, Value>,
    rules: Rules,
) -> usize {
    let (complete, last): (Vec<_>, _) = ((0..rng.u8(..3)).map(|_| word(rng)).collect(), word(rng));
    let (partial, reverse, group, lowest) =
        (rng.u8(..4) > 0, rng.bool(), rng.u64(..2), rng.u64(..2));
    let position = |(name, record): (&String, &Value)| {
        let words = words_of(record, rules);
        let mut completions =
            words.iter().filter(|word| *word == last || (partial && word.starts_with(last)));
        let completion = if reverse { completions.next_back() } else { completions.next() }?;
        let rank = record["n"].as_u64().filter(|rank| *rank >= lowest && record["g"] == group)?;
        let is_match = complete.iter().all(|word| words.contains(*word));
        is_match.then(|| (complete.is_empty().then(|| completion.clone()), rank, name.clone()))
    };
    let sorted: BTreeSet<_> = records.iter().filter_map(position).collect();
    let mut expected: Vec<_> = sorted.into_iter().map(|(.., name)| name).collect();
    if reverse {
        expected.reverse();
    }
    let values = json!([format!("{} {last}", complete.join(" ")), group]).to_string();
    let (values, start) =
        (Scalar::parse_list(values.as_bytes()).unwrap(), Some(Scalar::Int(lowest.into())));
    let query = Query { values, start, end: None, reverse, partial };
    let (mut listed, mut cursor) = (Vec::new(), Some(String::new()));
    while let Some(next) = cursor {
        let paging = Paging { cursor: next.into(), skip: 0, limit: rng.usize(1..4) };
        let page = db.read("search", |reader, txn| reader.list(txn, &query, &paging)).unwrap();
        assert!(!page.has_other_type);
        listed.extend(texts(&page.keys));
        cursor = page.cursor();
    }
    assert_eq!(listed, expected, "{complete:?} {last}: {query:?}");
    assert_eq!(db.read("search", |reader, txn| reader.count(txn, &query)), Ok(listed.len() as u64));
    listed.len()
}

#[test]
fn indexes_and_searches_equal_a_plain_scan() {
    for (seed, rules) in (0..4).zip([Rules::First, Rules::Second].into_iter().cycle()) {
        println!("seed {seed}");
        let (mut db, mut rng) = (Db::new(), Rng::with_seed(seed));
        db.create("each", &format!("r each(x.y.z) rules={}", u64::from(rules)));
        db.create("search", &format!("r words(x.y.z) g n counted rules={}", u64::from(rules)));
        let (mut records, mut matches) = (BTreeMap::new(), 0);
        for _ in 0..200 {
            let name = format!("r{}", rng.u8(..40));
            let record =
                json!({"x": draw(&mut rng, &["y", "z"]), "g": rng.u8(..2), "n": rng.u8(..5)});
            db.set(&name, &record.to_string()).unwrap();
            records.insert(name, record);
            if rng.bool() {
                db.settle();
            }
            let wanted = json!(word(&mut rng));
            let has_it = |name: &&String| {
                leaves(&records[*name], &["x", "y", "z"], rules).contains(&&wanted)
            };
            let expected: Vec<_> = records.keys().filter(has_it).cloned().collect();
            assert_eq!(db.keys("each", &format!("[{wanted}]")), expected);
            matches += compare_search(&mut db, &mut rng, &records, rules);
        }
        assert!(matches > 50, "too little was tested: {matches}");
        assert_eq!([db.problems("each"), db.problems("search")].concat(), [""; 0]);
    }
}

#[test]
fn the_work_of_a_partial_word_does_not_grow_with_the_records() {
    let reads = |records: u32| {
        let mut db = Db::new();
        db.create("i", "r words(t)");
        for n in 0..records {
            let text = format!(
                "the a{n:04} ax{n:04} {}",
                if n + 1 == records { "zebra" } else { "other" }
            );
            db.set(&format!("r{n:04}"), &json!({ "t": text }).to_string()).unwrap();
        }
        ["a", "the a", "the z", "zebra a"].map(|text| {
            let query = Query {
                values: vec![Scalar::Text(text.as_bytes().into())],
                partial: true,
                ..Query::default()
            };
            let list = |reader: &Reader, txn: &mut Transaction| {
                let page = reader.list(txn, &query, &Paging { limit: 5, ..Paging::default() })?;
                assert_eq!(page.keys.len(), if text.contains('z') { 1 } else { 5 }, "{text}");
                Ok(txn.reads_left())
            };
            db.read("i", list).unwrap()
        })
    };
    assert_eq!(reads(20), reads(500));
}
