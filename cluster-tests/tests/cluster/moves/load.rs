//! A large bucket moves under writes, also when its source's log is short and its leaders are killed.

use cluster_tests::load::{Load, Request};
use cluster_tests::relay::{Link, Relay};
use cluster_tests::tools::sized;

use super::*;

fn increments(side: &Side) -> Load {
    let request =
        |_| Request { method: "PATCH", path: "/shop/n?key=s".to_owned(), body: "+1".to_owned() };
    Load::start(side.cluster.urls(&side.cluster.ids()), 4, i64::MAX, request)
}

/// Stops the load, and checks that each acknowledged increment counts once. Returns the number of unknown outcomes.
async fn check(load: Load, new: &Side) -> usize {
    let goal = load.acked() + 20;
    wait::until("forwarded writes", TIMEOUT, async || holds(load.acked() >= goal, String::new))
        .await;
    let result = load.stop().await;
    let (mut values, count) =
        (result.values(), new.call("GET /shop/n").must(TIMEOUT).await.text().parse().unwrap());
    values.dedup();
    assert_eq!(values.len(), result.acked.len());
    assert!(
        (values.len()..=values.len() + result.unknown.len()).contains(&count),
        "{count}: {result:?}"
    );
    result.unknown.len()
}

fn peak_mebibytes(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let peak = status.lines().find_map(|line| {
        line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")?.parse::<u64>().ok()
    });
    peak.unwrap_or(0) >> 10
}

mod ci {
    use super::*;

    mod sized {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_large_bucket_moves_under_writes_with_bounded_memory() {
            let scenario = Scenario::begin_on_disk("move-load");
            let relays = [(); 2].map(|()| Relay::new(&tokio::runtime::Handle::current()));
            let launch = |relay| Launch::of(3).relay(relay).flag("--state-memory-bytes", 64 << 20);
            let (old, new) = (
                Side::start(&scenario, "old", launch(&relays[0])).await,
                Side::start(&scenario, "new", launch(&relays[1])).await,
            );
            old.create_shop();
            old.fill(sized(16, 1024)).await;
            let load = increments(&old);
            for (from, to, round_trip) in [(&old, &new, 0), (&new, &old, 100)] {
                relays.iter().for_each(|relay| {
                    relay.set_all(Link::delayed(Duration::from_millis(round_trip)))
                });
                let (mut command, mut peak, began) =
                    (from.spawn(&move_to(to, "--forward")), 0, std::time::Instant::now());
                while command.try_wait().unwrap().is_none() {
                    peak = peak.max(peak_mebibytes(command.id()));
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                let output = command.wait_with_output().unwrap();
                let report = String::from_utf8_lossy(&output.stderr);
                assert!(output.status.success(), "{report}");
                let of_nodes = [from, to]
                    .iter()
                    .flat_map(|side| side.cluster.pids())
                    .map(peak_mebibytes)
                    .max()
                    .unwrap();
                let pause =
                    report.split_once("after a pause of ").unwrap().1.lines().next().unwrap();
                scenario.figure(
                    &format!("at {round_trip} ms"),
                    format!(
                        "{:.1?}, pause {pause}, command {peak} MiB, nodes {of_nodes} MiB",
                        began.elapsed()
                    ),
                );
                assert!(peak < 200 && of_nodes < 700, "{peak} and {of_nodes} MiB");
            }
            assert_eq!(check(load, &old).await, 0);
            old.cluster.agree().await;
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_move_outlasts_both_leaders_and_a_purged_log() {
            let scenario = Scenario::begin("move-leaders");
            let launch = || Launch::of(3).snapshot_entries(200).keep_entries(100);
            let (mut old, mut new) = (
                Side::start(&scenario, "old", launch()).await,
                Side::start(&scenario, "new", launch()).await,
            );
            old.create_shop();
            let mebibytes = sized(12, 24);
            old.fill(mebibytes).await;
            let (load, mut first) = (increments(&old), old.spawn(&move_to(&new, "--forward")));
            wait::until("a copy", TIMEOUT, async || {
                holds(!new.state().await.is_empty(), String::new)
            })
            .await;
            first.kill().unwrap();
            first.wait().unwrap();
            // The target's position leaves the log, unless the move has come as far as the cutover.
            let (goal, is_open) = (load.acked() + 1000, old.state().await == "serving");
            wait::until("a purged log", TIMEOUT, async || {
                holds(!is_open || load.acked() >= goal, String::new)
            })
            .await;
            let second = old.spawn(&move_to(&new, "--forward"));
            wait::until("a connection", TIMEOUT, async || {
                holds(peak_mebibytes(second.id()) > 0, String::new)
            })
            .await;
            for side in [&mut old, &mut new] {
                let leader = side.cluster.leader().await;
                side.cluster.kill(leader);
                side.cluster.restart(leader);
            }
            let output = second.wait_with_output().unwrap();
            assert!(output.status.success(), "{output:?}");
            check(load, &new).await;
            assert!(
                new.ok("bucket list shop").stdout.contains(&format!("keys={}", 4 * mebibytes + 1))
            );
        }
    }
}
