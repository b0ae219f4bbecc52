//! The built-in lock, queue and rate limit, in a bucket whose keys expire by default.

use kvdb_rows::encoding;
use kvdb_rows::kv::{BucketMeta, Store, keyspace};

use crate::api::ErrorCode;
use crate::policy::PolicyPatch;
use crate::script::tests::{BUCKET, world};

const MODULES: &str = "local lock, queue, limit = require('@kvdb/lock'), require('@kvdb/queue'), require('@kvdb/limit')";

/// Runs and commits each script after some milliseconds, with revisions from 1, and compares its output or its error's status.
fn play(steps: &[(u64, &str, &str)]) {
    let mut world = world().policy(PolicyPatch { default_ttl: Some(1), ..PolicyPatch::default() });
    for (revision, (after, code, expected)) in (0..).zip(steps) {
        world.now += after;
        let meta =
            BucketMeta { name: "b".into(), revision, now: world.now, ..BucketMeta::default() };
        world.store.put(keyspace::meta_key(BUCKET), encoding::encode(&meta).unwrap().into());
        let outcome = world.run(&format!("{MODULES} local p = kvdb.print\n{code}"));
        let shown = match &outcome.result {
            Ok(response) => response.body.escape_ascii().to_string(),
            Err(error) => {
                assert!(error.to_string().starts_with("script `test` line 2"), "{error}");
                ErrorCode::of(error).status().as_str().to_owned()
            }
        };
        assert_eq!(shown, *expected, "{code}: {:?}", outcome.result);
        world.commit(&outcome);
    }
}

#[test]
fn a_lock_is_granted_in_order_and_an_old_holder_cannot_touch_it() {
    play(&[
        (
            0,
            "p(lock.acquire('n', {ttl = 5, value = 'a'}), lock.acquire('n'), lock.acquire('n:lock:1'))",
            "1nil1",
        ),
        (0, "p(lock.join('n', {value = 'b'}))", "2false"),
        (0, "p(lock.join('n', {ttl = 60}))", "3false"),
        (0, "lock.check('n', 2)", "409"),
        (4000, "lock.check('n', '1') p(lock.renew('n', 1), lock.renew('n', 3))", "truefalse"),
        (4999, "p(lock.holder('n'))", "1a"),
        (1, "p(lock.holder('n'))", "2b"),
        (0, "lock.renew('n', 1)", "409"),
        (0, "kvdb.set('k', 1) lock.check('n', 1)", "409"),
        (
            0,
            "p(kvdb.get('k'), lock.release('n', 1), lock.release('n', 2), lock.holder('n'))",
            "nilfalsetrue3",
        ),
        (60_000, "p(lock.holder('n'), lock.acquire('n'))", "nil11"),
    ]);
}

#[test]
fn a_job_is_leased_until_it_is_acknowledged_or_dead() {
    let take = "local job = queue.take('q', {ttl = 5}) p(job.payload, job.attempt) kvdb.set('r' .. job.attempt, job.receipt, {ttl = 0})";
    play(&[
        (
            0,
            "queue.push('q', 'late', {delay = 99.5, attempts = 1}) queue.push('q', '\\128', {attempts = 3})",
            "",
        ),
        (2000, take, "\\x801"),
        (4000, "queue.extend('q', (kvdb.get('r1')), {ttl = 9})", ""),
        (8999, "p(queue.take('q'))", "nil"),
        (1, take, "\\x802"),
        (0, "queue.ack('q', kvdb.get('r1'))", "409"),
        (0, "queue.nack('q', (kvdb.get('r2')), {delay = 1}) p(queue.take('q'))", "nil"),
        (0, "queue.ack('q', kvdb.get('r2'))", "409"),
        (1000, take, "\\x803"),
        (90_000, take, "late1"),
        (9000, "p(queue.ack('q', kvdb.get('r1')))", "late"),
        (0, "queue.ack('q', kvdb.get('r1'))", "409"),
        (
            9000,
            "for _, row in kvdb.list('q@queue:dead:', {values = true}) do p(row[1]:sub(1, -13), row[2]) end",
            "q@queue:dead:1795353255678-1-\\x80",
        ),
    ]);
}

#[test]
fn jobs_keep_their_order_and_a_damaged_one_does_not_block_the_queue() {
    play(&[
        (
            0,
            "kvdb.delete('q@queue:state:' .. queue.push('q', ('x'):rep(2000))) for n = 1, 11 do queue.push('q', tostring(n)) end",
            "",
        ),
        (
            0,
            "for _ = 1, 11 do p(queue.ack('q', queue.take('q').receipt)) end p(' ', #kvdb.list(''))",
            "1234567891011 0",
        ),
    ]);
}

#[test]
fn a_limit_refills_evenly_and_a_denied_call_takes_nothing() {
    let take = "local allowed, left, wait = limit.take('r', {limit = 3, per = 10}) p(allowed, left, ' ', wait)";
    play(&[
        (0, take, "true2 0"),
        (0, take, "true1 0"),
        (0, take, "true0 0"),
        (0, take, "false0 3.334"),
        (0, "p((limit.take('r', {limit = 3, per = 0.1})))", "true"),
        (3333, take, "false0 0.001"),
        (1, take, "true0 0"),
        (10_000, "p(#kvdb.list(''))", "0"),
        (0, take, "true2 0"),
    ]);
}

#[test]
fn wrong_arguments_and_missing_permissions_fail_without_strict_mode() {
    play(&[
        (0, "kvdb.scope.permissions = {'write'} lock.acquire('n')", "403"),
        (0, "kvdb.scope.permissions = {'write', 'read', 'enumerate'} lock.acquire('n')", "403"),
        (0, "kvdb.scope.prefix = 'a' lock.acquire('n')", "403"),
        (0, "kvdb.scope.permissions = {'write'} limit.take('n', {limit = 1, per = 1})", "403"),
        (0, "kvdb.scope.permissions = {'write'} queue.push('n', '')", ""),
        (0, "lock.acquire('n@lock:0')", "400"),
        (0, "lock.acquire('n', {ttl = 0})", "400"),
        (0, "lock.check('n', nil)", "400"),
        (0, "queue.push('n', '', {delay = 'nan'})", "400"),
        (0, "queue.ack('n', nil)", "400"),
        (0, "limit.take('n', {limit = 1, per = 1, cost = -1})", "400"),
        (0, "lock.acquire('n', {seconds = 5})", "500"),
        (0, "require('@kvdb/host')", "500"),
    ]);
}

#[test]
fn one_call_takes_many_jobs_in_order() {
    let (mut world, start) = (world(), "local queue = require('@kvdb/queue') for n = 1, 1000 do");
    let pushed = world.run(&format!("{start} queue.push('q', tostring(n)) end"));
    world.commit(&pushed);
    let drain = "assert(queue.ack('q', queue.take('q').receipt) == tostring(n)) end kvdb.print(queue.take('q'))";
    assert_eq!(world.prints(&format!("{start} {drain}")), "nil");
}
