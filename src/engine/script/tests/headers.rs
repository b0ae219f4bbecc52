//! Observing the reads of `kvdb.req.headers` changes nothing that a script can see.

use super::*;
use crate::operations::idempotency::HeaderUse;

/// Runs a source with and without observation, and returns the headers that a retry must repeat.
fn observe(source: &str) -> HeaderUse {
    let mut world = world();
    let headers =
        [("a", "1"), ("cookie", "c=1"), ("cookie", "d=2"), ("x-b", "2"), ("x-b", "3"), ("z", "")];
    world.request.headers = headers.map(|(name, value)| (name.into(), value.into())).into();
    let [plain, observed] = [false, true].map(|observes| {
        let mut call = world.call(&format!("local h, say = kvdb.req.headers, kvdb.say {source}"));
        call.call.observe = if observes { Observe::ForRetry } else { Observe::Nothing };
        world.vm.run(&call, world.transaction(), Rc::new(Counting::default()))
    });
    assert_eq!(plain.result.as_ref().expect(source), observed.result.as_ref().unwrap(), "{source}");
    observed.observed.header_use()
}

#[test]
fn a_lookup_binds_only_its_name() {
    let source = "say(h.a, h.cookie, h['x-' .. 'b'], h.missing, h[1], #h) for name in kvdb.req do say(name) end";
    assert_eq!(observe(source), HeaderUse::Only(["a", "missing", "x-b"].map(str::to_owned).into()));
}

#[test]
fn any_other_use_sees_the_plain_table_and_binds_all_names() {
    for source in [
        "for k, v in h do say(k, v) end",
        "for k, v in pairs(h) do say(k, v) end",
        "for k, v in next, h do say(k, v) end",
        "say(next(h))",
        "say(rawget(h, 'a'))",
        "rawset(h, 'a', nil) say(h.a)",
        "h.a = nil say(h.a, h.z)",
        "say(getmetatable(h) == nil)",
        "say(setmetatable(h, {}).a)",
        "say(table.clone(h).a)",
        "table.clear(h) say(h.a)",
        "table.foreach(h, say)",
        "say(next(table.freeze(h)))",
        "say(kvdb.json.encode(kvdb.req))",
        "kvdb.json.set('k', {h}) say((kvdb.get('k')))",
        "pcall(kvdb.fetch, 'p', {headers = h})",
        "say(kvdb.jwt.sign(h, {algorithm = 'HS256', key = 'k', ttl = 9}))",
        "for i = 1, 40 do say(h[`n{i}`]) end",
    ] {
        assert!(matches!(observe(source), HeaderUse::AllExcept(_)), "{source}");
    }
}

#[test]
fn wrapped_functions_keep_their_errors() {
    assert!(
        world()
            .fails("for _ in pairs(nil) do end")
            .contains("line 1: invalid argument #1 to 'pairs'")
    );
}
