//! Code and input that run, but probably do not mean what they do. Each gets a warning, and keeps its result.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_continuation_of_the_other_kind_of_page_fails() {
    let shop = Shop::start("page-names", 1).await;
    shop.execute("for n = 1, 3 do kvdb.json.set('r:' .. n, {f = n}) end").await;
    shop.ok("index create shop by f --prefix r:");
    for (call, right, wrong) in [
        ("kvdb.list('r:', {limit = N})", "more", "cursor"),
        ("kvdb.json.list('r:', {limit = N})", "more", "cursor"),
        ("kvdb.index('by'):list({}, {limit = N})", "cursor", "more"),
    ] {
        let code = |limit, field| {
            format!("local page = {} kvdb.print(type(page.{field}))", call.replace('N', limit))
        };
        for (limit, field, output) in [
            ("2", right, "string"),
            ("3", right, "nil"),
            ("3", wrong, "nil"),
            ("2", "other", "nil"),
        ] {
            assert_eq!(shop.try_script(&code(limit, field)).stdout, output, "{call} {field}");
        }
        shop.write("try.lua", &code("2", wrong));
        shop.fails("script try shop try.lua", &format!("read `{right}`"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_load_warns_if_a_record_does_not_lead_back_to_its_key() {
    let shop = Shop::start("load-types", 1).await;
    shop.write("a.csv", "id,qty\n7,5\n");
    shop.write("b.csv", "id,qty\n007,5\n");
    shop.ok("load shop b.csv --key-template b:{id:integer}");
    assert_eq!(
        shop.ok("list shop b: --values").stdout.split_once('=').unwrap().1,
        "{\"id\":7,\"qty\":\"5\"}\n"
    );
    shop.write("a.jsonl", "{\"id\":1,\"of\":{\"id\":2}}\n{\"id\":\"7\",\"of\":{\"id\":3}}\n");
    for (options, warning) in [
        ("a.csv --key-template s:{id:string} --number id", Some("{id:integer}")),
        ("a.jsonl --key-template s:{id:integer}", Some("stored as text")),
        ("a.jsonl --key-template s:{of.id:string}", Some("stored as a number")),
        ("a.jsonl --key-template s:{of.id:integer}", None),
        ("a.csv --key-template s:{id:integer} --number id", None),
        ("a.csv --key-template s:{id:integer} --value-field qty", None),
        ("a.csv --key-template s:{id}", None),
    ] {
        let remarks = shop.ok(&format!("load shop {options} --overwrite")).stderr;
        assert_eq!(
            remarks.contains("builds another key"),
            warning.is_some(),
            "{options}: {remarks}"
        );
        assert!(remarks.contains(warning.unwrap_or_default()), "{remarks}");
    }
    shop.write("b.csv", "id,qty\n7.0,5\n");
    shop.fails("load shop b.csv --key-template s:{id:integer}", "without a decimal point");
}
