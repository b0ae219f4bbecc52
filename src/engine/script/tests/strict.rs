//! The meaning of `strict`, and the options and numbers that must not get lost.

use super::*;
use crate::api::ErrorCode;

/// 101 records with numbers, and one without the field.
pub(super) fn indexed() -> World {
    let mut world = world().with("k", "100");
    add_index(&mut world, "i", UNIQUE_INDEX);
    let filled = world
        .run("for n = 1, 101 do kvdb.json.set('x:' .. n, {e = n}) end kvdb.json.set('x:none', {})");
    world.commit(&filled);
    world.request.body = r#"{"list":[],"object":{}}"#.into();
    world
}

#[test]
fn strict_turns_off_the_two_leniencies_of_the_reference() {
    for (code, status) in [
        ("local _, _, err = kvdb.get('') kvdb.print(err)", 400),
        ("local err = kvdb.incr('x:1') kvdb.print(err)", 400),
        ("kvdb.set('k', 1, {if_absent = true})", 412),
        ("kvdb.scope.prefix = 'a' kvdb.set('k', 1)", 403),
        ("kvdb.say('no') kvdb.exit(409)", 500),
        ("kvdb.say('no') kvdb.status = 409", 500),
    ] {
        assert_eq!(indexed().run(code).result.unwrap().status, 200, "{code}");
        for outcome in
            [indexed().strict().run(code), indexed().run(&format!("kvdb.strict() {code}"))]
        {
            assert_eq!(ErrorCode::of(&outcome.result.expect_err(code)).status(), status, "{code}");
        }
    }
}

#[test]
fn an_error_status_after_output_keeps_the_response_but_no_write() {
    for (code, is_kept) in [
        ("kvdb.exit(409)", false),
        ("kvdb.status = 500", false),
        ("kvdb.status = 500 kvdb.exit()", false),
        ("kvdb.commit() kvdb.exit(409)", true),
        ("kvdb.status = 500 kvdb.exit(200)", false),
        ("kvdb.exit(201)", true),
    ] {
        let outcome = world().run(&format!("kvdb.set('k', 1) kvdb.say('text') {code}"));
        let response = outcome.result.unwrap();
        assert_eq!((response.status, &response.body[..]), (200, &b"text\n"[..]), "{code}");
        assert_eq!(
            (response.is_completed(), !outcome.rows.is_empty()),
            (is_kept, is_kept),
            "{code}"
        );
    }
}

#[test]
fn a_private_script_fails_for_a_rejected_write_although_it_looks() {
    let mut world = indexed();
    world.is_private = true;
    assert!(world.fails("local err = kvdb.incr('x:1') kvdb.print(err)").contains("refused"));
    assert!(matches!(
        world.run("kvdb.scope.prefix = 'a' kvdb.set('k', 1)").result,
        Err(Error::Forbidden(_))
    ));
}

#[test]
fn a_rejected_write_keeps_its_status_and_can_be_caught() {
    let mut world = indexed();
    for (code, status) in [
        ("kvdb.scope.prefix = 'a' kvdb.set('k', 1)", 403),
        ("kvdb.scope.prefix = 'a' kvdb.json.set('k', 1)", 403),
        ("kvdb.delete('k', {if_version = 999})", 412),
        ("kvdb.incr('x:1')", 400),
        ("kvdb.set('x:new', '{\"e\":1}')", 409),
    ] {
        let error = world.run(&format!("kvdb.strict() {code}")).result.expect_err(code);
        assert_eq!(ErrorCode::of(&error).status(), status, "{code}");
        let caught = format!("kvdb.strict() assert(not pcall(function() {code} end))");
        expect(&world.run(&caught), "200\ncontent-type: text/plain\n>");
        assert!(world.fails(&format!("{caught} error('later')")).ends_with("later"));
    }
}

#[test]
fn correct_scripts_pass_in_strict_mode() {
    let mut world = indexed();
    for code in [
        "assert(index:list({}).cursor and index:list({}, {limit = 100}))",
        "assert(#index:list({}, {start = false, stop = 5}) == 4)",
        "assert(#index:list({}, {start = 500}) + index:count({}, {start = 500}) == 0)",
        "assert(kvdb.req.json.object and index:count({}) == 102)",
        "assert(index:get({nil}) == nil and index:get(kvdb.req.json.list) == nil)",
        "kvdb.delete(kvdb.get('k')) kvdb.incr('n', kvdb.get('k')) kvdb.get(('a'):gsub('a', 'b'))",
        "kvdb.set('k', 6.02e23) kvdb.incr('n', -kvdb.json.decode('9007199254740993'))",
        "kvdb.json.set('k', kvdb.json.decode('[1e18, 9007199254740992]'))",
    ] {
        let outcome = world.run(&format!("kvdb.strict() local index = kvdb.index('i') {code}"));
        assert!(outcome.result.is_ok() && outcome.log.is_empty(), "{code}: {outcome:?}");
    }
}

#[test]
fn incr_and_delete_honor_their_options() {
    let mut world = world().with("k", "1");
    let ttls =
        "for _, options in {{initial_ttl = 5}, {initial_ttl = 7}, {}, {ttl = 9}, {ttl = 0}} do
        kvdb.incr('n', 1, options) kvdb.print(select(2, kvdb.get('n')).ttl, ' ') end";
    assert_eq!(world.prints(ttls), "5 5 5 9 nil ");
    for (call, writes) in [
        ("delete('k', {if_version = 999})", 0),
        ("delete('k', {if_version = 12})", 1),
        ("incr('k', 1, {if_version = 999})", 0),
        ("incr('k', 1, {if_absent = true})", 0),
        ("incr('k', 1, {if_version = 12})", 1),
    ] {
        assert_eq!(world.run(&format!("kvdb.{call}")).writes.len(), writes, "{call}");
    }
}

#[test]
fn an_untouched_number_keeps_its_digits() {
    let stored = r#"["7 \" 8 \\",-1,0.5,{"n":18446744073709551557},[18446744073709551558,-123456789012345678901234567890,0.12345678901234567890123,9007199254740.993,0.30000000000000005],true]"#;
    let mut world = world().with("k", stored);
    let mut after = |code| {
        world
            .prints(&format!("local r = kvdb.json.get('k') {code} kvdb.print(kvdb.json.encode(r))"))
    };
    assert_eq!(
        after("kvdb.strict() assert(r[4].n > 0) r[6] = false"),
        stored.replace("true", "false")
    );
    assert_eq!(after("r[4].n = 3"), stored.replace("18446744073709551557", "3"));
    let moved = "local r = kvdb.json.get('k') table.insert(r[5], 1, r[4].n) kvdb.json.set('k', r)";
    assert!(world.fails(moved).contains("digits"));
}

#[test]
fn a_jobs_arguments_keep_their_digits() {
    let (mut world, args) = (world(), "[18446744073709551557]");
    world.kind = CallKind::Job(Arc::new(crate::script::JobContext {
        args: Some(args.to_owned()),
        ..Default::default()
    }));
    assert_eq!(world.prints("kvdb.print(kvdb.json.encode(kvdb.job.args))"), args);
}

#[test]
fn strings_are_packed_within_the_limits() {
    assert_eq!(
        world().prints("kvdb.print(string.unpack('>I2s1', string.pack('>I2s1', 258, 'ab')))"),
        "258ab6"
    );
    assert_eq!(world().limited("pcall(string.pack, 'c1000000000', '')"), "memory");
    assert!(world().fails("string.packsize((' '):rep(70000))").contains("is limited to"));
    assert!(world().fails("require('cjson.safe')").contains("use `kvdb.json`"));
}
