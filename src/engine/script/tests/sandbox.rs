//! Attempts to escape from the sandbox, one per test.

use super::*;

/// Globals and fields that must not exist.
#[test]
fn dangerous_names_are_absent() {
    for name in [
        "loadstring",
        "load",
        "loadfile",
        "dofile",
        "collectgarbage",
        "gcinfo",
        "getfenv",
        "setfenv",
        "newproxy",
        "debug",
        "io",
        "package",
        "module",
        "buffer",
        "vector",
        "integer",
        "class",
        "string.dump",
        "os.getenv",
        "os.execute",
        "os.exit",
        "os.remove",
        "os.rename",
        "os.tmpname",
    ] {
        assert_eq!(world().prints(&format!("kvdb.print(type({name}))")), "nil", "{name}");
    }
}

/// A new version of Luau or mlua may bring more names. Somebody must judge them before scripts get them.
#[test]
fn only_listed_names_are_reachable() {
    let names = world().prints(
        "local base = {}
        for _, name in ipairs({'bit32','coroutine','math','os','string','table','utf8'}) do
            local n = 0
            for _ in pairs(_G[name]) do n += 1 end
            table.insert(base, name .. ' ' .. n)
        end
        kvdb.print(table.concat(base, ', '))",
    );
    assert_eq!(names, "bit32 15, coroutine 8, math 49, os 4, string 17, table 17, utf8 6");
}

#[test]
fn bytecode_is_refused() {
    let bytecode = crate::script::luau::compile::compile("kvdb.say('hi')").unwrap();
    let source = String::from_utf8_lossy(&bytecode).into_owned();
    assert!(matches!(
        crate::script::luau::compile::check(&ScriptName::parse("b").unwrap(), &source),
        Err(Error::Invalid(_))
    ));
    assert!(world().fails(&source).starts_with("script `test` line 1:"));
}

#[test]
fn globals_are_frozen() {
    for attempt in [
        "string.rep = nil",
        "string.evil = 1",
        "table.insert(math, 1)",
        "rawset(string, 'rep', nil)",
        "kvdb.get = nil",
        "rawset(kvdb, 'get', nil)",
        "rawset(kvdb.header, 'x-a', 'b')",
        "rawset(kvdb.scope, 'prefix', 'b')",
        "kvdb.json.null = 1",
        "kvdb.base64.encode = nil",
        "require = nil rawset(_G, 'require', 1) getmetatable(_G).__index.require = nil",
        "setmetatable(kvdb, {})",
        "setmetatable(string, {})",
        "setmetatable(_G, {})",
        "getmetatable('').__index = {}",
        "getmetatable('').__add = function() end",
        "rawset(getmetatable(''), '__index', nil)",
        "setmetatable(kvdb.json.empty_array, nil)",
        "table.insert(kvdb.json.empty_array, 1)",
    ] {
        world().fails(attempt);
    }
}

#[test]
fn metatables_of_our_tables_are_hidden() {
    for table in ["_G", "kvdb", "kvdb.header", "kvdb.scope"] {
        assert_eq!(world().prints(&format!("kvdb.print(getmetatable({table}))")), "false");
    }
    assert_eq!(
        world()
            .prints("local n = kvdb.json.decode('9007199254740993') kvdb.print(getmetatable(n))"),
        "false"
    );
}

#[test]
fn a_call_leaves_nothing_for_the_next_one() {
    let mut world = world();
    world
        .run(
            "x = 1
        _G.y = 2
        kvdb.var.z = 3
        kvdb.req.method = 'X'
        string = nil
        kvdb.header['x-a'] = 'b'
        kvdb.scope.prefix = 'p'
        math.randomseed(5)
        pcall(function() getmetatable('').__index = function() end end)
        kvdb.status = 201
        kvdb.print('x')",
        )
        .result
        .unwrap();
    let after = world.prints(
        "kvdb.print(x or nil, y or nil, kvdb.var.z, kvdb.req.method, type(string), kvdb.header['x-a'],
            kvdb.scope.prefix, kvdb.status, ('a'):rep(2))",
    );
    assert_eq!(after, "nilnilniltablenil200aa");
    // Nor does it if the same script runs twice.
    let twice = "n = (n or 0) + 1; function f() m = (m or 0) + 1 return m end kvdb.print(n, f())";
    assert_eq!(world.prints(twice), "11");
    assert_eq!(world.prints(twice), "11");
    assert_eq!(world.vm.vms_made(), 1);
}

#[test]
fn a_call_that_a_limit_ended_leaves_nothing() {
    let mut world = World::new(Limits { fuel: 100_000, ..limits() });
    assert_eq!(world.limited("kvdb.set('a', 'b') while true do end"), "fuel");
    assert_eq!(world.prints("kvdb.print(kvdb.get('a'))"), "nil");
    assert_eq!(world.vm.vms_made(), 2);
}

#[test]
fn no_text_contains_an_address() {
    let printed = world().prints(
        "local co = coroutine.create(function() end)
        for _, v in ipairs({{}, print or tostring, co, kvdb, kvdb.json.null, function() end}) do
            kvdb.say(tostring(v), ' ', string.format('%s %*', v, v), ' ', ('%s'):format(v))
        end
        kvdb.say(tostring(setmetatable({}, {__tostring = function() return 'mine' end})))
        kvdb.say(select(2, pcall(error, {})) ~= nil)
        kvdb.say(tostring(select(2, pcall(function() local x = nil; x.y = {} end))))
        kvdb.say(select(2, pcall(string.rep, {})))",
    );
    assert!(!printed.contains("0x"), "{printed}");
    assert!(printed.contains("table table table table"), "{printed}");
    assert!(printed.contains("null null null null"), "{printed}");
    assert!(printed.contains("mine"), "{printed}");
}

#[test]
fn error_values_that_are_no_strings_have_a_message() {
    for (value, kind) in
        [("{}", "table"), ("function() end", "function"), ("kvdb.json.null", "userdata")]
    {
        let message = world().fails(&format!("\nerror({value})"));
        let remedy = "pass a string to `error`, or call `kvdb.abort(400, text)`";
        assert_eq!(
            message,
            format!("script `test` line 2: the error is a {kind}, not a message: {remedy}")
        );
    }
    let source = "error(setmetatable({}, {__tostring = function() return 'own words' end}))";
    assert_eq!(world().fails(source), "script `test` line 1: own words");
    let caught = "local ok, e = pcall(error, {code = 7}) kvdb.print(ok, ' ', e.code)";
    assert_eq!(world().prints(caught), "false 7");
    world().fails("error(nil)");
    world().fails("error(setmetatable({}, {__tostring = function() return {} end}))");
    assert_eq!(
        world().limited("error(setmetatable({}, {__tostring = function() while true do end end}))"),
        "fuel"
    );
}

#[test]
fn errors_have_only_script_line_and_message() {
    assert_eq!(
        world().fails("local x = 1\n\nx.y.z = 2"),
        "script `test` line 3: attempt to index number with 'y'"
    );
    assert_eq!(world().fails("error('boom')"), "script `test` line 1: boom");
    assert_eq!(
        world().fails("\n\nkvdb.get({})"),
        "script `test` line 3: bad argument #1 to `kvdb.get`: string expected, got table"
    );
    assert_eq!(
        world().fails("x ="),
        "script `test` line 1: Expected identifier when parsing expression, got <eof>"
    );
    let outcome = world().run("function f(n) if n == 0 then error('deep') end f(n - 1) end\nf(2)");
    let Err(Error::Script { traceback: Some(traceback), .. }) = outcome.result else { panic!() };
    assert!(traceback.contains("test:1") && traceback.contains("test:2"), "{traceback}");
    for text in ["/", "mlua", ".rs", "0x", "Runtime", "[C]", "[kvdb]"] {
        assert!(!traceback.contains(text), "{traceback}");
    }
}

#[test]
fn caught_errors_of_host_functions_are_strings() {
    let printed = world().prints("kvdb.print(type(select(2, pcall(kvdb.get, {}))))");
    assert_eq!(printed, "string");
    let printed = world().prints("\nlocal _, e = pcall(function() kvdb.get({}) end) kvdb.print(e)");
    assert_eq!(printed, "test:2: bad argument #1 to `kvdb.get`: string expected, got table");
    let co = "local co = coroutine.create(function() kvdb.get({}) end)
        kvdb.print(type(select(2, coroutine.resume(co))))";
    assert_eq!(world().prints(co), "string");
    let handled = "xpcall(function() kvdb.get({}) end, function(e) kvdb.print(type(e)) end)";
    assert_eq!(world().prints(handled), "string");
}

#[test]
fn coroutines_work_and_pass_errors_on() {
    let printed = world().prints(
        "local function gen(n) return coroutine.wrap(function() for i = 1, n do coroutine.yield(i) end end) end
        for i in gen(3) do kvdb.print(i) end
        local co = coroutine.create(function(a) local b = coroutine.yield(a + 1) error('x' .. b) end)
        kvdb.print(' ', coroutine.resume(co, 1))
        kvdb.print(' ', coroutine.resume(co, 'y'))
        local w = coroutine.wrap(function() pcall(coroutine.yield, 'in pcall') return 'done' end)
        kvdb.print(' ', w(), ' ', w())",
    );
    assert_eq!(printed, "123 true2 falsetest:3: xy in pcall done");
}

#[test]
fn pcall_and_xpcall_pass_results() {
    let printed = world().prints(
        "kvdb.say(pcall(function(...) return select('#', ...), ... end, 1, nil, 3))
        kvdb.say(xpcall(function(a) return a end, function() end, 5))
        kvdb.say(xpcall(function() error('e', 0) end, function(e) return e .. '!' end))
        kvdb.say(pcall(nil))",
    );
    assert_eq!(printed, "true31nil3\ntrue5\nfalsee!\nfalseattempt to call a nil value\n");
}

#[test]
fn replaced_library_functions_work_like_the_originals() {
    let printed = world().prints(
        "local long = ('ab'):rep(100000)
        kvdb.say(#long, ' ', (('x'):rep(0)), ('x'):rep(-1), (''):rep(1e9), ' ', ('ab'):rep(2))
        kvdb.say(long:find('ba', 1, true), ' ', long:find('bb', 1, true), ' ', long:find('b', -1))
        kvdb.say(('a.b'):find('.', 1, true), ' ', ('a.b'):find('b'), ' ', ('abc'):find('', 10))
        kvdb.say(long:find('ab', 199999, true), ' ', long:find('', 200001, true), ' ', long:find('', 200002, true))
        kvdb.say(table.concat(('a,b,c'):split(','), '|'), ' ', table.concat(('abc'):split(''), '|'))
        kvdb.say(('hello world'):gsub('o', '0', 1), ' ', ('k=v'):match('(%w)=(%w)'))
        local t = table.move({1,2,3}, 1, 3, 2) kvdb.say(t[1], t[2], t[3], t[4])
        local big = {} for i = 1, 5000 do big[i] = 5001 - i end table.sort(big)
        kvdb.say(big[1], ' ', big[5000])
        table.sort(t, function(a, b) return a > b end) kvdb.say(table.concat(t))
        kvdb.say(string.format('%5.1f|%d|%s|%q', 3.14159, 42, 'x', 'y'))",
    );
    assert_eq!(
        printed,
        "200000  abab\n2 nil 200000200000\n2 3 nil\n199999 200001 nil\na|b|c a|b|c\n\
         hell0 world kv\n1123\n1 5000\n3211\n  3.1|42|x|\"y\"\n"
    );
}

#[test]
fn a_call_is_deterministic() {
    let source = "
        local t = {}
        for _, k in ipairs({'b','a','zz','q','longer key','k1','k2'}) do t[k] = math.random(1000) end
        for k, v in pairs(t) do kvdb.say(k, v) end
        kvdb.say(math.random(), os.time(), os.date(), os.date('*t').hour, os.clock(), kvdb.now())
        kvdb.say(kvdb.json.encode(t), tostring(t), tostring(kvdb.get))
        kvdb.set('r' .. math.random(100), math.random())";
    let first = golden(&world().run(source));
    let mut other = world();
    for _ in 0..20 {
        other.run("local junk = {} for i = 1, 1000 do junk[tostring(i)] = {} end math.random()");
    }
    assert_eq!(golden(&other.run(source)), first);
    assert_eq!(golden(&other.run(source)), first);
    other.seed = 2;
    assert_ne!(golden(&other.run(source)), first);
}

#[test]
fn time_is_that_of_the_transaction_in_utc() {
    let printed = world().prints(
        "kvdb.say(os.time(), ' ', kvdb.now(), ' ', os.clock())
        kvdb.say(os.date('%Y-%m-%d %H:%M:%S %Z'), ' ', os.date('!%H'), ' ', os.date('%H', 0))
        kvdb.say(os.date('*t').year, os.date('!*t').month, ' ', os.time({year=1970,month=1,day=2,hour=0}))
        kvdb.say(os.difftime(5, 3))",
    );
    assert_eq!(
        printed,
        "1795353255 1795353255678 1795353255.678\n2026-11-22 13:14:15 GMT 13 00\n202611 86400\n2\n"
    );
    world().fails("os.date(('%c'):rep(10000))");
    world().fails("os.date('%Q')");
}

/// The expected values are those of Lua 5.1 on Linux with `TZ=UTC`.
#[test]
fn dates_are_those_of_lua_on_linux() {
    for (fields, time) in [
        ("year=1965,month=5,day=1", "-147355200"),
        ("year=1969,month=12,day=31,hour=23,min=59,sec=59", "-1"),
        ("year=2026,month=14,day=0,hour=0", "1801353600"),
        ("year=2026,month=-1,day='3',hour=-5,sec=90000", "1762200000"),
        ("year=1600,month=2,day=29,hour=0", "-11670998400"),
        ("year=2400,month=2,day=29,hour=0", "13574563200"),
    ] {
        assert_eq!(world().prints(&format!("kvdb.print(os.time({{{fields}}}))")), time, "{fields}");
    }
    let missing = world().fails("os.time({year=2026,month=1})");
    assert!(missing.ends_with("line 1: field 'day' missing in date table"), "{missing}");
    for (format, time, text) in [
        (
            "%F %T|%D|%R|%r|%s|%h",
            1_795_353_255,
            "2026-11-22 13:14:15|11/22/26|13:14|01:14:15 PM|1795353255|Nov",
        ),
        ("%e|%k|%l|%P|%u|%C|%n|%t|%%F", 1_767_229_500, " 1| 1| 1|am|4|20|\n|\t|%F"),
        // The first days of 2027 are in the last week of 2026.
        ("%G-W%V-%u %g", 1_798_934_400, "2026-W53-7 26"),
        ("%G-W%V-%u", 1_798_700_000, "2026-W53-4"),
        ("%F", -147_355_200, "1965-05-01"),
    ] {
        let source = format!("kvdb.print(os.date('{format}', {time}))");
        assert_eq!(world().prints(&source), text, "{format}");
    }
}

#[test]
fn print_writes_a_line_of_the_log() {
    let mut world = world().with("a", "1");
    let outcome = world.run("print('a', 1, nil, {}, kvdb.json.null) print() print(kvdb.get('a'))");
    assert_eq!(outcome.log, ["a 1 nil table null", "", "1"]);
    assert_eq!(outcome.result.unwrap().body, "");
    let source =
        "print(setmetatable({}, {__tostring = function() kvdb.log('inner') return 'mine' end}))";
    assert_eq!(world.run(source).log, ["inner", "mine"]);
}

#[test]
fn a_byte_order_mark_and_a_first_line_for_the_shell_are_skipped() {
    for begin in ["\u{feff}", "#!/usr/bin/env lua", "\u{feff}#!/usr/bin/lua -w"] {
        let source = format!("{begin}\nkvdb.print('ran')");
        assert_eq!(world().prints(&source), "ran", "{begin:?}");
        crate::script::luau::compile::check(&ScriptName::parse("a").unwrap(), &source).unwrap();
        let message = world().fails(&format!("{begin}\nkvdb.gett()"));
        assert!(message.starts_with("script `test` line 2: "), "{message}");
        assert!(message.ends_with("use `kvdb.get`"), "{message}");
    }
    assert_eq!(world().prints("#!/usr/bin/lua"), "");
    let json = "kvdb.print(kvdb.json.decode('\\239\\187\\191[5]')[1])";
    assert_eq!(world().prints(json), "5");
}

#[test]
fn the_cache_of_compiled_scripts_has_a_maximum_size() {
    let mut world = world();
    for i in 0..300 {
        assert_eq!(world.prints(&format!("kvdb.print({i})")), i.to_string());
    }
    assert_eq!(world.vm.cached(), 256);
    assert_eq!(world.prints("kvdb.print(0)"), "0");
}

#[test]
fn a_machine_is_replaced_after_many_calls() {
    let mut world = world();
    for _ in 0..10_001 {
        world.run("kvdb.print(1)").result.unwrap();
    }
    assert_eq!(world.vm.vms_made(), 2);
}

#[test]
fn nested_source_does_not_overflow_the_stack() {
    let name = ScriptName::parse("deep").unwrap();
    for (open, close) in
        [("(", ")"), ("{", "}"), ("do ", " end"), ("if 1 then ", " end"), ("f(", ")"), ("not ", "")]
    {
        let source = format!("return {}1{}", open.repeat(60_000 / open.len()), close.repeat(100));
        assert!(crate::script::luau::compile::check(&name, &source).is_err(), "{open}");
    }
    let long = format!("return {}1", "1 .. ".repeat(50_000));
    let _ = crate::script::luau::compile::check(&name, &long);
    let too_large = "-".repeat(300 << 10);
    assert!(matches!(
        crate::script::luau::compile::check(&name, &too_large),
        Err(Error::TooLarge { .. })
    ));
}

#[test]
fn a_number_can_be_a_string_argument() {
    for (source, printed) in [
        ("string.rep(5, 3)", "555"),
        ("string.rep(1.5, '2')", "1.51.5"),
        ("('ab'):rep('2')", "abab"),
        ("('ab'):rep(-1)", ""),
        ("('ab'):rep(0/0)", ""),
        ("#(''):rep(1/0)", "0"),
        ("#(('a1'):rep(1000):split(1))", "1001"),
    ] {
        assert_eq!(world().prints(&format!("kvdb.print({source})")), printed, "{source}");
    }
}

#[test]
fn no_error_shows_a_line_of_our_own_lua_code() {
    for source in [
        "coroutine.close(coroutine.running())",
        "coroutine.resume(1)",
        "coroutine.wrap(1)",
        "string.rep({}, 1)",
        "string.rep('x')",
        "string.rep('x', {})",
        "string.find(nil, 'x')",
        "string.format('%d', 'x')",
        "string.format(nil)",
        "string.split(('x'):rep(2000), {})",
        "string.gsub('x', '(', '')",
        "table.move(1, 1, 2, 3)",
        "table.move({}, {}, 2, 3)",
        "table.sort(1)",
        "table.sort({1, 'a', {}})",
        "table.sort({3, 2, 1}, 1)",
        "os.time({})",
        "os.date('%Q')",
        "xpcall()",
        "pcall()",
    ] {
        let message = match world().run(source).result {
            Err(Error::Script { message, .. }) => message,
            other => format!("{other:?}"),
        };
        assert!(!message.contains("[kvdb]"), "{source}: {message}");
        let caught = "kvdb.print(select(2, pcall(function() ";
        let caught = world().prints(&format!("{caught}{source} end)))"));
        assert!(!caught.contains("[kvdb]"), "{source}: {caught}");
    }
}

#[test]
fn no_way_of_setting_a_global_reaches_another_run() {
    for set in [
        "x = 1",
        "function x() end",
        "_G.x = 1",
        "local g = _G g.x = 1",
        "rawset(_G, 'x', 1)",
        "pcall(function() x = 1 end)",
        "for _ = 1, 1 do x, y = 1, 2 end",
    ] {
        let source = format!("kvdb.print(x == nil) {set}");
        let mut world = world().script("m", &source);
        for run in [&source, &source, "require('m')", "kvdb.print(x == nil)"] {
            assert_eq!(world.prints(run), "true", "{set}");
        }
    }
}

#[test]
fn tonumber_agrees_with_the_conversion_of_arithmetic() {
    let source = r#"for _, text in { "", "0", "007", "-0", "+1", " 1", "1 ", "1e3", "0x10", "1.5", "1a", "9:", "/",
        "999999999999999", "9999999999999999", "99999999999999999999" } do
        local ok, sum = pcall(function() return text + 0 end)
        assert(tonumber(text) == (ok and sum or nil), text)
    end
    kvdb.print(tonumber("10", 2), tonumber(nil), tonumber(7), (pcall(tonumber)))"#;
    assert_eq!(world().prints(source), "2nil7false");
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        /// Library functions accept `"1"` for 1 and any float for an integer. Our checks before them must do the
        /// same.
        #[test]
        fn converted_arguments_get_around_no_check() {
            for source in [
                "table.move({}, '1', '30000000', 2)",
                "table.move({}, 1, '3e7', 2)",
                "table.move({}, 0/0, -2, 1)",
                "table.move({}, -1/0, 1, 1)",
                "table.move({}, 1, 2^33, 1)",
                "table.move({}, 1.5, 3, 1)",
                "table.move({}, 1, 2, 0/0)",
                "('x'):rep('3e9')",
                "table.create('3e8', 1)",
                "table.unpack({}, '1', '30000000')",
                "unpack({}, -2^31, 2^31 - 1)",
                "table.concat({}, '', '1', '30000000')",
                "string.format('%999d', 1)",
                "select(-1)",
                "utf8.codepoint(('a'):rep(2e6), '1', '2000000')",
            ] {
                let outcome = world().run(source);
                assert!(outcome.took < Duration::from_millis(400), "{source}: {:?}", outcome.took);
                assert!(outcome.result.is_err(), "{source}");
            }
            let lowest = "kvdb.print(#table.move({}, -2^31, -2^31, 1))";
            assert_eq!(world().prints(lowest), "0");
            let moved = "kvdb.print(table.concat(table.move({1,2,3}, '2', 3, '1'), ','))";
            assert_eq!(world().prints(moved), "2,3,3");
            let found = "local s = ('a'):rep(70000) kvdb.print(s:find('aa', '100', true))";
            assert_eq!(world().prints(found), "100101");
        }

        #[test]
        fn a_sort_can_always_be_interrupted() {
            for source in [
                "table.sort(table.create(1900000, 0), bit32.btest)",
                "table.sort(table.create(1900000, 0), rawequal)",
                "local t = {} for i = 1, 4000 do t[i] = ('x'):rep(1e6) break end
         local s = ('x'):rep(1e6) for i = 1, 4000 do t[i] = if i % 2 == 0 then s .. 'a' else t[1] end
         local a, b = s .. 'a', s .. 'b' for i = 1, 4000 do t[i] = if i % 3 == 0 then a else b end
         while true do table.sort(t) end",
            ] {
                let mut world = World::new(Limits { fuel: u64::MAX, time_ms: 200, ..limits() });
                let outcome = world.run(source);
                assert!(outcome.took < Duration::from_millis(800), "{source}: {:?}", outcome.took);
            }
            let sorted = "local t = {} for i = 1, 40 do t[i] = tostring(99 - i) end table.sort(t)
        kvdb.print(t[1], t[40], ' ') table.sort(t, function(a, b) return a > b end) kvdb.print(t[1])";
            assert_eq!(world().prints(sorted), "5998 98");
        }
    }
}
