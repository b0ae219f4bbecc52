//! The ways out of an in-place restore that was killed half-way.

use std::sync::Arc;

use super::gate::Gate;
use super::*;

/// A bucket whose restore to the latest point of a store has replaced some rows. The store has later points by now.
struct Unfinished {
    side: Side,
    /// The command that was killed.
    restore: String,
    /// The revisions at which `k` became `good` and `bad`.
    good: u64,
    bad: u64,
}

async fn unfinished(scenario: &Scenario) -> Unfinished {
    let (mut side, gate) = (Side::with_shop(scenario, "cluster").await, Arc::<Gate>::default());
    gate.put_before(&mut side).await;
    let good = revision(&side.call("PUT /shop/k").body("good").expect(200).await);
    let restore = in_place(&side.back_up(scenario, "store"));
    side.call("PUT /shop/later").expect(200).await;
    let bad = revision(&side.call("PUT /shop/k").body("bad").expect(200).await);
    for goal in ["state=restoring", "keys=1 "] {
        for response in (2..).step_by(2) {
            let output = gate.interrupt(&side, &restore, response, Signal::SIGKILL).await;
            assert!(output.is_none(), "{output:?}");
            if side.ok("bucket list").stdout.contains(goal) {
                break;
            }
        }
    }
    assert_eq!(side.state().await, "restoring");
    side.back_up(scenario, "store");
    Unfinished { side, restore, good, bad }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeat_resumes_the_recorded_point_or_prints_it() {
    let scenario = Scenario::begin("restore-repeated");
    let Unfinished { mut side, restore, good, .. } = unfinished(&scenario).await;
    side.restart().await;
    let output = side.kvdb(&format!("{restore} --ago 1")).output().unwrap();
    let store = scenario.dir().join("store");
    let point = format!("--bucket shop --in-place --revision {good}");
    let advice = format!("kvdb restore --from {} {point}", store.display());
    assert!(String::from_utf8_lossy(&output.stderr).contains(&advice), "{output:?}");
    assert_eq!(output.status.code(), Some(2));
    let status = side.ok("status").stdout;
    assert!(
        status.contains("kvdb restore") && status.contains(&format!("revision {good}")),
        "{status}"
    );
    side.ok(&restore);
    assert_eq!(side.ok("get shop k").stdout, "good");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn it_can_be_rolled_back_on_a_full_disk() {
    let scenario = Scenario::begin("restore-rolled-back");
    let Unfinished { mut side, restore, bad, .. } = unfinished(&scenario).await;
    // The killed command could not print the way back, so a failed request leads to it.
    let rejected = side.run("get shop k").stderr;
    assert!(rejected.contains("`kvdb status`"), "{rejected}");
    let status = side.ok("status").stdout;
    assert!(status.contains(&format!("To undo it, restore revision {bad} ")), "{status}");
    side.fill_disk().await;
    side.ok(&format!("{restore} --revision {bad}"));
    assert_eq!(side.ok("list shop --values").stdout, "k=bad\nlater=\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_its_owner_can_delete_the_bucket_on_a_full_disk() {
    let scenario = Scenario::begin("restore-deleted");
    let Unfinished { mut side, .. } = unfinished(&scenario).await;
    side.fill_disk().await;
    side.anonymous("DELETE /shop").bearer("w").send().await.unwrap();
    assert_eq!(side.state().await, "restoring");
    side.ok("bucket delete shop --yes");
    assert_eq!(side.state().await, "");
    let status = side.run("status").stdout;
    assert!(status.contains("full disk") && !status.contains("--in-place"), "{status}");
}
