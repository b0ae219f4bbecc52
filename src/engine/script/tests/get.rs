//! The results of `kvdb.get`.

use super::*;

#[test]
fn get_returns_value_and_info() {
    let mut world = world().with("a", "x\0y");
    let source = "local v, i, e = kvdb.get('a') kvdb.print(#v, ' ', i.version, ' ', i.expires_at, ' ', i.ttl, ' ', e)";
    assert_eq!(world.prints(source), "3 12 nil nil nil");
    assert_eq!(world.prints("kvdb.print(kvdb.get('none'))"), "nil");
    assert_eq!(
        world.prints("kvdb.set('n', 1) local _, i = kvdb.get('n') kvdb.print(i.version)"),
        "42"
    );
    assert_eq!(
        world.prints("local v, i, e = kvdb.get('') kvdb.print(v, i, e)"),
        "nilnila key has at least one byte"
    );
    assert_eq!(
        world.prints("kvdb.print(select(3, kvdb.get(('k'):rep(1025))))"),
        "a key is limited to 1024 bytes"
    );
    assert_eq!(world.prints("kvdb.set('5', 'five') kvdb.print((kvdb.get(5)))"), "five");
    for bad in ["", "nil", "{}", "true", "print", "kvdb.get"] {
        world.fails(&format!("kvdb.get({bad})"));
    }
}

#[test]
fn get_has_the_same_results_for_small_and_large_values() {
    for length in [0, 1, 4096, 4097, 100_000] {
        let source = format!(
            "local value = ('\\0v'):rep({length}):sub(1, {length})
             assert(not kvdb.set('k', value, {{ttl = 9, type = 'a/b'}}))
             local function check(...)
                local got, info = ...
                kvdb.print(select('#', ...), got == value, info.version, info.ttl, info.type, getmetatable(info), ' ')
             end
             check(kvdb.get('k', nil, nil))
             coroutine.wrap(function() check(kvdb.get('k')) end)()
             check(select(2, pcall(kvdb.get, 'k')))"
        );
        assert_eq!(world().prints(&source), "2true429a/bfalse ".repeat(3), "{length}");
    }
}
