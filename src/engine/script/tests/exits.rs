//! How a script ends its call: `kvdb.exit`, `kvdb.redirect` and `kvdb.abort`.

use super::functions::PLAIN;
use super::*;
use crate::script::luau::budget::STOPS;

#[test]
fn exit_ends_the_script_and_sets_the_status() {
    expect(&world().run("kvdb.exit(204) kvdb.print('a')"), "204\ncontent-type: text/plain\n>");
    expect(&world().run("kvdb.status = 202 kvdb.exit()"), "202\ncontent-type: text/plain\n>");
    expect(&world().run("kvdb.exit()"), "200\ncontent-type: text/plain\n>");
    expect(&world().run("kvdb.print('a') kvdb.exit(403)"), &format!("{PLAIN}a"));
    world().fails("kvdb.exit(1000)");
    world().fails("kvdb.exit('x')");
}

#[test]
fn only_an_exit_before_the_last_statement_costs_an_exception() {
    for exit in ["kvdb.exit(204)", "kvdb.redirect('/a')", "kvdb.abort(400, 'no')"] {
        for (source, stops) in [
            (exit.to_owned(), 0),
            (format!("return {exit}"), 0),
            (format!("{exit} kvdb.print('a')"), 1),
            (format!("pcall(function() {exit} end)"), 1),
        ] {
            STOPS.set(0);
            world().run(&source);
            assert_eq!(STOPS.get(), stops, "{source}");
        }
    }
}

#[test]
fn exit_cannot_be_caught() {
    for source in [
        "pcall(kvdb.exit, 202) kvdb.set('a', 'b')",
        "pcall(kvdb.exit, 202) kvdb.exit(500)",
        "pcall(kvdb.exit, 202) error('x')",
        "pcall(kvdb.exit, 202) kvdb.status = 500",
        "pcall(kvdb.exit, 202) kvdb.print('x')",
        "pcall(kvdb.exit, 202) while true do end",
        "xpcall(kvdb.exit, function() kvdb.print('x') end, 202) kvdb.print('x')",
        "coroutine.wrap(function() kvdb.exit(202) end)() kvdb.print('x')",
        "local co = coroutine.create(function() kvdb.exit(202) end) coroutine.resume(co) kvdb.print('x')",
        "local t = setmetatable({}, {__index = function() kvdb.exit(202) end}) pcall(function() return t.x end) kvdb.print('x')",
    ] {
        expect(&world().run(source), "202\ncontent-type: text/plain\n>");
    }
}

#[test]
fn redirect_sets_status_and_location() {
    let to = |code: u16| format!("{code}\nlocation: /a?b=c\ncontent-type: text/plain\n>");
    expect(&world().run("kvdb.redirect('/a?b=c') kvdb.print('x')"), &to(302));
    for code in [301, 302, 303, 307, 308] {
        expect(&world().run(&format!("kvdb.redirect('/a?b=c', {code})")), &to(code));
    }
    expect(&world().run("kvdb.print('x') kvdb.redirect('/a')"), &format!("{PLAIN}x"));
    for bad in ["'/a', 200", "'/a', 304", "'/a\\r\\nx: y'", "nil", "{}", "'/a', 'x'"] {
        world().fails(&format!("kvdb.redirect({bad})"));
    }
}

#[test]
fn a_call_ends_in_the_same_way_with_and_without_an_exception() {
    let [mut quick, mut plain] = [(); 2].map(|()| world().strict());
    plain.vm.forget_layout();
    for end in
        ["kvdb.exit(201)", "kvdb.respond(201, {1})", "kvdb.abort(409, 'x')", "kvdb.redirect('/')"]
    {
        for place in [
            "END",
            "return END",
            "return {err = 'x'}, END",
            "local value = {err = 'x'} END return value",
            "local n = 0 local function f() n += 1 end f() END",
            "if kvdb.now() > 0 then END else LATE end",
            "END LATE",
            "do local n = 0 f = function() n += 1 end END end LATE",
            "for i = 1, 2 do kvdb.set('i', i) END end",
            "function f() END end f() LATE",
            "pcall(function() END end) LATE",
            "coroutine.wrap(function() END end)() LATE",
        ] {
            let source = format!("kvdb.set('a', 1) {place}")
                .replace("END", end)
                .replace("LATE", "kvdb.set('late', 1)");
            let [actual, expected] = [&mut quick, &mut plain]
                .map(|world| world.run(&source))
                .map(|ran| (golden(&ran), ran.cost.fuel, ran.log));
            assert_eq!(actual, expected, "{source}");
        }
    }
}

#[test]
fn writes_are_kept_below_status_400_or_with_commit() {
    let set = "kvdb.set('a', 'b') ";
    for (end, kept) in [
        ("", true),
        ("kvdb.exit()", true),
        ("kvdb.exit(399)", true),
        ("kvdb.redirect('/')", true),
        ("kvdb.status = 399", true),
        ("kvdb.exit(400)", false),
        ("kvdb.status = 500", false),
        ("kvdb.status = 404 kvdb.print('x')", false),
        ("kvdb.print('x') kvdb.exit(403)", false),
        ("kvdb.print('x') kvdb.status = 409 kvdb.exit(kvdb.status)", false),
        ("kvdb.print('x') kvdb.status = 409 kvdb.redirect('/error')", false),
        ("kvdb.print('x') kvdb.exit(201)", true),
        ("kvdb.commit() kvdb.print('x') kvdb.exit(403)", true),
        ("kvdb.commit() kvdb.exit(403)", true),
        ("kvdb.commit() kvdb.status = 500", true),
        ("kvdb.exit(403) kvdb.commit()", false),
        ("kvdb.commit() error('x')", false),
        ("kvdb.commit() kvdb.abort()", false),
        ("error('x')", false),
        ("pcall(error, 'x')", true),
        ("kvdb.abort()", false),
        ("kvdb.commit() while true do end", false),
    ] {
        let outcome = world().run(&format!("{set}{end}"));
        assert_eq!(!outcome.writes.is_empty(), kept, "{end}");
    }
}

#[test]
fn abort_replaces_the_answer() {
    let plain = |status: u16, body: &str| format!("{status}\ncontent-type: text/plain\n> {body}");
    let run = |source: &str| {
        world().run(&format!("kvdb.header['x-a'] = 'b' kvdb.print('gone') {source}"))
    };
    expect(&run("kvdb.abort()"), &plain(400, ""));
    expect(&run("kvdb.abort(409, 'no')"), &plain(409, "no"));
    expect(&run("kvdb.abort('no')"), &plain(400, "no"));
    expect(&run("pcall(kvdb.abort, 409, 'no') kvdb.print('x')"), &plain(409, "no"));
    let later = "kvdb.header['retry-after'] = 5 kvdb.header['x-a'] = 'b' kvdb.abort(429)";
    expect(&world().run(later), "429\ncontent-type: text/plain\nretry-after: 5\n>");
    for bad in ["200", "399", "600", "409, {}"] {
        world().fails(&format!("kvdb.abort({bad})"));
    }
}
