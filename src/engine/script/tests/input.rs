//! `kvdb.input`: every type and option, from every source.

use super::*;
use crate::script::Field;

const SOURCES: [&str; 3] = ["query", "json", "table"];

/// Gives a parameter `p` each of these values, which are JSON. Returns the result as JSON, or the status and the message.
fn read(world: &mut World, declared: &str, source: &str, values: &[&str]) -> String {
    let text =
        |json: &str| Bytes::from(serde_json::from_str(json).unwrap_or_else(|_| json.to_owned()));
    let (in_body, in_query) = values.split_at(values.len().min(usize::from(source != "query")));
    let object =
        format!("{{{}}}", in_body.first().map_or(String::new(), |value| format!("\"p\": {value}")));
    world.vars = in_query.iter().map(|value| ("p".into(), text(value))).collect();
    let repeated = in_query.iter().filter(|_| in_query.len() > 1);
    let fields =
        repeated.map(|value| Field { name: "p".into(), value: text(value), file: None }).collect();
    let body = if source == "query" { Bytes::new() } else { object.into() };
    world.request = HttpRequest { body, fields, ..HttpRequest::default() };
    let second = if source == "table" { ", kvdb.req.json" } else { "" };
    let outcome = world.run(&format!("kvdb.set('k', 1) kvdb.commit() kvdb.print(kvdb.json.encode(kvdb.input({{p = {declared}}}{second}).p))"));
    let response = outcome.result.unwrap();
    let body = String::from_utf8_lossy(&response.body).trim_end().to_owned();
    assert_eq!(
        (response.status == 200, response.status != 400),
        (!outcome.rows.is_empty(), !outcome.rows.is_empty())
    );
    body
}

/// Each type with two valid values, and malformed ones that every source can send.
const TYPES: [(&str, [&str; 2], &[&str]); 6] = [
    ("string", ["\"é b\"", "\"7\""], &[]),
    (
        "integer",
        ["-7", "9007199254740993"],
        &[
            "1.5",
            "\"0x10\"",
            "\" 7\"",
            "\"seven\"",
            "9223372036854775808",
            "9007199254740993.5",
            "1.00000000000000000001",
            "true",
        ],
    ),
    ("number", ["2.5", "-3"], &["\"nan\"", "\"inf\"", "\"1e999\"", "\"0x10\"", "\"1,5\"", "[]"]),
    ("boolean", ["false", "true"], &["\"no\"", "2", "\"truee\""]),
    ("list", ["[]", "[1,\"a\"]"], &["{}", "{\"a\":1}", "\"[a\"", "\"1,2\"", "\"undefined\""]),
    ("object", ["{}", "{\"a\":1}"], &["[]", "[1]", "\"a\""]),
];

#[test]
fn each_type_is_read_alike_from_each_source() {
    let world = &mut world().strict();
    for (kind, [valid, other], malformed) in TYPES {
        for source in SOURCES {
            let default = format!("kvdb.json.decode([==[{other}]==])");
            for (declared, absent) in [
                (format!("'{kind}'"), "`p` is missing"),
                (format!("'{kind}?'"), "null"),
                (format!("{{'{kind}', default = {default}}}"), other),
            ] {
                let mut read = |values: &[&str]| read(world, &declared, source, values);
                let context = format!("{declared} from {source}");
                assert_eq!([read(&[]), read(&["\"\""])], [absent; 2], "{context}");
                assert!(source == "query" || read(&["null"]) == absent, "{context}");
                for value in [valid, other] {
                    assert_eq!(read(&[value]), value, "{context}");
                }
                for value in malformed {
                    assert!(read(&[value]).starts_with("`p` must be "), "{context}: {value}");
                }
                if source != "table" && !matches!(kind, "list" | "object") {
                    assert_eq!(read(&[valid, valid]), valid, "{context}");
                    assert_eq!([read(&[valid, "\"\""]), read(&["\"\"", valid])], [valid; 2]);
                    let disagree = "`p` is given more than once, with different values";
                    assert_eq!(read(&[valid, other]), disagree, "{context}");
                } else if source != "table" {
                    assert_eq!(read(&[other, other]), "`p` is given more than once", "{context}");
                }
            }
        }
    }
}

#[test]
fn each_option_holds_for_each_source() {
    let world = &mut world();
    for (declared, valid, wrong, message) in [
        ("'string', min = 2", "\"éé\"", "\"é\"", "must have at least 2 characters"),
        ("'string', max = 2", "\"éé\"", "\"abc\"", "must have at most 2 characters"),
        ("'string', min = 0, max = 0", "\"\"", "\"a\"", "must have at most 0 characters"),
        ("'string', pattern = '%d+'", "\"12\"", "\"a12\"", "must match the pattern %d+"),
        ("'string', pattern = '^%d+$'", "\"12\"", "\"12\\n\"", "must match the pattern ^%d+$"),
        ("'string', pattern = '%d+%$'", "\"1$\"", "\"1$a\"", "must match the pattern %d+%$"),
        ("'string', one_of = {'a', 'b'}", "\"b\"", "\"c\"", "must be one of a, b"),
        ("'integer', min = 1", "1", "-9007199254740993", "must be at least 1"),
        ("'integer?', max = 10", "10", "9007199254740993", "must be at most 10"),
        ("'integer', one_of = {1, 2}", "2", "3", "must be one of 1, 2"),
        ("'number', min = 0.5", "0.5", "0.25", "must be at least 0.5"),
        ("'number', max = 1, one_of = {1, 0.5}", "1", "0.75", "must be one of 1, 0.5"),
        ("'boolean', one_of = {true}", "true", "false", "must be one of true"),
        ("'list', min = 1", "[1]", "[]", "must have at least 1 items"),
        ("'list', max = 1", "[1]", "[1,2]", "must have at most 1 items"),
    ] {
        for source in SOURCES {
            let results = [valid, wrong]
                .map(|value| read(world, &format!("{{{declared}}}"), source, &[value]));
            assert_eq!(
                results,
                [valid.to_owned(), format!("`p` {message}")],
                "{declared} from {source}"
            );
        }
    }
}

#[test]
fn a_rejection_names_every_parameter_and_cannot_be_caught() {
    let source = "pcall(kvdb.input, {b = 'integer', a = 'string', c = 'string?'}) kvdb.print('on')";
    assert_eq!(
        world().var("b", "x").prints(source),
        "`a` is missing\n`b` must be a decimal integer of at most 64 bits\n"
    );
    assert_eq!(world().var("a", "x").prints("kvdb.input({a = 'string'}, nil)"), "`a` is missing\n");
    assert_eq!(world().prints("kvdb.input({}, 7)"), "the input must be an object\n");
}

#[test]
fn a_body_is_json_by_its_type_or_by_its_start() {
    for (media, body, start) in [
        ("Application/JSON; charset=utf-8", "\u{feff}{\"a\": \"x\"}", "x"),
        ("application/merge-patch+json", "{\"a\": \"x\"}", "x"),
        ("application/x-www-form-urlencoded", " {\"a\": \"x\"}", "x"),
        ("application/json", "", "nil"),
        ("text/plain", "a", "nil"),
        ("application/octet-stream", "{\"a\": \"x\"}", "`a` is not read from a body of this type"),
        ("application/json", "{\"a\": 7}", "`a` must be a string, in UTF-8"),
        ("application/json", "[]", "the body must be a JSON object"),
        ("application/json", "{\"a\"", "the body is not JSON"),
    ] {
        let mut world = world();
        (world.request.headers, world.request.body) =
            ([("content-type".into(), media.into())].into(), body.into());
        let printed = world.prints("kvdb.print(kvdb.input({a = 'string?'}).a)");
        assert!(printed.starts_with(start), "{media} {body}: {printed}");
    }
}

#[test]
fn the_text_in_a_json_body_supplies_no_parameter() {
    let mut world = world().var("admin", "1");
    world.request.headers =
        [("content-type".into(), "application/x-www-form-urlencoded".into())].into();
    let source = "kvdb.print(kvdb.input({admin = 'boolean?'}).admin)";
    for (body, admin) in [(r#"{"text": "a&%61dmin=1&"}"#, "nil"), (r#"{"text": "a&b"}"#, "true")] {
        world.request.body = body.into();
        assert_eq!(world.prints(source), admin);
    }
}

#[test]
fn a_result_and_a_stored_record_can_be_sources() {
    let source = "local first = kvdb.input({tags = 'list'}, kvdb.json.get('k'))
        kvdb.print(kvdb.json.encode(kvdb.input({tags = 'list', z = 'string?'}, first)))";
    assert_eq!(world().with("k", r#"{"tags": {}}"#).prints(source), r#"{"tags":[]}"#);
}

#[test]
fn a_number_is_a_float_and_a_default_is_a_copy() {
    let source = "local declared = {n = 'number', tags = {'list', default = {}}}
        table.insert(kvdb.input(declared).tags, 1)
        local input = kvdb.input(declared)
        kvdb.print(math.floor(input.n) > 1e15, kvdb.json.encode(input.tags))";
    for n in ["9007199254740993", "100000000000000000000000"] {
        assert_eq!(world().var("n", n).prints(source), "true[]");
    }
}

#[test]
fn a_wrong_declaration_and_an_undeclared_field_are_errors_of_the_script() {
    for (declaration, part) in [
        ("{'string'}", "needs a name"),
        ("{a = 'text'}", "`a` needs a type"),
        ("{a = {min = 1}}", "needs a type"),
        ("{a = {'string', 'integer'}}", "unknown option"),
        ("{a = {'string', required = true}}", "unknown option"),
        ("{a = {'string', min = '1'}}", "wrong `min`"),
        ("{a = {'boolean', max = 1}}", "wrong `min`"),
        ("{a = {'integer', min = 2, max = 1}}", "above its `max`"),
        ("{a = {'integer', pattern = '%d'}}", "wrong `pattern`"),
        ("{a = {'string', one_of = {}}}", "wrong `one_of`"),
        ("{a = {'integer', one_of = {'1'}}}", "another type"),
        ("{a = {'integer', default = '1'}}", "another type"),
        ("{a = {'integer', min = 1, default = 0}}", "`default` that must be at least 1"),
        ("{remote_addr = 'string'}", "is no parameter"),
    ] {
        let message = world().fails(&format!("kvdb.input({declaration})"));
        assert!(message.contains(part), "{declaration}: {message}");
    }
    let with_pattern =
        |pattern| format!("kvdb.input({{a = {{'string?', pattern = '{pattern}'}}}})");
    for pattern in ["[", "a[^]", "a[%]", "%d+%", "a(b", "a)(", "a%b("] {
        assert!(world().fails(&with_pattern(pattern)).contains("wrong `pattern`"), "{pattern}");
    }
    for pattern in ["", "]", "[]]", "[^]]", "[(%]]", "%(%%", "%b(]", "(a(b))", "%f[%w]a", "[%b]"] {
        assert_eq!(world().prints(&with_pattern(pattern)), "", "{pattern}");
    }
    let message =
        world().fails("local input = kvdb.input({a = 'string?'}) print(input.a, input.b)");
    assert!(message.contains("line 1: `b` is not declared"), "{message}");
}

#[test]
fn a_response_has_the_same_shape_whatever_its_data() {
    let world = &mut world().strict();
    assert_eq!(world.prints("kvdb.respond(200, {[2] = 'sold'})"), r#"{"2":"sold"}"#);
    assert_eq!(world.prints("kvdb.respond(200, kvdb.list('none:'))"), "[]");
}

#[test]
fn items_and_fields_are_checked_and_converted_like_parameters() {
    let world = &mut world().strict();
    let (seats, lines) = (
        "{'list', of = {'integer', min = 1}}",
        "{'list', of = {'object', of = {n = {'integer', default = 1}}}}",
    );
    for source in SOURCES {
        for (declared, value, expected) in [
            (seats, r#"[7,"7",9007199254740993]"#, "[7,7,9007199254740993]"),
            (seats, "[]", "[]"),
            ("{'list', of = 'string'}", r#""undefined""#, "`p` must be a list, in JSON"),
            (seats, "[7,0]", "`p` item 2 must be at least 1"),
            (seats, "[null,7]", "`p` item 1 is missing"),
            (
                seats,
                "[1.00000000000000000001]",
                "`p` item 1 must be a decimal integer of at most 64 bits",
            ),
            (seats, r#"{"2":1}"#, "`p` must be a list, in JSON"),
            (lines, r#"[{"n":"2","admin":true},{}]"#, r#"[{"n":2},{"n":1}]"#),
            (
                lines,
                r#"[{},{"n":[]}]"#,
                "`p` item 2 field `n` must be a decimal integer of at most 64 bits",
            ),
            ("{'list', of = {'list', of = 'boolean'}}", r#"[["True"],[]]"#, "[[true],[]]"),
            (
                "{'string', max = 5}",
                r#""ab\r\ncd""#,
                if source == "query" {
                    r#""ab\r\ncd""#
                } else {
                    "`p` must have at most 5 characters"
                },
            ),
            ("{'string', max = 4}", r#""ab\r\ncd""#, "`p` must have at most 4 characters"),
        ] {
            assert_eq!(read(world, declared, source, &[value]), expected, "{source} {value}");
        }
    }
    for count in [1, 21, 1001] {
        assert_eq!(
            read(world, seats, "query", &vec!["7"; count]),
            format!("[{}]", vec!["7"; count].join(","))
        );
    }
    assert_eq!(read(world, "'list'", "query", &["a", "[b]"]), r#"["a","[b]"]"#);
    for wrong in [
        "{'string', of = 'string'}",
        "{'list', of = {n = 'integer'}}",
        "{'object', of = {'integer'}}",
        "own",
    ] {
        let source = format!("local own = {{'list'}} own.of = own kvdb.input({{q = {wrong}}})");
        assert!(
            world.run(&source).result.unwrap_err().to_string().contains("`q` has an `of` that"),
            "{wrong}"
        );
    }
}

#[test]
fn input_that_would_not_be_read_is_rejected() {
    const FORM: &str = "application/x-www-form-urlencoded";
    let world = &mut world();
    for (media, body, flag, more, start) in [
        (FORM, "v", "", "", "`v` has no value"),
        (FORM, "x=1&v", "", "", "`v` has no value"),
        (FORM, "v=&vv[]=1", "", "", "false"),
        (FORM, "v[]=true", "", "", "`v` "),
        (FORM, "v[0]=true", "", "", "`v` "),
        (FORM, r#"[{"v":true,"a":"b=c"}]"#, "", "", "`v` is not read"),
        (FORM, "\u{feff}{\"v\":true}", "", "", "true"),
        ("text/plain", "v=true", "", "", "`v` is not read"),
        ("text/json", "{\"v\":true}", "", "", "`v` is not read"),
        ("text/csv", "a,b", "", "local _ = kvdb.req.body", "false"),
        ("", "", "v", "", "`v` has no value"),
        ("", "{\"v\":\"secret\"}", "", "", "`v` must be true or false\n"),
    ] {
        let headers = [("content-type".into(), media.into())].into();
        let pairs = body
            .split('&')
            .filter(|_| media == FORM)
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        world.vars = pairs.map(|(name, value)| (name.into(), value.into())).collect();
        world.request = HttpRequest {
            body: body.into(),
            headers,
            flags: vec![flag.into()],
            ..HttpRequest::default()
        };
        let outcome = world.run(&format!(
            "kvdb.print(tostring(kvdb.input({{v = {{'boolean', default = false}}}}).v)) {more}"
        ));
        let response = outcome.result.unwrap();
        assert!(response.body.starts_with(start.as_bytes()), "{body}: {response:?}");
        assert_eq!(response.status, if start.starts_with('`') { 400 } else { 200 }, "{body}");
        assert!(!outcome.log.concat().contains("secret"));
    }
}

#[test]
fn an_uploaded_file_with_a_byte_order_mark_leaves_the_query_alone() {
    let world = &mut world();
    world.vars = [("id".into(), "a".into())].into();
    for media in ["", "text/plain", "application/x-www-form-urlencoded"] {
        for text in ["{\"a\":1}\n{\"a\":2}", "{\"id\":7}", "{\"id\":\"b\"}", "{a}", "[1]"] {
            let headers = [("content-type".into(), media.into())].into();
            let body = format!("\u{feff}{text}").into();
            world.request = HttpRequest { body, headers, ..HttpRequest::default() };
            let printed = world.prints("kvdb.print(kvdb.input({id = 'string'}).id)");
            assert_eq!(printed, "a", "{media}: {text}");
        }
    }
}

#[test]
fn listed_records_are_tables_and_their_keys_come_apart() {
    let source = r#"local parts = {"l", 7, "a:%3A", "0000000000000000007", ""}
        for n = 1, 3 do kvdb.json.set(kvdb.key("l", n), {amount = n}) end
        local page = kvdb.json.list("l:", {limit = 2})
        local rest = kvdb.json.list("l:", {after = page.more})
        assert(kvdb.json.encode({kvdb.key_parts(kvdb.key(unpack(parts)))}) == kvdb.json.encode(parts) and rest.more == nil)
        kvdb.print(kvdb.json.encode({page, {kvdb.key_parts(rest.keys[1])}, kvdb.json.list("x"), kvdb.json.list("x").keys}))"#;
    assert_eq!(world().strict().prints(source), r#"[[{"amount":1},{"amount":2}],["l",3],[],[]]"#);
}
