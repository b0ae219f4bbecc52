//! The functions for apps: routes, cookies, passwords, records, keys and encoders.

mod signatures;

use std::rc::Rc;

use kvdb_rows::error::Error;

use crate::script::suspension::Suspension;
use crate::script::tests::{BUCKET, Counting, Outcome, World, expect, world};
use crate::script::{AppRequest, Entropy, Handoff, HttpRequest};

fn app(method: &str, path: &str) -> World {
    let mut world = world();
    let app = AppRequest {
        base: "https://shop.example".to_owned(),
        query: "a=%20".to_owned(),
        bound_to: Some(BUCKET),
        ..AppRequest::default()
    };
    world.request = HttpRequest {
        method: method.into(),
        path: path.to_owned(),
        app: Some(app),
        ..world.request
    };
    (world.readonly, world.is_private) = (method == "GET", true);
    world
}

/// Runs a call as the executor does, and returns the number of hashes too.
fn with_hashes(world: &mut World, source: &str) -> (Outcome, usize) {
    world.passwords.clear();
    loop {
        let outcome = world.run(source);
        match &outcome.handoff {
            Some(Handoff::Suspend(Suspension::Password(input))) => {
                world.passwords.push(input.clone().compute(Default::default()).unwrap())
            }
            _ => return (outcome, world.passwords.len()),
        }
    }
}

fn body(outcome: Outcome) -> String {
    String::from_utf8(outcome.result.unwrap().body.to_vec()).unwrap()
}

const ROUTES: &str = r#"
    local function say(name) return function(p) kvdb.print(name, " ", p.a, " ", p.rest) end end
    kvdb.serve({
        ["GET /"] = say("root"), ["GET /x/new"] = say("literal"), ["GET /x/:a"] = say("name"),
        ["GET /x/*rest"] = say("rest"), ["PUT /x/:a"] = function(p) return {put = p.a} end,
    })"#;

#[test]
fn the_most_specific_route_wins() {
    for (method, path, expected) in [
        ("GET", "/", "root nil nil"),
        ("GET", "/x/new", "literal nil nil"),
        ("HEAD", "/x/%6Eew", "literal nil nil"),
        ("GET", "/x/a%2Fb%20%C3%A9+", "name a/b é+ nil"),
        ("GET", "/x/a/b", "rest nil a/b"),
        ("GET", "/x/", "rest nil "),
        ("PUT", "/x/new", r#"{"put":"new"}"#),
    ] {
        assert_eq!(app(method, path).prints(ROUTES), expected, "{method} {path}");
    }
    expect(
        &app("GET", "/y").run(ROUTES),
        "404\ncontent-type: application/json\n> {\\\"error\\\":\\\"not found\\\"}",
    );
    let rejected = app("POST", "/x/1").run(ROUTES).result.unwrap();
    assert_eq!(rejected.status, 405);
    assert!(rejected.headers.contains(&("allow".to_owned(), "GET, HEAD, PUT".to_owned())));
}

#[test]
fn mistakes_in_routes_are_errors() {
    for (routes, why) in [
        (r#"["/x"] = print"#, "is no route"),
        (r#"["GET /a/{id}"] = print"#, "is no route"),
        (r#"["GET /*a/b"] = print"#, "is no route"),
        (r#"["GET /other"] = 1"#, "is no route"),
        (r#"["GET /:a"] = print, ["GET /:b"] = print"#, "only in the names"),
        (r#"["GET /x"] = function() return "text" end"#, "returns a table or nothing"),
    ] {
        let message = app("GET", "/x").fails(&format!("kvdb.serve({{{routes}}})"));
        assert!(message.contains(why), "{routes}: {message}");
    }
    assert!(world().fails("kvdb.serve({})").contains("/~BUCKET"));
}

#[test]
fn respond_replaces_the_output_and_cannot_be_caught() {
    let source =
        "kvdb.set('k', 1) kvdb.print('x') pcall(kvdb.respond, STATUS, {1}) kvdb.set('late', 1)";
    expect(
        &world().run(&source.replace("STATUS", "201")),
        "201\ncontent-type: application/json\n> [1]\nk = 1",
    );
    expect(
        &world().run(&source.replace("STATUS", "409")),
        "409\ncontent-type: application/json\n> [1]",
    );
}

#[test]
fn a_redirect_of_an_app_replaces_the_output() {
    let source = "kvdb.print('x') kvdb.redirect('/a', 303)";
    expect(&app("POST", "/").run(source), "303\nlocation: /a\ncontent-type: text/plain\n>");
    expect(&world().run(source), "200\ncontent-type: text/plain\n> x");
}

#[test]
fn cookies_are_bound_to_the_host() {
    let mut world = app("POST", "/");
    world.request.headers =
        [("cookie".into(), "sid=planted; __Host-sid=a%20b; \u{a0}__Host-x=1".into())].into();
    assert_eq!(
        world.prints("kvdb.print(kvdb.req.cookies.sid, kvdb.req.cookies.x, kvdb.req.query)"),
        "a bnila=%20"
    );
    let set = world.run("kvdb.cookie('a', 'old') kvdb.cookie('a', 'x;\\n', {ttl = 5}) kvdb.cookie('b', nil, {http_only = false})");
    expect(
        &set,
        "200
        set-cookie: __Host-a=x%3B%0A; Path=/; Secure; SameSite=Lax; HttpOnly; Max-Age=5
        set-cookie: __Host-b=; Path=/; Secure; SameSite=Lax; Max-Age=0
        content-type: text/plain
        >",
    );
    assert!(world.fails("kvdb.cookie('a=b', '')").contains("name"));
    assert!(world.fails("kvdb.cookie('a', string.rep('x', 5000))").contains("4096"));
    world.prints("kvdb.header['www-authenticate'] = 'Basic'");
    world.request.app.as_mut().unwrap().bound_to = None;
    assert!(world.fails("kvdb.cookie('a', 'b')").contains("bound host"));
    assert!(world.fails("kvdb.header['www-authenticate'] = 'Basic'").contains("may set"));
    assert!(world.fails("kvdb.header['set-cookie'] = 'a=b'").contains("may set"));
}

#[test]
fn a_password_call_runs_again_with_the_same_random_values() {
    let mut world = app("POST", "/");
    let first = world.prints("kvdb.print(kvdb.uuid())");
    let source = "local id = kvdb.uuid() local _, hash = pcall(kvdb.password.hash, 'p')
        kvdb.print(id, ' ', kvdb.password.verify('p', hash), kvdb.password.verify('q', hash), ' ', hash)";
    let (outcome, hashes) = with_hashes(&mut world, source);
    let printed = body(outcome);
    assert!(
        printed.starts_with(&format!("{first} truefalse $argon2id$v=19$m=19456,t=2,p=1$")),
        "{printed}"
    );
    assert_eq!(hashes, 3);
    let (outcome, hashes) = with_hashes(&mut world, "kvdb.print(kvdb.password.verify('', nil))");
    assert_eq!((body(outcome).as_str(), hashes), ("false", 1), "a missing hash takes as long");
}

#[test]
fn a_hash_without_a_version_is_of_version_1_0() {
    // From the tests of the reference library.
    let hash = "$argon2i$m=256,t=2,p=1$c29tZXNhbHQ$/U3YPXYsSb3q9XxHvc0MLxur+GP960kN9j7emXX8zwY";
    let source = format!("kvdb.print((kvdb.password.verify('password', '{hash}')))");
    assert_eq!(body(with_hashes(&mut app("POST", "/"), &source).0), "true");
}

#[test]
fn an_escaped_delimiter_is_redirected_before_its_handler_runs() {
    let source = "kvdb.set('a', 1) kvdb.serve({['POST /@me/:x'] = function(p) return p end})";
    let outcome = app("POST", "/%40me/%40").run(source);
    let response = outcome.result.unwrap();
    let location = ("location".to_owned(), "/@me/%40?a=%20".to_owned());
    assert_eq!((response.status, response.headers, outcome.writes), (308, vec![location], vec![]));
    assert_eq!(app("POST", "/@me/%40").prints(source), r#"{"x":"@"}"#);
}

#[test]
fn a_script_keeps_its_own_type_of_json() {
    for (declared, sent) in [
        ("application/problem+json", "application/problem+json"),
        ("text/html", "application/json"),
    ] {
        let source = format!(
            "kvdb.header['content-type'] = '{declared}' kvdb.respond(422, {{title = 'x'}})"
        );
        let headers = app("POST", "/").run(&source).result.unwrap().headers;
        assert!(headers.contains(&("content-type".to_owned(), sent.to_owned())), "{headers:?}");
    }
}

#[test]
fn a_marked_array_loses_no_entry() {
    for (change, expected) in
        [("t.owner = 'kim'", r#"{"owner":"kim"}"#), ("t[7] = 'a'", r#"{"7":"a"}"#), ("", "[]")]
    {
        let source =
            format!("local t = kvdb.json.decode('[]') {change} kvdb.print(kvdb.json.encode(t))");
        assert_eq!(world().prints(&source), expected);
    }
}

#[test]
fn a_table_that_is_raised_is_reported_with_its_text() {
    assert!(world().fails("\nerror({err = 'no funds'})").ends_with("line 2: no funds"));
    assert!(world().fails("error({code = 1})").contains("pass a string"));
    assert_eq!(world().prints("kvdb.print(select(2, pcall(error, {err = 'e'})).err)"), "e");
}

#[test]
fn a_list_that_is_cut_unnoticed_fails_the_call() {
    let mut world = (0..=10_000).fold(world(), |world, n| world.with(&format!("k{n}"), ""));
    let message = world.fails("\nkvdb.set('count', #kvdb.list('k'))");
    assert!(message.contains("line 2") && message.contains("10000"), "{message}");
    for source in
        ["kvdb.list('k', {limit = 10000})", "assert(kvdb.list('k').more)", "kvdb.list('k1')"]
    {
        let outcome = world.run(source);
        assert!(outcome.result.is_ok() && outcome.log.is_empty(), "{source}: {:?}", outcome.log);
    }
}

#[test]
fn password_calls_are_limited() {
    let mut world = app("POST", "/");
    let (outcome, hashes) =
        with_hashes(&mut world, "for i = 1, 5 do pcall(kvdb.password.verify, i, nil) end");
    assert!(matches!(outcome.result, Err(Error::ScriptLimit { .. })) && hashes == 4, "{outcome:?}");
    let verify = |cost| {
        format!(
            "kvdb.password.verify('p', '$argon2id$v=19${cost},p=1$c29tZXNhbHQ$RdescudvJCsgt3ub+b+dWRWJTmaaJObG')"
        )
    };
    for cost in ["m=1048576,t=1", "m=8,t=1000000"] {
        assert!(world.fails(&verify(cost)).contains("costs too much"), "{cost}");
    }
    assert!(world.fails("kvdb.password.verify('p', 'p')").contains("Argon2"));
    assert!(app("GET", "/").fails("kvdb.password.hash('p')").contains("may write"));
}

#[test]
fn uuids_do_not_follow_from_the_seed() {
    let mut world = world();
    let uuid = |world: &mut World, entropy| {
        let mut call = world.call("math.randomseed(1) kvdb.print(kvdb.uuid())");
        call.call.entropy = Entropy([entropy; 32]);
        let txn = world.transaction();
        world.vm.run(&call, txn, Rc::new(Counting::default())).result.unwrap().body
    };
    assert_ne!(uuid(&mut world, 1), uuid(&mut world, 2));
}

#[test]
fn a_rejected_write_fails_a_private_script() {
    for source in
        ["kvdb.set('k', 1) kvdb.set('', 1)", "kvdb.set('k', 1) kvdb.delete('') kvdb.respond(200)"]
    {
        let outcome = app("POST", "/").run(source);
        assert!(outcome.result.is_err() && outcome.rows.is_empty(), "{source}: {outcome:?}");
    }
    let on_get = app("GET", "/").run("kvdb.set('k', 1)").result;
    assert!(matches!(on_get, Err(Error::Forbidden(why)) if why.contains("read-only")));
    let unmet = "kvdb.set('k', 2, {if_absent = true}) kvdb.print('on')";
    assert_eq!(app("POST", "/").with("k", "1").prints(unmet), "on");
}

#[test]
fn watch_needs_a_read_only_request() {
    let outcome = app("GET", "/").run("pcall(kvdb.watch, 'a:') error('not reached')");
    assert_eq!(
        (outcome.handoff, outcome.result.is_ok()),
        (Some(Handoff::Watch("a:".into())), true)
    );
    assert!(app("POST", "/").fails("kvdb.watch('')").contains("GET"));
}

#[test]
fn records_are_json() {
    let mut world = world().with("text", "{");
    let source = "kvdb.json.set('r', {tags = kvdb.json.array({})}, {ttl = 5}) local text, info = kvdb.get('r')
        kvdb.print(text, info.type, info.ttl, kvdb.json.get('none'), kvdb.json.encode(kvdb.json.get('r')))";
    assert_eq!(world.prints(source), r#"{"tags":[]}application/json5nil{"tags":[]}"#);
    for (source, why) in [
        ("kvdb.json.get('text')", "not JSON"),
        ("kvdb.json.set('r', print)", "function"),
        ("kvdb.json.set('', 1)", "at least one byte"),
        ("kvdb.json.set('text', 1, {if_absent = true})", "exists"),
    ] {
        let error = world.run(source).result.unwrap_err().to_string();
        assert!(error.contains(why), "{source}: {error}");
    }
}

#[test]
fn keys_are_unambiguous_and_ordered() {
    let mut world = world();
    let source = "kvdb.print(kvdb.key('a:b', '%', 7, '7', ''), ' ', kvdb.key(9) < kvdb.key(10), kvdb.key(7) == kvdb.key(kvdb.key(7)))";
    assert_eq!(world.prints(source), "a%3Ab:%25:0000000000000000007:7: truefalse");
    for part in ["-1", "1.5", "nil", "{}"] {
        assert!(world.fails(&format!("kvdb.key('a', {part})")).contains("argument #2"), "{part}");
    }
}

#[test]
fn lists_take_ranges() {
    let mut world =
        ["a", "b", "c", "d", "e"].iter().fold(world(), |world, key| world.with(key, ""));
    for (options, expected) in [
        ("start = 'b', stop = 'e'", "bcd"),
        ("start = 'b', stop = 'e', reverse = true, skip = 1", "cb"),
        ("start = 'b', after = 'c'", "de"),
        ("skip = 2, limit = 2", "cd"),
        ("skip = 9", ""),
    ] {
        assert_eq!(
            world.prints(&format!("kvdb.print(table.concat(kvdb.list('', {{{options}}})))")),
            expected,
            "{options}"
        );
    }
}

#[test]
fn encoders() {
    for (expression, expected) in [
        ("kvdb.url.encode('a b/é~&')", "a%20b%2F%C3%A9~%26"),
        ("kvdb.url.decode('a%20b+%zz')", "a b+%zz"),
        (r#"kvdb.html.escape([[<a b="'&">]])"#, "&lt;a b=&quot;&#39;&amp;&quot;&gt;"),
        ("kvdb.hex.encode('Az'), (kvdb.hex.decode('417A')), (kvdb.hex.decode('4'))", "417aAznil"),
        (r"kvdb.base64.encode_url('\255\254')", "__4"),
        ("kvdb.equal('a', 'a'), kvdb.equal('a', 'ab'), kvdb.equal(nil, nil)", "truefalsefalse"),
    ] {
        assert_eq!(world().prints(&format!("kvdb.print({expression})")), expected);
    }
}

#[test]
fn modules_are_found_relative_to_their_caller() {
    let mut world = world()
        .script("lib/a", "return function() return require('./b') .. require('../top') end")
        .script("lib/b", "return 'b'")
        .script("top", "return 't'");
    assert_eq!(world.prints("kvdb.print(require('./lib/a')(), require('lib.b'))"), "btb");
    assert!(world.fails("require('../top')").contains("../top"));
    assert!(world.fails("require('./top.luau')").contains("leave out the extension"));
}
