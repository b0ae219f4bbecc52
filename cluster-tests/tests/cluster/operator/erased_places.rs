//! Every place that can hold a deleted value, compared with the table in the security guide.

use std::collections::{BTreeMap, BTreeSet};

use super::file_contents::{decoded_files_below, has_text};
use super::*;

const GUIDE: &str = include_str!("../../../../docs/guides/security.md");
/// The rows of the guide's table that this test does not fill: they are not in a data directory, or are data that nobody deleted.
const OTHER_ROWS: [&str; 6] = [
    "Backups",
    "Copies that your scripts",
    "Expired keys whose",
    "A bucket that is being",
    "Messages that scripts",
    "Freed disk blocks",
];
const KEY: &str = "secret-key";
const ROCKSDB_ROW: &str = "RocksDB's";

/// A place, the Lua code that stores `MARKER` there, the code that deletes it, and the guide's row if it remains.
type Place = (&'static str, &'static str, &'static str, Option<&'static str>);

const PLACES: [Place; 13] = [
    ("value", "kvdb.set('value', MARKER)", "kvdb.delete('value')", None),
    ("key name", "kvdb.set('zz' .. MARKER, 1, {ttl = 999})", "kvdb.delete('zz' .. MARKER)", None),
    ("plain index", "kvdb.json.set('plain:1', {f = MARKER})", "kvdb.delete('plain:1')", None),
    (
        "unique index",
        "kvdb.json.set('unique:1', {f = MARKER})",
        "kvdb.json.set('unique:1', {f = 1})",
        None,
    ),
    ("each index", "kvdb.json.set('each:1', {f = {'a', MARKER}})", "kvdb.delete('each:1')", None),
    (
        "words index",
        "kvdb.json.set('words:1', {f = 'a ' .. MARKER})",
        "kvdb.delete('words:1')",
        None,
    ),
    (
        "counted index",
        // A leaf splits between the marked records, and keeps later ones on both sides of its bound.
        "for n = 1, 100 do kvdb.json.set('counted:' .. n, {f = if n <= 10 then 'A' elseif n <= 60 then MARKER else '~'}) end",
        "for n = 11, 60 do kvdb.delete('counted:' .. n) end",
        None,
    ),
    (
        "dropped index",
        "for n = 1, 9000 do kvdb.json.set('dropped:' .. n, {f = n}) end kvdb.json.set('dropped:0', {f = MARKER})",
        "",
        None,
    ),
    (
        "scheduled job",
        "kvdb.set('job', kvdb.schedule('later', {MARKER}, {delay = 999}))",
        "assert(kvdb.cancel((kvdb.get('job'))))",
        None,
    ),
    (
        "queued job",
        "queue.push('q', MARKER, {id = MARKER})",
        "queue.ack('q', queue.take('q').receipt)",
        None,
    ),
    (
        "dead letter",
        "queue.push('d', MARKER, {id = 'x', attempts = 1}) queue.nack('d', queue.take('d').receipt, {error = MARKER})",
        "kvdb.delete('d@queue:dead:x')",
        None,
    ),
    ("idempotency record", "kvdb.say(MARKER)", "", Some("Responses in")),
    (
        "failed build",
        "kvdb.json.set('failed:' .. MARKER, {f = 1}) kvdb.json.set('failed:2', {f = 1})",
        "kvdb.delete('failed:' .. MARKER)",
        Some("The names of keys at which"),
    ),
];

fn marker() -> String {
    std::iter::repeat_with(fastrand::lowercase).take(18).collect()
}

impl Site {
    /// Runs Lua code. The marker is a parameter, because the script's source would keep it.
    async fn run_with(&self, code: &str, marker: &str, headers: &[(&str, &str)]) {
        let source =
            format!("local queue, MARKER = require('@kvdb/queue'), kvdb.var.marker {code}");
        self.cluster.put_script_as(1, "vault", "store", &source, Some(KEY)).await;
        let url = self.cluster.at(1, &format!("/vault/scripts/store?marker={marker}"));
        let call = self.cluster.http.post(url, "").bearer(KEY).follow();
        headers.iter().fold(call, |call, (name, value)| call.header(name, value)).expect(200).await;
    }

    /// The places whose markers are in the files of a node: in RocksDB's records of its work, or in all others.
    fn places_on_disk<'p>(
        &self,
        markers: &BTreeMap<&'p str, String>,
        in_records: bool,
    ) -> BTreeSet<&'p str> {
        let mut files = Vec::from_iter(
            self.cluster
                .ids()
                .into_iter()
                .flat_map(|id| decoded_files_below(self.cluster.data(id))),
        );
        files.retain(|(path, _)| {
            let name = path.file_name().unwrap().to_string_lossy();
            (name.starts_with("MANIFEST") || name.starts_with("LOG")) == in_records
        });
        let is_there = |marker: &String| files.iter().any(|(_, bytes)| has_text(bytes, marker));
        markers.iter().filter(|(_, marker)| is_there(marker)).map(|(place, _)| *place).collect()
    }

    async fn fill_places(&mut self) -> BTreeMap<&'static str, String> {
        // A job needs a private script, and such a script needs a bucket with a secret key.
        self.ok(&format!("bucket create --id vault --secret-key {KEY}"));
        self.bucket_key = Some(KEY);
        self.shell(
            "mkdir -p app/scripts; touch app/app.toml; echo 'return' >app/scripts/later.luau",
        );
        self.ok("push vault app --yes");
        for index in [
            "plain f",
            "unique f --unique",
            "each each(f)",
            "words words(f)",
            "counted f --counted",
            "dropped f",
        ] {
            let name = index.split(' ').next().unwrap();
            self.ok(&format!("index create vault {index} --prefix {name}:"));
        }
        let mut markers = BTreeMap::new();
        for (place, store, ..) in PLACES {
            let marker = markers.entry(place).or_insert_with(marker);
            let key = [("idempotency-key", "kept")];
            self.run_with(store, marker, if place == "idempotency record" { &key } else { &[] })
                .await;
        }
        self.fails("index create vault failed f --unique --prefix failed:", "same values");
        let headers = [("idempotency-key", "short"), ("x-kvdb-idempotency-ttl", "1")];
        self.run_with(
            "kvdb.say(MARKER)",
            markers.entry("expired record").or_insert_with(marker),
            &headers,
        )
        .await;
        std::fs::write(self.path("secret"), markers.entry("secret").or_insert_with(marker))
            .unwrap();
        let mut set = self.kvdb("secret set vault TOKEN");
        assert!(
            CliOutput::of(set.stdin(std::fs::File::open(self.path("secret")).unwrap())).success
        );
        markers
    }
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_compaction_leaves_only_what_the_guide_lists() {
        let mut site = Site::start("erased-places", 3).await;
        let markers = site.fill_places().await;
        // This moves all rows from the log into table files, where the search must find them too.
        site.ok("cluster compact");
        let mut stored = site.places_on_disk(&markers, false);
        stored.insert("expired record");
        assert_eq!(stored, markers.keys().copied().collect());

        site.ok("secret remove vault TOKEN");
        for (place, _, delete, _) in PLACES {
            site.run_with(delete, &markers[place], &[]).await;
        }
        // The compaction must begin while the rows of this index are still being deleted.
        site.ok("index drop vault dropped");
        site.ok("delete vault dropped:0");
        site.ok("cluster compact");
        let kept =
            PLACES.iter().filter(|(.., row)| row.is_some()).map(|(place, ..)| *place).collect();
        assert_eq!(site.places_on_disk(&markers, false), kept);
        assert_eq!(site.ok("index count vault counted").stdout.trim(), "50");
        site.ok("index verify vault counted");

        for _ in 0..2 {
            site.restart_all(|| ()).await;
        }
        assert!(site.places_on_disk(&markers, true).is_subset(&kept));

        let table = GUIDE.split("Erased data can remain in:").nth(1).unwrap().trim_start().lines();
        let rows = Vec::from_iter(table.take_while(|line| line.starts_with('|')).skip(2));
        let known =
            PLACES.iter().filter_map(|(.., row)| *row).chain([ROCKSDB_ROW]).chain(OTHER_ROWS);
        let known = Vec::from_iter(known);
        assert!(
            known.iter().all(|own| rows.iter().any(|row| row[2..].starts_with(own))),
            "{rows:#?}"
        );
        assert_eq!(rows.len(), known.len(), "{rows:#?}");
    }
}
