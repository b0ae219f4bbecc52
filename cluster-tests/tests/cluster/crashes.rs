//! No script ends a node, and a node that does crash says so.

use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use cluster_tests::launch::Launch;
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::sized;
use nix::sys::signal::Signal;
use serde_json::Value;

/// Meets the memory limit while Luau shrinks the array part of a table.
const SHRINKS_TABLES: &str = r#"
local all = table.create(100000)
for i = 1, 100000 do
  local row = table.create(128)
  for j = 1, 40 do row[j] = j end
  row.name = "x"
  all[i] = row
end
"#;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fatal_signal_leaves_a_log_line() {
    let scenario = Scenario::begin("fatal-signal");
    let mut cluster = Launch::of(1).start(&scenario).await;
    cluster.kill(1);
    cluster.process(1).wrap(vec!["prlimit".to_owned(), "--core=0".to_owned()]);
    for (signal, format) in
        [(Signal::SIGILL, "text"), (Signal::SIGSEGV, "text"), (Signal::SIGABRT, "json")]
    {
        cluster.process(1).set_flag("--log-format", format);
        cluster.restart(1);
        cluster.ready().await;
        cluster.process(1).signal(signal);
        let exit = cluster.process(1).exited(Duration::from_secs(20)).await;
        assert_eq!(exit.signal(), Some(signal as i32));
        let log = cluster.log_tail(1);
        let line = log.lines().rfind(|line| line.contains("fatal signal")).expect(&log);
        if format == "json" {
            let line: Value = serde_json::from_str(line).unwrap();
            assert_eq!(line["fields"]["signal"], signal.as_str());
        } else {
            assert!(
                line.contains(&format!("ERROR kvdb::crash: fatal signal signal=\"{signal}\"")),
                "{line}"
            );
        }
    }
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        mod sized {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn the_leader_survives_scripts_that_exhaust_memory_and_stack() {
                let scenario = Scenario::begin("out-of-memory");
                // On a busy machine, the time limit would come first.
                let mut cluster =
                    Launch::of(3).flag("--script-time-ms", 8000).start(&scenario).await;
                let leader = cluster.leader().await;
                let term = cluster.status(leader).await.term;
                cluster.create_bucket(leader, "b", "").await;
                cluster.put_script(leader, "b", "rows", SHRINKS_TABLES).await;
                for id in cluster.ids().into_iter().cycle().take(sized(12, 100)) {
                    let reply = cluster
                        .http
                        .get(cluster.at(id, "/b/scripts/rows"))
                        .follow()
                        .expect(500)
                        .await;
                    assert!(reply.text().starts_with("script_limit: memory"), "{reply}");
                }

                scenario.phase("a syntax tree of 120,000 levels");
                let deep = format!(
                    "return {}a{}",
                    "(".repeat(250),
                    format!("{})", "+a".repeat(490)).repeat(250)
                );
                cluster.http.put(cluster.at(leader, "/b/scripts/deep"), deep).expect(400).await;

                let status = cluster.status(leader).await;
                assert_eq!((status.leader, status.term), (Some(leader), term));
                cluster.agree().await;
            }
        }
    }
}
