//! Hostile sources: the compiler runs outside of the limits of a call.

use kvdb_rows::kv::limits::SCRIPT_SOURCE_BYTES_MAX;
use kvdb_rows::testing::process_cpu_time;

use super::*;
use crate::script::luau::bytecode::longest_string;
use crate::script::luau::compile::compile;

/// Functions that each call the previous one many times. Inlined, they would grow exponentially.
fn calls_within_calls() -> String {
    let mut source = "local function a() q.f() q.f() q.f() q.f() q.f() end\n".to_owned();
    for (name, before) in [('b', 'a'), ('c', 'b'), ('d', 'c'), ('e', 'd')] {
        let calls = format!("{before}() ").repeat(9);
        writeln!(source, "local function {name}() {calls}end").unwrap();
    }
    source + &"e() ".repeat(80)
}

/// The parser limits nesting and the length of a chain, but not their product.
#[test]
fn the_deepest_syntax_trees_do_not_overflow_the_stack() {
    for link in ["+a", "()", ".a", "''", "[a]", ":a()", "<a", " or a"] {
        let chain = format!("{})", link.repeat(490));
        let chains = SCRIPT_SOURCE_BYTES_MAX / (chain.len() + 2);
        let source = format!("return {}a{}", "(".repeat(chains), chain.repeat(chains));
        match crate::script::luau::compile::check(&ScriptName::parse("test").unwrap(), &source) {
            Ok(()) => {}
            Err(error) => assert!(error.to_string().starts_with("script `test` line 1"), "{error}"),
        }
    }
}

#[test]
fn interpolations_do_not_multiply_a_long_constant() {
    let constant = format!("local s, n = '{}', 0\n", "x".repeat(100_000));
    let lines: String = (0..1000).map(|i| format!("n += #`{{s}}{i:03}`\n")).collect();
    let source = format!("{constant}{lines}kvdb.print(n)");
    let bytecode = compile(&source).unwrap();
    assert!(bytecode.len() < 2 * source.len(), "{}", bytecode.len());
    assert_eq!(longest_string(&bytecode), Some(100_000));
    assert_eq!(world().prints(&source), "100003000");
}

#[test]
fn a_long_script_with_many_interpolations_is_optimised() {
    let source = format!(
        "local s = '{}'\n{}",
        "x".repeat(200),
        "f(`{s}{s}{a}`) -- a comment\n".repeat(2000)
    );
    assert_eq!(longest_string(&compile(&source).unwrap()), Some(402));
}

/// Ways in which a source asks Luau for level 2. Each can stand before a function.
const LEVEL_2: [&str; 11] = [
    "--!optimize 2\n",
    "--!native\n",
    "\u{feff}--!native\n",
    "#!/bin/lua\n--!optimize 2\n",
    "@native ",
    "@checked @native ",
    "@[native] ",
    "@[checked, --[[ ] ]]\n native] ",
    "-- a comment that ends with a carriage return\r@native ",
    "local _ = `{@native function() end}` ",
    "local _ = {'\\'', [==[]]]==], @native function() end} ",
];

/// The ends of a source that select each path through the compiler: with and without optimization.
fn endings() -> [String; 2] {
    let (constant, uses) = ("x".repeat(100_000), "_ = `{s}` ".repeat(400));
    [String::new(), format!("\nlocal function _() local s = '{constant}' {uses} end")]
}

#[test]
fn nothing_in_a_source_raises_the_optimization_level() {
    let calls = calls_within_calls().replace("e() e() e() e() e() e() e() e() ", "") + "e()";
    for ending in endings() {
        let plain = compile(&format!("{calls}{ending}")).unwrap().len();
        for start in LEVEL_2 {
            let size = compile(&format!("{start}{calls}{ending}")).unwrap().len();
            assert!(size < plain + 500, "{start:?}: {size} bytes instead of {plain}");
        }
    }
}

#[test]
fn no_directive_lets_pcall_catch_a_limit() {
    let catches = "local function fill() return table.create(2^25, 0) end
        coroutine.wrap(function() local ok = pcall(fill) ok = xpcall(fill, type) end)()";
    for ending in endings() {
        for start in LEVEL_2 {
            assert_eq!(world().limited(&format!("{start}{catches}{ending}")), "memory");
        }
    }
}

#[test]
fn ignoring_an_attribute_changes_no_text_and_no_line() {
    let source =
        "@[\nnative\n] local function native() return '@native @[native]' end\nerror(native())";
    assert_eq!(world().fails(source), "script `test` line 4: @native @[native]");
}

#[test]
fn looking_for_an_attribute_rejects_no_source_that_needs_optimization() {
    let constants: String = (0..210).map(|n| format!("local c{n} = {n}\n")).collect();
    assert_eq!(world().prints(&format!("{constants}kvdb.print('a@b') -- alternative")), "a@b");
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[test]
        fn compiling_takes_time_and_memory_by_the_length_of_the_source() {
            let constants = (1..60)
                .fold("local s0 = ('x') .. 'yyyyyyyy'\n".to_owned(), |text, i| {
                    text + &format!("local s{i} = s{0} .. s{0} .. 'z'\n", i - 1)
                });
            for (what, source) in [
                ("inlining", calls_within_calls()),
                ("constant strings", constants),
                (
                    "unrolling",
                    "for i=1,9 do for i=1,9 do for i=1,9 do f() g() h() end end end ".repeat(50),
                ),
                ("tables", format!("return {}{}", "{{},".repeat(60), "}".repeat(60))),
                (
                    "closures",
                    format!(
                        "local a = 1 {} a = a {}",
                        "f(function() ".repeat(60),
                        "end) ".repeat(60)
                    ),
                ),
                ("parentheses", format!("return {}1{}", "(".repeat(150), ")".repeat(150))),
                ("interpolation", format!("local a = 'x' {}", "local a = `{a}{a}{a}` ".repeat(60))),
                ("conditions", format!("return {}1", "if a and b or c then 2 else ".repeat(100))),
            ] {
                let begun = process_cpu_time();
                let bytecode = compile(&source).unwrap();
                let took = process_cpu_time() - begun;
                assert!(
                    bytecode.len() <= 64 * source.len() + (64 << 10),
                    "{what}: {}",
                    bytecode.len()
                );
                assert!(took < Duration::from_millis(500), "{what}: {took:?}");
            }
        }
    }
}
