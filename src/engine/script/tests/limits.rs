//! Limits, which no script can catch, and operations that would take long or grow without them.

use super::*;

/// A world with few steps and little memory.
fn tight() -> World {
    World::new(Limits { fuel: 200_000, time_ms: 60_000, memory_bytes: 8 << 20, ..limits() })
}

/// A world without a limit on steps: only time can stop a script.
fn timed() -> World {
    World::new(Limits { fuel: u64::MAX, time_ms: 200, ..limits() })
}

#[test]
fn the_limit_of_steps_cannot_be_caught() {
    for source in [
        "kvdb.set('a', 'b') pcall(function() while true do end end) kvdb.print('out')",
        "pcall(pcall, function() while true do end end) kvdb.set('a', 'b') kvdb.exit(200)",
        "xpcall(function() while true do end end, function() kvdb.set('a', 'b') return 1 end)",
        "local co = coroutine.create(function() while true do end end) coroutine.resume(co) kvdb.set('a', 'b')",
        "pcall(coroutine.wrap(function() while true do end end)) kvdb.commit() kvdb.set('a', 'b')",
        "local ok, e = pcall(function() while true do end end) kvdb.redirect('/x')",
        "local ok, e = pcall(function() while true do end end) kvdb.abort(400, 'x')",
        "while true do pcall(function() while true do end end) end",
        "setmetatable(_G, nil)",
        "local t = setmetatable({}, {__newindex = function() while true do end end}) pcall(function() t.x = 1 end)",
        "table.sort({1,2,3}, function() while true do end end)",
        "(('x'):rep(9)):gsub('x', function() pcall(function() while true do end end) end)",
    ] {
        if source.starts_with("setmetatable") {
            tight().fails(source);
        } else {
            assert_eq!(tight().limited(source), "fuel", "{source}");
        }
    }
}

#[test]
fn the_memory_limit_cannot_be_exceeded_or_caught() {
    for source in [
        "local t = {} while true do t[#t + 1] = {} end",
        "local s = 'x' while true do s = s .. s end",
        "('x'):rep(1e8)",
        "('x'):rep(2^31)",
        "('x'):rep(1e300)",
        "table.create(1e7, 1)",
        "local t = {} while true do t[#t + 1] = ('x'):rep(1000) .. #t end",
        "local t = table.create(1000, ('x'):rep(100000)) table.concat(t)",
        "(('x'):rep(1e6)):gsub('x', ('y'):rep(1000))",
        "string.rep(('x'):rep(1e6), 100)",
        "pcall(string.rep, 'x', 1e8) kvdb.set('a', 'b')",
        "pcall(table.create, 1e7, 1) kvdb.set('a', 'b')",
        "xpcall(table.create, function() end, 1e7, 1) kvdb.set('a', 'b')",
        "xpcall(error, function() table.create(1e7, 1) end) kvdb.set('a', 'b')",
        "local co = coroutine.create(function() table.create(1e7, 1) end) coroutine.resume(co) kvdb.set('a', 'b')",
        "pcall(coroutine.wrap(function() table.create(1e7, 1) end)) kvdb.set('a', 'b')",
        "pcall(function() local s = 'x' while true do s = s .. s end end) kvdb.set('a', 'b') kvdb.exit()",
        "while true do pcall(table.create, 1e7, 1) end",
        "local t = {} local function f() t[#t+1] = coroutine.create(f) coroutine.resume(t[#t]) end while true do f() end",
    ] {
        assert_eq!(
            World::new(Limits { memory_bytes: 8 << 20, ..limits() }).limited(source),
            "memory",
            "{source}"
        );
    }
}

/// Luau refuses memory at the limit before it looks for garbage.
#[test]
fn garbage_does_not_count() {
    for source in [
        "local kept = {} for i = 1, 5 do kept[i] = ('x'):rep(1e6) .. i end
         for i = 1, 200000 do local s = 'short ' .. i end",
        "for i = 1, 200 do local s = ('x'):rep(2e6) .. i end",
        "local kept = {} for i = 1, 60000 do kept[i] = {i} end for i = 1, 100000 do local t = {i, i} end",
        "local last for i = 1, 50 do last = kvdb.json.decode('[' .. ('[],'):rep(5000) .. '1]') end",
    ] {
        let mut world = World::new(Limits { memory_bytes: 8 << 20, ..limits() });
        let outcome = world.run(source);
        assert!(outcome.result.is_ok(), "{source}: {:?}", outcome.result);
        assert!(outcome.cost.memory_bytes <= 8 << 20, "{source}: {:?}", outcome.cost);
    }
}

#[test]
fn a_machine_that_ran_out_of_memory_is_replaced() {
    let mut world = tight();
    world.limited("('x'):rep(1e8)");
    assert_eq!(world.prints("kvdb.print(1)"), "1");
    assert_eq!(world.vm.vms_made(), 2);
}

#[test]
fn output_has_a_maximum_size() {
    assert_eq!(
        tight().limited("pcall(function() while true do kvdb.print(('x'):rep(1e5)) end end)"),
        "output of a script"
    );
    assert_eq!(tight().limited("kvdb.abort(400, ('x'):rep(2e6))"), "output of a script");
}

#[test]
fn the_limits_of_the_transaction_cannot_be_caught() {
    let many = "pcall(function() for i = 1, 60000 do kvdb.set('k' .. i, '') end end)";
    assert_eq!(world().limited(many), "the writes of a transaction");
    let large = "local v = ('x'):rep(1e6) for i = 1, 20 do pcall(kvdb.set, 'k' .. i, v) end";
    assert_eq!(world().limited(large), "the writes of a transaction");
    let reads = "pcall(function() for i = 1, 300000 do kvdb.get('k') end end)";
    assert_eq!(world().limited(reads), "the reads of a transaction");
}

#[test]
fn a_list_of_large_values_ends_at_the_memory_limit() {
    let mut world = tight();
    for i in 0..40 {
        world = world.with(&format!("k{i:03}"), &format!("{i}{}", "v".repeat(900_000)));
    }
    assert_eq!(world.limited("pcall(kvdb.list, '', {values = true})"), "memory");
    assert_eq!(world.prints("kvdb.print(#kvdb.list(''))"), "40");
}

/// Ends the script at its n-th call.
struct Until(Cell<u64>);

impl Watchdog for Until {
    fn check(&self) -> Result<()> {
        match self.0.get().checked_sub(1) {
            Some(left) => self.0.set(left),
            None => return Err(Error::NotLeader { leader: Some(3) }),
        }
        Ok(())
    }
}

#[test]
fn the_error_of_the_watchdog_is_the_result() {
    let mut world = world();
    let source = "kvdb.set('a', 'b') pcall(function() while true do end end) kvdb.exit()";
    let (call, txn) = (world.call(source), world.transaction());
    let Report { txn, result, .. } = world.vm.run(&call, txn, Rc::new(Until(Cell::new(5))));
    assert_eq!(result, Err(Error::NotLeader { leader: Some(3) }));
    assert!(txn.finish().writes.is_empty());
}

#[test]
fn the_watchdog_is_called_every_few_steps() {
    let mut world = world();
    let watch = Rc::new(Counting::default());
    let (call, txn) = (world.call("for i = 1, 6400 do end"), world.transaction());
    world.vm.run(&call, txn, watch.clone()).result.unwrap();
    assert!((90..=110).contains(&watch.0.get()), "{}", watch.0.get());
}

/// A view that fails to read.
struct Broken;

impl kvdb_rows::kv::Get for Broken {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        if key == keyspace::meta_key(BUCKET) {
            return encoding::encode(&BucketMeta::default()).map(|bytes| Some(bytes.into()));
        }
        if key == &Row::policy().encode(BUCKET)[..] {
            return Ok(None);
        }
        Err(Error::Io("disk".to_owned()))
    }
}

impl kvdb_rows::kv::View for Broken {
    fn scan(
        &self,
        _: &[u8],
        _: &[u8],
        _: bool,
    ) -> Box<dyn Iterator<Item = kvdb_rows::kv::store::Pair> + '_> {
        Box::new(std::iter::once(Err(Error::corrupt("record", "x"))))
    }
}

#[test]
fn damaged_data_ends_the_script_with_its_own_error() {
    let mut world = world();
    for (source, error) in [
        ("pcall(kvdb.get, 'a') kvdb.set('b', 'c')", Error::Io("disk".to_owned())),
        ("pcall(kvdb.incr, 'a', 1)", Error::Io("disk".to_owned())),
        ("pcall(kvdb.list, 'a')", Error::corrupt("record", "x")),
    ] {
        let txn = transaction::read_only(Arc::new(Broken), BUCKET, NOW).unwrap().unwrap();
        let call = world.call(source);
        let watch = Rc::new(Counting::default());
        let Report { txn, result, .. } = world.vm.run(&call, txn, watch);
        assert_eq!(result, Err(error));
        assert!(txn.finish().writes.is_empty());
    }
}

mod ci {
    use super::*;

    #[test]
    fn endless_loops_end_at_the_limit_of_steps() {
        for source in [
            "while true do end",
            "repeat until false",
            "for i = 1, math.huge do end",
            "local function f() return f() end while true do pcall(f) end",
            "local t = setmetatable({}, {__index = function(t, k) return t[k + 1] end}) while true do pcall(function() return t[1] end) end",
            "for _ in function() return 1 end do end",
            "while true do pcall(function() end) end",
            "while true do pcall(error) end",
            "while true do xpcall(error, function() error() end) end",
            "while true do coroutine.wrap(function() coroutine.yield() end)() end",
            "local function f() coroutine.wrap(f)() end while true do pcall(f) end",
            "local s = ('a'):rep(30) s:find(('a?'):rep(30) .. s .. 'b')",
            "(('x'):rep(50000)):find('.-.-.-b')",
            "while true do kvdb.get('a') end",
            "while true do kvdb.json.encode({1,2,3}) end",
            "while true do math.random() end",
        ] {
            let outcome =
                World::new(Limits { fuel: 40_000, time_ms: 60_000, ..limits() }).run(source);
            assert!(
                matches!(outcome.result, Err(Error::ScriptLimit { limit: "fuel", .. })),
                "{source}: {:?}",
                outcome.result
            );
        }
    }

    #[test]
    fn bytecode_and_the_cache_have_a_maximum_size() {
        use crate::script::luau::cache::CACHE_BYTES_MAX;
        use crate::script::luau::compile::{BYTECODE_BYTES_MAX, check_size};
        assert!(check_size(vec![0; BYTECODE_BYTES_MAX]).is_ok());
        let refused = check_size(vec![0; BYTECODE_BYTES_MAX + 1]);
        assert!(matches!(refused, Err(Error::TooLarge { limit: "a compiled script", .. })));
        let mut world = world();
        for i in 0..80 {
            world
                .run(&format!("local v = {i} if x then {} end", "f(v) ".repeat(12_000)))
                .result
                .unwrap();
        }
        assert!(world.vm.cached() < 80, "{}", world.vm.cached());
        assert!(world.vm.cached_bytes() <= CACHE_BYTES_MAX);
    }

    mod alone {
        use super::*;

        #[test]
        fn the_time_limit_ends_scripts_that_take_few_steps() {
            for source in [
                "while true do end",
                "pcall(function() while true do end end) while true do end",
                "local s = ('a'):rep(1e6) while true do local t = s .. s end",
                "local s = ('a'):rep(1e6) while true do s:reverse() end",
                "local s = ('a'):rep(1e6) while true do s:upper() end",
                "local s = ('a'):rep(1e6) while true do s:gsub('b', 'c') end",
                "local s = ('a'):rep(1e6) while true do s:find('^(a*)*b') end",
                "local s = ('a'):rep(60000) while true do s:find('[' .. ('b'):rep(1000) .. 'a]*[' .. ('b'):rep(1000) .. 'a]*c') end",
                "local t = table.create(100000, 'x') while true do table.concat(t) end",
                "local t = table.create(100000, 1) while true do table.insert(t, 1, 0) table.remove(t, 1) end",
                "local t = table.create(100000, 1) while true do table.sort(t) end",
                "local t = table.create(100000, 1) while true do table.move(t, 1, 100000, 2) end",
                "local t = table.create(100000, 1) while true do table.clone(t) end",
                "local s = ('a,'):rep(100000) while true do s:split(',') end",
                "while true do ('x'):rep(1e6) end",
                "local s = kvdb.json.encode(table.create(10000, 1)) while true do kvdb.json.decode(s) end",
                "local t = table.create(10000, 1) while true do kvdb.json.encode(t) end",
                "while true do string.format('%99d', 1) end",
                "local s = ('a'):rep(1e6) while true do utf8.len(s) end",
                "while true do kvdb.list('') end",
            ] {
                let outcome = timed().run(source);
                assert!(outcome.took < Duration::from_millis(1500), "{source}: {:?}", outcome.took);
                assert!(
                    matches!(
                        outcome.result,
                        Err(Error::ScriptLimit {
                            limit: "time" | "memory" | "the reads of a transaction",
                            ..
                        } | Error::Script { .. })
                    ),
                    "{source}: {:?}",
                    outcome.result
                );
            }
        }

        /// With hardly any memory left, collections must not take all the time.
        #[test]
        fn collecting_garbage_takes_limited_time() {
            let source = "local t = {} for i = 1, 1e9 do t[i % 130000 + 1] = {i} end";
            let outcome = timed().run(source);
            assert!(outcome.took < Duration::from_millis(1000), "{:?}", outcome.took);
            assert!(outcome.result.is_err());
        }

        #[test]
        fn library_functions_end_in_time() {
            for source in [
                "table.move({}, 1, 2^31 - 2, 1)",
                "local s = ('a'):rep(1e6) s:split(('a'):rep(1000))",
                "local s = ('a'):rep(1e6) s:gsub('[' .. ('b'):rep(1000) .. 'a]*', '')",
                "string.format('%99999d', 1)",
                "table.unpack({}, 1, 1e7)",
                "string.byte(('x'):rep(1e6), 1, -1)",
                "local function f() return f() + 1 end f()",
                "local t = setmetatable({}, {}) getmetatable(t).__index = function(_, k) return t[k] end return t.x",
                "local function f() pcall(f) error('x') end f()",
                "string.rep('x', 1, {}) error('end')",
            ] {
                let outcome = timed().run(source);
                assert!(outcome.took < Duration::from_millis(800), "{source}: {:?}", outcome.took);
                assert!(outcome.result.is_err(), "{source}");
            }
            // Our search takes linear time, Luau's quadratic.
            let plain =
                "local s = ('a'):rep(2e6) kvdb.print(s:find(('a'):rep(1e6) .. 'b', 1, true))";
            let outcome = timed().run(plain);
            assert!(outcome.took < Duration::from_millis(800), "{:?}", outcome.took);
            outcome.result.unwrap();
        }

        #[test]
        fn json_has_a_maximum_depth_and_size() {
            let deep = "local v, e = kvdb.json.decode(('['):rep(100000)) kvdb.print(v, e)";
            assert_eq!(world().prints(deep), "nilmore than 100 levels at line 1 column 101");
            let cyclic = "local t = {} t.t = t kvdb.print(kvdb.json.encode(t))";
            assert_eq!(world().prints(cyclic), "nilmore than 100 levels");
            let wide =
                "local t = {1} for i = 1, 60 do t = {t, t} end kvdb.print(kvdb.json.encode(t))";
            let outcome = timed().run(wide);
            assert!(outcome.took < Duration::from_millis(1500), "{:?}", outcome.took);
            match outcome.result {
                Ok(response) => assert!(response.body.starts_with(b"nil")),
                Err(error) => assert!(matches!(error, Error::ScriptLimit { .. })),
            }
            assert_eq!(
                tight().limited("kvdb.json.decode('[' .. ('[],'):rep(200000) .. '1]')"),
                "memory"
            );
        }
    }
}
