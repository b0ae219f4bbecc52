//! Returning a bucket to the present after the clock was years ahead.

use super::*;
use crate::features::triggers::tests::{push, with_app};

const YEARS: u64 = 5 * 365 * 86_400_000;

fn run(leader: &mut Leader, source: &str) -> String {
    leader.operate(Operation::PutScript {
        name: name("now"),
        source: source.to_owned(),
        mode: Default::default(),
        condition: crate::operations::operation::Condition::Any,
    });
    let request = leader.request(
        BucketRequest::Run(call("now", HttpRequest::default()), Credential::new("s")),
        None,
    );
    let (Output::Wrote(_, result) | Output::Read(result)) = leader.evaluate(&request).output else {
        panic!("no response")
    };
    leader.apply();
    String::from_utf8_lossy(&result.unwrap().body).into_owned()
}

fn reset(leader: &mut Leader) -> StepResult {
    let request = leader.request(BucketRequest::Maintenance(Maintenance::ResetTime), None);
    (0..20).map(|_| leader.evaluate(&request).step).find(|step| *step != StepResult::More).unwrap()
}

#[test]
fn nothing_revives_and_jobs_and_limits_continue() {
    let config = "triggers.t = {prefix = 'c:', script = 't'}";
    let leader =
        &mut with_app(config, &[("t", "for c in kvdb.changes() do assert(c.event == 'set') end")]);
    run(
        leader,
        "for n = 1, 1000 do kvdb.set(`old:{n}`, 1, {ttl = 60}) end kvdb.set('c:1', 1, {ttl = 60})",
    );
    leader.now += YEARS;
    let modules = "local queue, limit = require('@kvdb/queue'), require('@kvdb/limit')";
    let consume = "limit.take('l', {limit = 1, per = 60})";
    run(
        leader,
        &format!(
            "{modules} for n = 1, 900 do queue.push('q', `{{n}}`) end queue.take('q', {{ttl = 30}}) assert({consume})"
        ),
    );
    leader.now -= YEARS;
    assert_eq!([reset(leader), reset(leader)], [StepResult::Failed; 2]);
    leader.now += YEARS;
    leader.operate(push(&format!("{config}\njobs.j = {{script = 't', every = 60}}"), &[("t", "")]));
    leader.now -= YEARS;
    assert_eq!(reset(leader), StepResult::Done);
    run(leader, "kvdb.set('new', 1, {ttl = 1})");
    leader.now += 2000;
    let source = format!(
        "{modules} assert(#kvdb.list('old:') == 0 and not kvdb.get('c:1') and not kvdb.get('new') and {consume})
        for n = 2, 901 do assert(queue.take('q', {{ttl = 30}}).payload == `{{(n - 1) % 900 + 1}}`, n) end kvdb.print(kvdb.now())"
    );
    assert_eq!(run(leader, &source), leader.now.to_string());
    let (_, job) = crate::features::jobs::list(&leader.read(), b"", b"").next().unwrap().unwrap();
    assert_eq!(job.wake, leader.now + 58_000);
}
