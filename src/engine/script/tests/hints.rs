//! Errors that say what to do.

use super::*;

#[test]
fn what_does_not_exist_is_named_with_what_there_is() {
    for (source, hint) in [
        ("kvdb.sett('a', 1)", "attempt to call a nil value: `kvdb.sett` is nil, use `kvdb.set`"),
        ("kvdb.say(tostring(kvdb.increment('a')))", "`kvdb.increment` is nil, use `kvdb.incr`"),
        ("kvdb.put('a', 1)", "`kvdb.put` is nil, `kvdb` has abort, access_token, "),
        ("local id = kvdb.vars.id", "index nil with 'id': `kvdb.vars` is nil, use `kvdb.var`"),
        ("kvdb:sett('a', 1)", "`kvdb.sett` is nil, use `kvdb.set`"),
        ("kvdb.json.parse('1')", "`kvdb.json.parse` is nil, `kvdb.json` has "),
        ("redis.call('get', 'a')", "`redis` is nil, `kvdb` has abort, "),
        ("kvdb.get(KEYS[1])", "`KEYS` is nil, use `kvdb.var.NAME`"),
        (
            "kvdb.say(#ARGV)",
            "`ARGV` is not defined, because the arguments of a call are in `kvdb.var`",
        ),
        ("ngx.say('x')", "`ngx` is nil, use `kvdb.say`"),
        ("local t = {} t.a = cjson.encode(t)", "`cjson` is nil, use `kvdb.json.encode`"),
        (
            "loadstring('x')()",
            "`loadstring` is nil; scripts cannot compile code, so upload it as a script and use `require`",
        ),
        ("os.getenv 'HOME'", "`os.getenv` is nil, `os` has clock, date, "),
        ("if (helper(1)) then end", "`helper` is not defined"),
        ("local user = kvdb.json.decode('x') kvdb.say(user.name)", "`user` is nil"),
        ("kvdb.status(404)", "attempt to call a number value: write `kvdb.status = value`"),
        ("kvdb.header('a', 'b')", "write `kvdb.header[name] = value`"),
        ("kvdb:get('k')", "got table: write `kvdb.get` with a dot"),
        ("kvdb.json:decode('1')", "got table: write `kvdb.json.decode` with a dot"),
        (
            "local t = kvdb.json.decode('{\"a\":null}') return t.a.b",
            "attempt to index JSON null with 'b'",
        ),
    ] {
        let message = world().fails(&format!("\n{source}"));
        assert!(message.starts_with("script `test` line 2: "), "{source}: {message}");
        assert!(message.contains(hint), "{source}: {message}");
        let caught = world().prints(&format!("kvdb.print(pcall(function()\n{source}\nend))"));
        assert!(caught.starts_with("falsetest:2: ") && caught.contains(hint), "{source}: {caught}");
    }
    // More than one could be meant.
    let message = world().fails("local one, two one(two(3))");
    assert_eq!(message, "script `test` line 1: attempt to call a nil value");
    // A module is another source.
    let message = world().script("m", "\n\nkvdb.gett('a')").fails("require('m')");
    assert!(message.ends_with("`kvdb.gett` is nil, use `kvdb.get`"), "{message}");
    // Messages of a script are its own.
    let source = "kvdb.print(select(2, pcall(error, 'ngx.say(int64)', 0)))";
    assert_eq!(world().prints(source), "ngx.say(int64)");
}

#[test]
fn an_option_says_what_it_wants() {
    for (call, message) in [
        ("set('a', 'b', {ttl = 1/0})", "`ttl` of `kvdb.set` is a number of seconds, not inf"),
        ("set('a', 'b', {ttl = 'soon'})", "is a number of seconds, not \"soon\""),
        ("set('a', 'b', {if_absent = 1})", "`if_absent` of `kvdb.set` is true or false, not 1"),
        (
            "set('a', 'b', {tll = 1})",
            "`tll` is no option of `kvdb.set`: it has `ttl`, `keep_ttl`, ",
        ),
        ("list('', {limit = {}})", "`limit` of `kvdb.list` is a whole number of keys, not a table"),
        ("access_token({ttl = kvdb.json.null})", "not a JSON null"),
    ] {
        let error = world().fails(&format!("kvdb.{call}"));
        assert!(error.contains(message), "{call}: {error}");
    }
}

#[test]
fn text_that_is_a_whole_number_counts_as_one() {
    let mut world = world().with("a", "1").with("b", "2").var("n", "1");
    let source = "kvdb.print(kvdb.set('c', 'x', {ttl = '60'}), select(2, kvdb.get('c')).ttl,
        #kvdb.list('', {limit = kvdb.var.n}), kvdb.set('a', 'x', {if_version = '12'}))";
    assert_eq!(world.prints(source), "nil601nil");
    expect(&world.run("kvdb.exit('204')"), "204\ncontent-type: text/plain\n>");
    expect(&world.run("kvdb.status = '201'"), "201\ncontent-type: text/plain\n>");
    assert_eq!(world.prints("kvdb.print(math.random('1', '1'))"), "1");
}

#[test]
fn one_allocation_past_the_limit_names_its_own_line() {
    let garbage = "for i = 1, 40 do local _ = ('z'):rep(50000) .. i end";
    for allocation in [
        "('y'):rep(9e6)",
        "s .. s .. s .. s .. s",
        "`{s}{s}{s}{s}{s}`",
        "table.create(1e6, 1)",
        "table.concat({s, s, s, s, s})",
        "('%s%s%s%s%s'):format(s, s, s, s, s)",
        "('aaaaa'):gsub('a', s)",
        "kvdb.json.encode({s, s, s, s, s})",
    ] {
        for (before, after) in [("", ""), (garbage, ""), ("local function f()", "end f()")] {
            let source =
                format!("local s = ('x'):rep(1e6) {before}\nlocal _ = {allocation}\n{after}");
            let mut world = World::new(Limits { memory_bytes: 4 << 20, ..limits() });
            let error = world.run(&source).result.unwrap_err().to_string();
            assert!(error.ends_with("bytes, reached in script `test` line 2"), "{source}: {error}");
        }
    }
}

#[test]
fn a_limit_says_where_it_was_reached() {
    let tight = || World::new(Limits { fuel: 100_000, memory_bytes: 4 << 20, ..limits() });
    for source in [
        "\nwhile true do end",
        "\nlocal t = {} for i = 1, 1e9 do t[i] = {} end",
        "pcall(function()\nlocal s = string.rep('x', 1e9) end)",
        "local function f()\nwhile true do kvdb.get('a') end end f()",
        "\ntable.sort({3, 2, 1}, function() while true do end end)",
    ] {
        let error = tight().run(source).result.unwrap_err().to_string();
        let cause = error.split("; the most expensive lines: ").next().unwrap();
        assert!(cause.ends_with(", reached in script `test` line 2"), "{source}: {error}");
    }
}

#[test]
fn tools_find_the_place_in_every_kind_of_error() {
    for source in ["\nerror('x')", "\nlocal = 1", "\nwhile true do end"] {
        let message = world().run(source).result.unwrap_err().to_string();
        let place = crate::script::tools::location::Location::of(&message)
            .map(|place| (place.script, place.line));
        assert_eq!(place, Some(("test", 2)), "{message}");
    }
}
