//! Code and input that run, but probably do not mean what they do. Each gets a warning, and keeps its result.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_continuation_of_the_other_kind_of_page_warns() {
    let shop = Shop::start("page-names", 1).await;
    shop.execute("for n = 1, 3 do kvdb.json.set('r:' .. n, {f = n}) end").await;
    shop.ok("index create shop by f --prefix r:");
    for (call, right, wrong) in [
        ("kvdb.list('r:', {limit = N})", "more", "cursor"),
        ("kvdb.json.list('r:', {limit = N})", "more", "cursor"),
        ("kvdb.index('by'):list({}, {limit = N})", "cursor", "more"),
    ] {
        for (limit, field, output, warns) in [
            ("2", right, "string", false),
            ("2", wrong, "nil", true),
            ("3", right, "nil", false),
            ("2", "other", "nil", false),
        ] {
            let code =
                format!("local page = {} kvdb.print(type(page.{field}))", call.replace('N', limit));
            let ran = shop.try_script(&code);
            assert_eq!(
                (&*ran.stdout, ran.stderr.contains(&format!("read `{right}`"))),
                (output, warns),
                "{code}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guess_about_the_items_of_a_form_warns() {
    let shop = Shop::start("form-lists", 1).await;
    shop.write("try.lua", "kvdb.print(#(kvdb.input({a = {'list?', of = 'string'}}).a or {}))");
    for (fields, items, warning) in [
        ("a= a=2", "1", Some("drops the blank items")),
        ("a=1,2", "1", Some("with commas as one item")),
        ("a=1,2 a=3", "2", None),
        ("a=1", "1", None),
        ("a=", "0", None),
    ] {
        let ran = shop.ok(&format!("script try shop try.lua {fields}"));
        assert_eq!(
            (&*ran.stdout, ran.stderr.contains("warning")),
            (items, warning.is_some()),
            "{fields}: {ran:?}"
        );
        assert!(ran.stderr.contains(warning.unwrap_or_default()), "{ran:?}");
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
