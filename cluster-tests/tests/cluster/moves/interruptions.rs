//! A move whose command or clusters stop half-way.

use std::sync::Arc;

use super::gate::Gate;
use super::*;

/// Starts a move, and returns while the source is closed and the target is frozen.
async fn stuck_in_the_cutover(old: &Side, new: &mut Side, receiver: &Receiver) -> Child {
    let command = old.spawn_until_it_closes(&move_to(new, ""), receiver).await;
    new.cluster.pause(1);
    receiver.release();
    old.until_state("closed").await;
    command
}

async fn pair(scenario: &Scenario) -> (Side, Side, Receiver) {
    let (old, receiver) = Side::with_receiver(scenario, "old").await;
    let launch = Launch::of(1).flag("--outbound-allow", "127.0.0.1/32");
    (old, Side::start(scenario, "new", launch).await, receiver)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ctrl_c_during_the_cutover_completes_the_move() {
    let scenario = Scenario::begin("move-ctrl-c");
    let (old, mut new, receiver) = pair(&scenario).await;
    let command = stuck_in_the_cutover(&old, &mut new, &receiver).await;
    signal(&command, Signal::SIGINT);
    new.cluster.resume(1);
    let output = command.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!([old.state().await, new.state().await], ["moved", "serving"]);
    assert_eq!((new.ok("job list shop").stdout, receiver.requests("/").len()), (String::new(), 1));
    old.fails(&move_to(&new, "--abort"), "move the bucket back");
    old.fails(&move_to(&new, "--abort --force"), "the target is not lost");
    for action in ["--abort", "--finish"] {
        old.fails(
            &format!("bucket move shop --yes --to {} {action} --force", old.urls()),
            &format!("--to {}", new.urls()),
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_copy_of_a_bucket_is_deleted_only_with_force() {
    let scenario = Scenario::begin("move-deleted");
    let (old, new, _receiver) = pair(&scenario).await;
    old.fails(&move_to(&new, "--to-admin-key wrong"), "KVDB_TO_ADMIN_KEY");
    old.ok(&move_to(&new, ""));
    old.ok("job pause --all");
    old.fails(&move_to(&new, "--finish --force"), "omit --force");
    new.ok("bucket delete shop --yes");
    old.fails(&move_to(&new, "--finish"), "--finish --force");
    assert_eq!(old.state().await, "moved");
    old.ok(&move_to(&new, "--finish --force"));
    assert_eq!(old.state().await, "away");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_partial_copy_of_an_earlier_attempt_is_no_target_and_can_be_deleted() {
    let scenario = Scenario::begin("move-partial");
    let (old, mut first, receiver) = pair(&scenario).await;
    let mut command = stuck_in_the_cutover(&old, &mut first, &receiver).await;
    command.kill().unwrap();
    command.wait().unwrap();
    first.cluster.kill(1);
    old.ok(&move_to(&first, "--abort --force"));
    first.cluster.restart(1);
    first.cluster.ready().await;
    let second = Side::start(&scenario, "second", Launch::of(1)).await;
    old.ok(&move_to(&second, ""));
    for action in ["", "--finish"] {
        old.fails(&move_to(&first, action), "this target does not have it");
    }
    assert_eq!(first.state().await, "incoming");
    first.ok("bucket move shop --forget --yes");
    first.create_shop();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wrong_key_or_ca_does_not_prove_that_the_target_is_lost() {
    let scenario = Scenario::begin("move-force-mistyped");
    let (old, new) = tls_pair(&scenario).await;
    old.ok(&move_to(&new, ""));
    let abort = move_to(&new, "--abort --force");
    old.fails(&format!("{abort} --ca {}", old.ca()), "certificate");
    old.fails(&format!("{abort} --to-admin-key wrong"), "KVDB_TO_ADMIN_KEY");
    assert_eq!(old.state().await, "moved");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_target_that_only_the_source_reaches_is_not_lost() {
    let scenario = Scenario::begin("move-force-firewall");
    let ((old, mut new), gate) = (plain_pair(&scenario).await, Arc::<Gate>::default());
    gate.put_before(&mut new).await;
    old.ok(&move_to(&new, ""));
    gate.block_admin();
    old.fails(&move_to(&new, "--abort --force"), "source");
    assert_eq!(old.state().await, "moved");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_bucket_that_has_moved_on_is_not_lost() {
    let scenario = Scenario::begin("move-force-chain");
    let (old, second) = plain_pair(&scenario).await;
    let (third, last) = tokio::join!(
        Side::start(&scenario, "third", Launch::of(1)),
        Side::start(&scenario, "last", Launch::of(1))
    );
    // The second cluster knows the first move until it forgets the bucket. The third never knows it.
    for (middle, next, reason) in [(&second, &third, "not lost"), (&third, &last, "has moved on")] {
        old.ok(&move_to(middle, ""));
        let abort = move_to(middle, "--abort --force");
        for (step, reason) in [("", reason), ("--finish", "has moved on")] {
            middle.ok(&move_to(next, step));
            old.fails(&abort, reason);
        }
        middle.ok("bucket move shop --forget --yes");
        old.fails(&abort, &next.urls());
        middle.create_shop();
        old.fails(&abort, &next.urls());
    }
    assert_eq!(old.state().await, "moved");
    last.ok("bucket delete shop --yes");
    old.ok(&move_to(&third, "--abort --force --ignore-later-moves"));
    assert_eq!(old.state().await, "serving");
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn after_a_kill_the_status_names_the_bucket_and_the_command_resolves_it() {
        for (action, states) in [
            ("", ["moved", "serving"]),
            ("--abort", ["serving", "away"]),
            ("--abort --force", ["serving", ""]),
        ] {
            let scenario = Scenario::begin("move-killed");
            let (mut old, mut new, receiver) = pair(&scenario).await;
            let mut command = stuck_in_the_cutover(&old, &mut new, &receiver).await;
            command.kill().unwrap();
            command.wait().unwrap();
            old.restart().await;
            new.restart().await;
            let status = old.run("status").stdout;
            assert!(
                status.contains(&format!("kvdb bucket move shop --to {}", new.urls())),
                "{status}"
            );
            assert_eq!(old.cluster.metric(1, "kvdb_bucket_closed{bucket=\"shop\"}").await, Some(1));
            assert_eq!(
                old.call("PUT /shop/k").expect(503).await.header("x-kvdb-applied"),
                Some("no")
            );
            if action.ends_with("force") {
                new.cluster.wipe(1);
                new.cluster.restart(1);
                new.cluster.ready().await;
                old.fails(&move_to(&new, "--abort"), "--abort --force");
            }
            old.ok(&move_to(&new, action));
            assert_eq!([old.state().await, new.state().await], states);
            let owner = if action.is_empty() { &new } else { &old };
            assert_eq!(owner.call("GET /shop/n").expect(200).await.text(), "1");
            assert!(!old.ok("status").stdout.contains("bucket move"));
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_option_reopens_a_bucket_that_a_listed_cluster_serves() {
        let scenario = Scenario::begin("move-force-served");
        let ((mut old, mut second), gate) = (plain_pair(&scenario).await, Arc::<Gate>::default());
        gate.put_before(&mut old).await;
        gate.put_before(&mut second).await;
        // The move stops once the target has opened, and before the source knows.
        let mut message = 0;
        while second.state().await != "serving" {
            let before = [old.state().await, second.state().await];
            message += 1;
            let output =
                gate.interrupt(&old, &move_to(&second, ""), message, Signal::SIGKILL).await;
            assert!(output.is_none(), "{output:?}");
            if [old.state().await, second.state().await] != before {
                message = 0;
            }
        }
        assert_eq!(old.state().await, "closed");
        let third = Side::start(&scenario, "third", Launch::of(1)).await;
        second.ok(&move_to(&third, ""));
        second.ok(&move_to(&third, "--finish"));
        let urls = [second.urls(), third.urls()].join(",");
        old.fails(
            &format!("bucket move shop --yes --to {urls} --abort --force --ignore-later-moves"),
            "has the bucket",
        );
        assert_eq!(old.state().await, "closed");
    }
}
