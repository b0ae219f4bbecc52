//! `kvdb load`.

use std::collections::BTreeMap;

use cluster_tests::cli::Cli;
use cluster_tests::launch::Launch;
use cluster_tests::tools::sized;
use cluster_tests::wait::{holds, until};
use serde_json::{Value, json};

use crate::project::Running;
use crate::shop::{Shop, TIMEOUT};

const TABLE: &str = "key,value\napple,3\nJosé,\"a, \"\"b\"\"; c\"\n007,\"two\nlines\"\nempty,\n";

impl Shop {
    /// The keys under a prefix, without it.
    async fn stored(&self, prefix: &str) -> BTreeMap<String, String> {
        let list = self
            .request(&format!("GET /shop/?values&format=json&limit=1000000&prefix={prefix}"))
            .bearer("s");
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        let pairs = list.must(TIMEOUT).await.json();
        pairs
            .as_array()
            .unwrap()
            .iter()
            .map(|pair| (text(&pair[0])[prefix.len()..].to_owned(), text(&pair[1])))
            .collect()
    }
}

fn pairs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// The output of `wrangler kv bulk get`, with a key that does not exist.
fn wrangler_output(expected: &BTreeMap<String, String>) -> Vec<u8> {
    let mut values: Value =
        expected.iter().map(|(key, value)| (key, json!({"value": value}))).collect();
    values["missing"] = json!({"value": null});
    format!("{values:#}\n\nSuccess!\n").into()
}

/// The arguments and the content of each form of these rows.
fn forms(expected: &BTreeMap<String, String>) -> Vec<(&'static str, Vec<u8>)> {
    let table = |separator: &str, end: &str| {
        TABLE
            .replace(", ", "\0")
            .replace(',', separator)
            .replace('\0', ", ")
            .replace('\n', end)
            .replace(&format!("two{end}"), "two\n")
    };
    let records: Vec<_> =
        expected.iter().map(|(key, value)| json!({"key": key, "value": value})).collect();
    let base64 = |text: &String| base64::Engine::encode(&base64::prelude::BASE64_STANDARD, text);
    let mapped = |record: &dyn Fn(&String, &String) -> Value| {
        expected.iter().map(|(key, value)| record(key, value)).collect::<Value>()
    };
    let etcd = mapped(&|key, value| match value.as_str() {
        "" => json!({"key": base64(key)}),
        _ => json!({"key": base64(key), "version": 1, "value": base64(value)}),
    });
    let consul_api = mapped(&|key, value| json!({"Key": key, "Flags": 0, "Value": base64(value)}));
    vec![
        ("a.csv", TABLE.into()),
        ("a.csv", format!("\u{feff}sep=;\r\n{}", table(";", "\r\n")).into()),
        (
            "a.txt",
            format!("\u{feff}{}", table("\t", "\r\n"))
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect(),
        ),
        (
            "a.csv",
            format!(
                "Price list,,\n,,\n{},,\n\n",
                table(",", ",\n").replace("key,value", "Key,VALUE")
            )
            .into(),
        ),
        ("a.csv", table(", ", "\n").trim_end().into()),
        ("a.csv --no-header", table("|", "\r\n").split_once('\n').unwrap().1.into()),
        ("a.csv --encoding windows-1252", TABLE.chars().map(|c| c as u8).collect()),
        ("a.json", format!("\u{feff}{:#}", json!(expected)).replace('\n', "\r\n").into()),
        ("a.json", json!(records).to_string().into()),
        (
            "a.txt",
            records.iter().map(|record| format!("{record}\r\n\r\n")).collect::<String>().into(),
        ),
        ("a.json", mapped(&|key, value| json!([key, value])).to_string().into()),
        (
            "a.json --format etcd",
            json!({"header": {"cluster_id": 1}, "kvs": etcd, "count": 4}).to_string().into(),
        ),
        ("a.json --format consul", consul_api.to_string().into()),
        ("a.json --format cloudflare", wrangler_output(expected)),
        (
            "a.json --format consul",
            mapped(&|key, value| json!({"key": key, "flags": 0, "value": base64(value)}))
                .to_string()
                .into(),
        ),
        (
            "a.json --format cloudflare",
            mapped(&|key, value| json!({"key": key, "value": base64(value), "base64": true}))
                .to_string()
                .into(),
        ),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_form_of_a_file_gives_the_same_keys() {
    let shop = Shop::start("load-forms", Launch::of(1)).await;
    let expected =
        pairs(&[("apple", "3"), ("José", "a, \"b\"; c"), ("007", "two\nlines"), ("empty", "")]);
    for (number, (arguments, content)) in forms(&expected).iter().enumerate() {
        shop.write(arguments.split(' ').next().unwrap(), content);
        assert_eq!(
            shop.ok(&format!("load shop {arguments} --prefix {number}:")).stdout,
            "4 rows: 4 new, 0 unchanged\n"
        );
        assert_eq!(shop.stored(&format!("{number}:")).await, expected, "form {number}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn records_keep_their_fields_digits_and_expiry() {
    let shop = Shop::start("load-records", Launch::of(1)).await;
    shop.write("users.csv", "name;id\rKim;01\r");
    shop.write("users.jsonl", "{\"id\": 2, \"big\": 12345678901234567890, \"s\": \"a \\\" b\"}");
    shop.ok("load shop users.csv --key-field id --prefix user:");
    shop.ok("load shop users.jsonl --key-field id --prefix user: --ttl 1h");
    let users = [
        ("01", r#"{"name":"Kim","id":"01"}"#),
        ("2", r#"{"id":2,"big":12345678901234567890,"s":"a \" b"}"#),
    ];
    assert_eq!(shop.stored("user:").await, pairs(&users));
    assert!(
        shop.request("GET /shop/user:2")
            .bearer("s")
            .expect(200)
            .await
            .header("x-kvdb-expires-at")
            .is_some()
    );

    let soon = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 600;
    shop.write("cf.json", json!([{"key": "old", "value": "", "expiration": 5}, {"key": "soon", "value": "", "expiration": soon, "metadata": {}}]).to_string());
    let remarks = shop.ok("load shop cf.json --format cloudflare --prefix cf:").stderr;
    assert!(
        remarks.contains("are skipped: 1") && remarks.contains("metadata is not copied: 1"),
        "{remarks}"
    );
    let stored = shop.request("GET /shop/cf:soon").bearer("s").expect(200).await;
    assert_eq!(stored.header("x-kvdb-expires-at"), Some(&*format!("{soon}000")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unusual_files_are_loaded_as_they_are_or_rejected() {
    let shop = Shop::start("load-unusual", Launch::of(1)).await;
    let header = "name,\"Price\n(EUR)\",id,note\nKim,5,1,\n";
    for (number, (arguments, content, expected)) in [
        (
            "a.csv --key-field id",
            header,
            &[("1", r#"{"name":"Kim","Price\n(EUR)":"5","id":"1","note":""}"#)][..],
        ),
        ("a.csv", "key, value\na, \" x \"\nb, y \n", &[("a", " x "), ("b", "y")]),
        (
            "a.csv --key-field id",
            "id,name\nID,Indonesia\n",
            &[("ID", r#"{"id":"ID","name":"Indonesia"}"#)],
        ),
        ("a.csv --key-field a --first-header", "a,b\na,c\n", &[("a", r#"{"a":"a","b":"c"}"#)]),
        ("a.csv --encoding utf-8", "key,value\na,\u{fffd}\n", &[("a", "\u{fffd}")]),
        (
            "a.json --format json",
            r#"{"key":"abc","region":"eu"}"#,
            &[("key", "abc"), ("region", "eu")],
        ),
        (
            "a.json --format etcd --ttl 0",
            r#"{"kvs":[{"key":"YQ==","value":"eA==","lease":"7"}]}"#,
            &[("a", "x")],
        ),
        ("a.json --format etcd --empty-values", r#"{"kvs":[{"key":"YQ=="}]}"#, &[("a", "")]),
    ]
    .into_iter()
    .enumerate()
    {
        shop.write(arguments.split(' ').next().unwrap(), content);
        shop.ok(&format!("load shop {arguments} --prefix {number}:"));
        assert_eq!(shop.stored(&format!("{number}:")).await, pairs(expected), "{arguments}");
    }
    let revision = shop.revision().await;
    let cut: Vec<u8> = "\u{feff}key,value\na,b".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (arguments, content, why) in [
        ("a.csv --encoding shift_jis", &b"key,value\na,1\nb,\x82\n"[..], "line 3"),
        ("a.csv", &cut[..cut.len() - 1], "line 2"),
        (
            "a.json --format etcd",
            br#"{"kvs":[{"key":"YQ==","value":"eA==","lease":"7"}]}"#,
            "pass --ttl",
        ),
        ("a.csv --key-field id", b"Sorted by,ID\nname,id\nKim,1\n", "either could be the header"),
        ("a.csv --key-field Schlüssel", b"Schl\xfcssel,a\n1,2\n", "--encoding"),
        ("a.txt", br#"{"value":"x","key":"a"}"#, "--format jsonl"),
        ("a.json", br#"[{"Key":"a","Flags":0,"Value":"eA=="}]"#, "--format consul"),
        ("a.json", br#"[["a",1],["twice",1],["twice",2]]"#, "`twice`"),
        ("a.json --format etcd", br#"{"kvs":[{"key":"bmFtZQ==","value":"!"}]}"#, "`name`"),
    ] {
        shop.write(arguments.split(' ').next().unwrap(), content);
        shop.fails(&format!("load shop {arguments}"), why);
    }
    assert_eq!(shop.revision().await, revision);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistake_names_its_line_and_nothing_is_written() {
    let shop = Shop::start("load-mistakes", Launch::of(1)).await;
    let revision = shop.revision().await;
    // More than a batch of good rows comes first.
    let good = (0..1200)
        .fold("Title\r\n\r\nkey,value\r\n\r\nx,\"1\n2\"\r\n".to_owned(), |text, n| {
            text + &format!("k{n},v\r\n")
        });
    let large = format!("a,{}", "x".repeat((1 << 20) + 1));
    for (last, why) in [
        (&b"a,\"open\r\nb,2"[..], "line 1207: a quote is never closed"),
        (b"a,\"open\r\nb,\"2\"", "line 1207: text follows a quoted cell's end in line 1208"),
        (b"a,1,5", "line 1207: cell 3 (`5`) has no column"),
        (b"a", "line 1207: it has too few cells"),
        (b",1", "line 1207: the key is empty"),
        (b"a ,1", "line 1207: the key `a ` begins or ends with a space"),
        (b"1.23E+11,1", "line 1207: a spreadsheet has rounded"),
        (b"Jos\xe9,1", "line 1207: it is not UTF-8"),
        (b"key,value", "line 1207: it repeats the header"),
        (b"scripts/a,1", "line 1207: keys may not begin with"),
        (b"k3,again", "line 1207 repeats the key of line 10"),
        (large.as_bytes(), "line 1207: a value is limited"),
    ] {
        shop.write("a.csv", [good.as_bytes(), last].concat());
        shop.fails("load shop a.csv", why);
    }
    for (file, content, why) in [
        ("a.csv", "id,name\n1,a", "the first line is `id,name`"),
        ("a.csv", "key,value,note\n1,a,b", "--value-field value"),
        ("a.csv", "a,1\nkey,2\nb,3", "look like rows"),
        ("a.csv", "key,value\n", "no rows"),
        ("a.json", r#"{"a":1,"b":2,"a":3}"#, "record 3 repeats the key of record 1"),
        ("a.arrow", "ARROW1\0\0", "Parquet or Arrow"),
        (
            "a.json",
            "[\n{\"key\":\"a\",\"value\":1},\n{\"value\":\n1}]",
            "line 3: there is no field `key`",
        ),
        ("a.json", "{\"a\":1,\n\"b\":", "line 2 column 4: the file is incomplete"),
        ("a.json", "[{\"key\":\"a\",\"flags\":0,\"value\":\"eA==\"}]", "--format consul"),
        ("a.json", "{\"header\":{\"cluster_id\":1},\"kvs\":[]}", "--format etcd"),
        ("a.json --format etcd", "{\"kvs\":[{\"key\":\"eA==\"}],\"more\":true}", "without --limit"),
        ("a.json --format etcd", r#"{"kvs":[{"key":"eA=="}]}"#, "without --keys-only"),
        ("a.json", r#"[{"key":"a","value":1},{"key":"b","vaule":2}]"#, "only some records"),
        ("a.json", r#"[{"key":"a","key":"b","value":1}]"#, "the field `key` twice"),
        ("a.jsonl", "[\"key\",\"value\"]\n[\"a\",1]", "line 1: it is a header"),
        ("a.csv --key r --dry-run", TABLE, "`write` is missing"),
    ] {
        shop.write(file.split(' ').next().unwrap(), content);
        shop.fails(&format!("load shop {file}"), why);
    }
    assert_eq!(
        shop.ok("load shop a.csv --dry-run").stdout,
        "4 rows: 4 new, 0 unchanged; nothing was written\n"
    );
    assert_eq!(shop.revision().await, revision);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn existing_values_change_only_on_request() {
    let shop = Shop::start("load-existing", Launch::of(1)).await;
    // Together they exceed one response.
    for n in 0..9 {
        shop.request(&format!("PUT /shop/k{n}"))
            .bearer("s")
            .body(vec![b'x'; 1 << 20])
            .expect(200)
            .await;
    }
    shop.write(
        "a.csv",
        (0..10).fold("key,value\n".to_owned(), |text, n| text + &format!("k{n},new\n")),
    );
    let changed =
        async || shop.stored("k").await.into_values().filter(|value| value == "new").count();
    shop.fails("load shop a.csv", "9 of the keys exist with another value, first `k0` in line 2");
    assert!(
        shop.ok("load shop a.csv --overwrite --dry-run")
            .stdout
            .contains("1 new, 0 unchanged, 9 to overwrite")
    );
    assert_eq!(changed().await, 0);
    assert_eq!(
        shop.ok("load shop a.csv --keep-existing").stdout,
        "10 rows: 1 new, 0 unchanged, 9 kept with another value\n"
    );
    assert_eq!(changed().await, 1);
    shop.ok("load shop a.csv --overwrite");
    assert_eq!(changed().await, 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_row_is_written_after_a_rejected_one() {
    let shop = Shop::start("load-order", Launch::of(1)).await;
    shop.ok("index create shop slugs slug --prefix doc: --unique");
    let row = |id: u32| format!("{}\n", json!({"id": id, "slug": if id == 700 { 0 } else { id }}));
    shop.write("docs.jsonl", (0..2000).map(row).collect::<String>());
    shop.fails("load shop docs.jsonl --key-field id --prefix doc:", "At least 700 of 2000 rows");
    assert_eq!(shop.stored("doc:").await.len(), 700);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_row_whose_key_is_taken_meanwhile_does_not_count_as_loaded() {
    let shop = Shop::start("load-race", Launch::of(1)).await;
    shop.write("app/app.toml", r#"triggers.race = { prefix = "doc:0", script = "race" }"#);
    shop.write("app/scripts/race.luau", r#"kvdb.set("doc:1999", "mine")"#);
    shop.ok("push shop app");
    shop.write(
        "docs.csv",
        (0..2000).fold("key,value\n".to_owned(), |all, id| format!("{all}{id},v\n")),
    );
    let load = "load shop docs.csv --prefix doc:";
    shop.fails(load, "At least 1999 of 2000 rows are loaded: run it again with one of those");
    assert!(shop.ok(&format!("{load} --keep-existing")).stdout.contains("1999 unchanged, 1 kept"));
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        mod sized {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn a_load_survives_its_own_kill_and_that_of_the_leader() {
                let mut shop = Shop::start("load-kills", Launch::of(3)).await;
                let expected: BTreeMap<_, _> = (0..sized(20_000, 60_000))
                    .map(|n| (format!("{n:05}"), format!("value {n}")))
                    .collect();
                shop.write("a.json", json!(expected).to_string());
                let mut command = shop.cluster.command(shop.node);
                command.args(["load", "shop", "--key", "s"]).arg(shop.path("a.json"));
                let reaches = async |shop: &Shop, key: &str| {
                    let get = async || {
                        holds(
                            shop.request(&format!("GET /shop/{key}"))
                                .bearer("s")
                                .send()
                                .await
                                .is_ok_and(|reply| reply.status == 200),
                            String::new,
                        )
                    };
                    until(key, TIMEOUT, get).await;
                };
                let first = Running::start(&mut command, &shop.path("first.log"));
                reaches(&shop, "01000").await;
                drop(first);
                let written = shop.stored("").await.len();
                assert!(
                    written < expected.len() - 5000,
                    "the load was too quick to be killed half-way: {written}"
                );
                let version = async |shop: &Shop| {
                    shop.request("GET /shop/00000")
                        .bearer("s")
                        .expect(200)
                        .await
                        .header("etag")
                        .unwrap()
                        .to_owned()
                };
                let before = version(&shop).await;

                let mut second = Running::start(&mut command, &shop.path("second.log"));
                reaches(&shop, &format!("{:05}", written + 1000)).await;
                let leader = shop.cluster.leader().await;
                shop.cluster.kill(leader);
                assert!(second.ends().await.success(), "{}", second.output());
                assert!(shop.stored("").await == expected);
                assert_eq!(version(&shop).await, before, "a rerun writes no key again");
            }
        }
    }
}
