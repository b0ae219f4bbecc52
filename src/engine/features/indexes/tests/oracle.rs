//! Random writes, expiries, builds and drops, with each query compared with a sorted list of the records.

use std::collections::{BTreeMap, BTreeSet};

use kvdb_rows::error::Error;
use kvdb_rows::kv::Table;
use serde_json::{Value, json};

use super::*;
use crate::operations::expiry;
use crate::operations::prefix::DeletePrefix;

/// Values in ascending order. The oracle compares their positions here, and so shares no code with the tuples.
const VALUES: [&str; 14] = [
    "null",
    "false",
    "true",
    "-9223372036854775808",
    "-0.5",
    "0",
    "9007199254740992.0",
    "9007199254740993",
    "18446744073709551615",
    r#""""#,
    r#""ann""#,
    r#""ann\u0000""#,
    r#""ann lee""#,
    r#""é""#,
];
const WORDS: [&str; 4] = ["alpha", "beta", "gamma", "straße"];
/// Only keys under `r:t` get a TTL.
const INDEXES: [(&str, &str); 5] = [
    ("pairs", "r:p a b counted"),
    ("all", "r: a b"),
    ("unique", "r: u unique"),
    ("tags", "r:p each(tags) a counted"),
    ("search", "r: words(text) b"),
];

#[derive(Clone, Debug)]
struct Record {
    a: usize,
    b: usize,
    unique: Option<u32>,
    tags: Vec<usize>,
    words: Vec<usize>,
    expires_at: u64,
}

struct World {
    db: Db,
    rng: fastrand::Rng,
    /// `None` is a value that is not a JSON object.
    records: BTreeMap<String, Option<Record>>,
    /// The numbers of compared matches, of rejected duplicates, and of writes during a build.
    seen: [usize; 3],
}

fn scalar(position: usize) -> Scalar<'static> {
    Scalar::parse(VALUES[position].as_bytes()).unwrap()
}

impl World {
    fn live(&self) -> impl Iterator<Item = (&String, &Record)> {
        let records =
            self.records.iter().filter_map(|(name, record)| Some((name, record.as_ref()?)));
        records.filter(|(_, record)| record.expires_at > self.db.now)
    }

    fn is_ready(&mut self, name: &str) -> bool {
        self.db.infos().iter().any(|info| info.name == name && info.state == IndexState::Ready)
    }

    fn draw_key(&mut self) -> String {
        format!("r:{}{}", if self.rng.u8(..4) == 0 { 't' } else { 'p' }, self.rng.u8(..60))
    }

    fn draw_record(&mut self, name: &str) -> (Option<Record>, String) {
        let rng = &mut self.rng;
        if rng.u8(..20) == 0 {
            return (None, "[1]".to_owned());
        }
        let record = Record {
            a: rng.usize(..VALUES.len()),
            b: rng.usize(..VALUES.len()),
            unique: rng.bool().then(|| rng.u32(..150)),
            tags: (0..rng.u8(..4)).map(|_| rng.usize(1..5)).collect(),
            words: (0..rng.u8(..5)).map(|_| rng.usize(..WORDS.len())).collect(),
            expires_at: if name.starts_with("r:t") {
                self.db.now + rng.u64(1..40)
            } else {
                u64::MAX
            },
        };
        let value = |position: &usize| serde_json::from_str::<Value>(VALUES[*position]).unwrap();
        let text: Vec<_> = record.words.iter().map(|word| WORDS[*word].to_uppercase()).collect();
        let tags: Vec<_> = record.tags.iter().map(value).collect();
        let json = json!({"a": value(&record.a), "b": value(&record.b), "u": record.unique, "tags": tags, "text": text.join(", ")});
        (Some(record), json.to_string())
    }

    /// Several writes in one transaction, which goes on after a rejected one.
    fn write(&mut self) {
        let (mut writes, enforces) = (Vec::new(), self.is_ready("unique"));
        for _ in 0..self.rng.u8(1..4) {
            let name = self.draw_key();
            let (record, text) = self.draw_record(&name);
            let unique = record.as_ref().and_then(|record| record.unique);
            let is_taken = unique.is_some()
                && self.live().any(|(other, record)| *other != name && record.unique == unique);
            let expires_at =
                record.as_ref().map(|record| record.expires_at).filter(|at| *at < u64::MAX);
            // Duplicates stay away while they would fail the build.
            if !is_taken {
                self.records.insert(name.clone(), record);
            } else if !enforces {
                continue;
            }
            self.seen[1] += usize::from(is_taken);
            writes.push((
                name,
                text,
                expires_at.map_or(Lifetime::Unlimited, Lifetime::Until),
                is_taken,
            ));
        }
        self.seen[2] +=
            usize::from(self.db.infos().iter().any(|info| info.state == IndexState::Building));
        let all = |txn: &mut Transaction| {
            for (name, text, lifetime, is_taken) in writes {
                let result = txn.set(&key(&name), text.into(), None, lifetime);
                assert!(
                    if is_taken {
                        matches!(result, Err(Error::Duplicate { .. }))
                    } else {
                        result.is_ok()
                    },
                    "{name}: {result:?}"
                );
            }
            Ok(())
        };
        self.db.run(all).unwrap();
    }

    fn step(&mut self) {
        let (index, definition) = INDEXES[self.rng.usize(..INDEXES.len())];
        let name = self.draw_key();
        match self.rng.u32(..200) {
            0..70 => self.write(),
            70..85 => {
                self.records.remove(&name);
                self.db.run(|txn| txn.delete(&key(&name))).unwrap();
            }
            85 => {
                let prefix = name[..self.rng.usize(3..5)].to_owned();
                self.records.retain(|name, _| !name.starts_with(&prefix));
                let deletion = DeletePrefix {
                    prefix: prefix.into(),
                    cursor: None,
                    limit: 1000,
                    dry_run: false,
                };
                self.db.run(|txn| deletion.run(txn)).unwrap();
            }
            86..96 => self.db.now += 3,
            96..100 => drop(self.db.run(|txn| expiry::sweep(txn, 3)).unwrap()),
            100..104 => self.db.create(index, definition),
            104 if self.is_ready(index) => {
                let change = if self.rng.bool() { Change::Rebuild } else { Change::Drop };
                self.db.change(&change(named(index))).unwrap();
            }
            105..150 => drop(self.db.run(|txn| build::step(txn, 1)).unwrap()),
            150..160 => self.db.settle(),
            _ if self.is_ready(index) && index != "unique" => self.compare(index),
            _ => {}
        }
    }

    /// Draws a query, and finds its matches by sorting.
    fn draw_query(&mut self, index: &str) -> (Query<'static>, Vec<String>) {
        let rng = &mut self.rng;
        let mut bound = || (rng.u8(..3) == 0).then(|| rng.usize(..VALUES.len()));
        let (start, end) = (bound(), bound());
        let words = [rng.usize(..WORDS.len()), rng.usize(..WORDS.len())];
        let first = (index == "tags" || rng.bool()).then(|| rng.usize(..6));
        let mut matches = BTreeSet::new();
        for (name, record) in self
            .live()
            .filter(|(name, _)| name.starts_with("r:p") || ["all", "search"].contains(&index))
        {
            let rest = match (index, first) {
                ("search", _) => {
                    words.iter().all(|word| record.words.contains(word)).then(|| vec![record.b])
                }
                ("tags", Some(tag)) => record.tags.contains(&tag).then(|| vec![record.a]),
                (_, Some(a)) => (record.a == a).then(|| vec![record.b]),
                (_, None) => Some(vec![record.a, record.b]),
            };
            let rest = rest.filter(|rest| {
                start.is_none_or(|start| rest[0] >= start) && end.is_none_or(|end| rest[0] < end)
            });
            matches.extend(rest.map(|rest| (rest, name.clone())));
        }
        let text = Scalar::Text(words.map(|word| WORDS[word]).join(" ").into_bytes().into());
        let values =
            if index == "search" { vec![text] } else { first.map(scalar).into_iter().collect() };
        let query = Query {
            values,
            start: start.map(scalar),
            end: end.map(scalar),
            reverse: self.rng.bool(),
            partial: false,
        };
        let mut matches: Vec<_> = matches.into_iter().map(|(_, name)| name).collect();
        if query.reverse {
            matches.reverse();
        }
        (query, matches)
    }

    fn compare(&mut self, index: &str) {
        let (query, matches) = self.draw_query(index);
        let (skip, limit, ranked) =
            (self.rng.usize(..matches.len() + 2), self.rng.usize(1..8), self.draw_key());
        let ranked = matches.get(self.rng.usize(..=matches.len())).unwrap_or(&ranked);
        let check = |reader: &Reader, txn: &mut Transaction| {
            let (mut listed, mut paging) =
                (Vec::new(), Some(Paging { skip: skip as u64, limit, ..Paging::default() }));
            while let Some(next) = paging {
                let page = reader.list(txn, &query, &next)?;
                assert!(
                    next.cursor.is_empty() || !page.keys.is_empty(),
                    "a cursor led to an empty page"
                );
                listed.extend(texts(&page.keys));
                paging =
                    page.cursor().map(|cursor| Paging { cursor: cursor.into(), skip: 0, limit });
            }
            assert_eq!(
                listed,
                matches[skip.min(matches.len())..],
                "{index}: {query:?}, skip {skip}"
            );
            assert_eq!(reader.count(txn, &query)?, matches.len() as u64, "{index}: {query:?}");
            let rank = matches.iter().position(|name| name == ranked).map(|at| at as u64 + 1);
            assert_eq!(
                reader.rank(txn, &key(ranked), &query)?,
                rank,
                "{index}: {query:?}, {ranked}"
            );
            Ok(())
        };
        self.db.read(index, check).unwrap();
        self.seen[0] += matches.len();
    }

    fn finish(&mut self) {
        self.db.finish_builds();
        for info in self.db.infos() {
            let skipped = self.records.iter().filter(|(name, record)| {
                record.is_none() && name.starts_with(&info.definition.prefix)
            });
            assert_eq!(
                (info.state, info.skipped),
                (IndexState::Ready, skipped.count() as u64),
                "{info:?}"
            );
            assert_eq!(self.db.problems(&info.name), [""; 0], "{}", info.name);
            self.db.change(&Change::Drop(named(&info.name))).unwrap();
        }
        self.db.finish_builds();
        self.db.settle();
        store::verify(&*self.db.store).unwrap();
        let rows = |table| store::rows(&*self.db.store, BUCKET, table, b"", None, false).count();
        assert_eq!((rows(Table::Entry), rows(Table::Index)), (0, 1), "only the catalog stays");
    }
}

mod ci {
    use super::*;

    #[test]
    fn queries_equal_a_sorted_list_of_the_records() {
        let seeds =
            std::env::var("KVDB_TEST_INDEX_SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
        for seed in 0..seeds {
            println!("seed {seed}");
            let mut world = World {
                db: Db::new(),
                rng: fastrand::Rng::with_seed(seed),
                records: BTreeMap::new(),
                seen: [0; 3],
            };
            (0..2000).for_each(|_| world.step());
            world.finish();
            assert!(
                world.seen.iter().all(|count| *count > 10),
                "too little was tested: {:?}",
                world.seen
            );
        }
    }
}
