//! JSON numbers with more digits than a float holds.

use super::*;

const LONG: &str = "19.989999999999998";

#[test]
fn an_assigned_number_is_stored_and_its_neighbour_keeps_its_digits() {
    for assignment in [
        "r[k] = 19.99",
        "r[k] = math.round(r[k] * 100) / 100",
        "r[k] += 0",
        "r[k] = 1 r[k] = 19.99",
        "r[k] = nil r[k] = 19.99",
        "rawset(r, k, 19.99)",
        "for own in pairs(r) do if own == k then r[own] = 19.99 end end",
        "for own in next, r do if own == k then r[own] = 19.99 end end",
        "for own in r do if own == k then r[own] = 19.99 end end",
        "kvdb.json.encode(r) table.clone(r) r[k] = 19.99",
        "setmetatable(r, {__index = {round = function(self) self[k] = 19.99 end}}):round()",
        "if k == 1 then table.move({19.99}, 1, 1, 1, r) else r.a = 19.99 end",
    ] {
        for (shape, key) in [(r#"{"a":@,"b":#}"#, "'a'"), ("[@,#]", "1")] {
            let with = |number| format!("[{}]", shape.replace('@', number).replace('#', LONG));
            let source = format!(
                "kvdb.strict() local all = kvdb.json.get('k') local r, k = all[1], {key}
                {assignment} kvdb.print(kvdb.json.encode(all))"
            );
            assert_eq!(world().with("k", &with(LONG)).prints(&source), with("19.99"), "{source}");
        }
    }
}

#[test]
fn an_assigned_id_that_may_have_lost_digits_is_an_error() {
    let (old, new) = (r#"{"id":18446744073709551557}"#, r#"{"id":18446744073709551001}"#);
    let source = |code: &str| {
        format!(
            "local r, new = kvdb.json.get('old'), kvdb.json.get('new') {code} kvdb.print(kvdb.json.encode(r))"
        )
    };
    let mut world = world().with("old", old).with("new", new);
    for code in [
        "r.id = new.id",
        "for name, value in new do r[name] = value end",
        "r.id = tonumber('18446744073709551001')",
        "r.id = kvdb.json.decode('18446744073709551001')",
        "local id = new.id if r.id then r.id = id end",
        "if r.id then r.id = tonumber('18446744073709551001') end",
        "if next(r) then r.id = kvdb.json.decode('18446744073709551001') end",
        "if r.id then r.id = new.id end",
    ] {
        assert!(world.fails(&source(code)).contains("digits"), "{code}");
    }
    assert_eq!(world.prints(&source("r = new")), new);
}

/// Each use must give the same result as with the short spelling of the same float.
#[test]
fn a_table_with_such_a_number_behaves_like_any_other() {
    let library = world().prints("for name in table do kvdb.say(`table.{name}`) end");
    let globals = "getmetatable next rawget rawlen rawset setmetatable tostring type unpack kvdb.json.array error";
    let arguments =
        ["r", "r, 1", "r, 1, 2", "r, {}", "r, kvdb.print", "r, 1, 2, 2", "{7}, 1, 1, 2, r"];
    let calls = library.lines().chain(globals.split(' ')).flat_map(|function| {
        arguments.map(|arguments| {
            format!("local all = {{{function}({arguments})}} return all[1] == r, all")
        })
    });
    let others = [
        "return #r, r[2], r.ttl, r.none",
        "r[#r + 1] = 4",
        "table.insert(r, 4)",
        "r[nil] = 1",
        "for k, v in r do kvdb.print(k, v) end",
        "for k, v in pairs(r) do kvdb.print(k, v) end",
        "for k, v in ipairs(r) do kvdb.print(k, v) end",
        "table.freeze(r) r[1] = 1",
        "setmetatable(r, {__tostring = function() return 'own' end, __len = rawlen}) return tostring(r), #r",
        "setmetatable(r, {__index = rawlen, __newindex = function(t) kvdb.print(t == r) end}) r.z = 1 return r.y",
        "return kvdb.set('k', 'v', r)",
        "return kvdb.index('i'):count(r)",
    ];
    let mut world = world();
    add_index(&mut world, "i", r#"{"prefix":"x:","fields":["a","b"]}"#);
    for code in calls.chain(others.map(str::to_owned)) {
        for shape in ["[@,3,1]", r#"{"ttl":@,"message":"m","c":[@]}"#] {
            let [long, short] = [LONG, "19.99"].map(|number| {
                let text = shape.replace('@', number);
                let source = format!(
                    "local r = kvdb.json.decode('{text}')
                    local function use() {code} end kvdb.print(kvdb.json.encode({{{{use()}}, r}}))"
                );
                golden(&world.run(&source)).replace(LONG, "19.99")
            });
            assert_eq!(long, short, "{code} with {shape}");
        }
    }
}

#[test]
fn a_large_number_that_has_lost_nothing_can_be_written_back_in_strict_mode() {
    for number in ["100000000000000000000", "1e18", "9007199254740992"] {
        let source = format!(
            "kvdb.strict() local r = kvdb.json.decode('[{number}]') local before = kvdb.json.encode(r)
            r[1] = math.max(r[1], 0) kvdb.print(kvdb.json.encode(r) == before)"
        );
        assert_eq!(world().prints(&source), "true", "{number}");
    }
}

#[test]
fn a_decimal_is_encoded_with_the_shortest_text_of_its_float() {
    let mut random = fastrand::Rng::with_seed(7);
    let decimals = (0..20_000).map(|_| {
        let max = 10_i64.pow(random.u32(1..=17));
        random.i64(-max..=max) as f64 / 10_f64.powi(random.i32(0..=5))
    });
    let texts: Vec<_> = decimals
        .filter(|number| number.abs() < 9e15 && *number != 0.0)
        .map(crate::values::number::float_text)
        .collect();
    for part in texts.chunks(1000) {
        let list = part.join(",");
        let printed = world().prints(&format!("kvdb.print(kvdb.json.encode({{{list}}}))"));
        assert_eq!(printed, format!("[{list}]"));
    }
}

#[test]
fn fields_are_encoded_in_the_same_way_with_and_without_the_layout() {
    let [mut quick, mut plain] = [(); 2].map(|()| world());
    plain.vm.forget_layout();
    let values = [
        "0", "-0.0", "1e-7", "0.1234", "2^53", "0/0", "''", "'é\\n'", "'\\255'", "true", "{}",
        "print",
    ];
    for (first, second) in values.iter().flat_map(|first| values.map(|second| (first, second))) {
        for change in ["", "t.c = nil", "t[1], t[7] = 1, 'x'", "t[true] = 1", "t['\\255'] = 1"] {
            let source = format!(
                "local t = {{a = {first}, b = {second}, c = 'c', d = 4}} {change}
                kvdb.print(pcall(kvdb.json.set, 'k', t)) kvdb.print(kvdb.get('k'))"
            );
            let [actual, expected] = [&mut quick, &mut plain].map(|world| {
                let ran = world.run(&source);
                (ran.result.unwrap().body, ran.cost.fuel)
            });
            assert_eq!(actual, expected, "{source}");
        }
    }
}
