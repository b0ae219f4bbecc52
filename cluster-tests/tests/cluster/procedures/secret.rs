//! The exchange of the cluster secret, and the way back.

use std::fs;

use cluster_tests::launch::{CLUSTER_SECRET, Launch};
use cluster_tests::tools::sized;

use super::Trial;

const NEW_SECRET: &str = "new-secret-of-the-tests";

/// Restarts each node with these secrets, the leader first.
async fn round(trial: &mut Trial, phase: &str, secret: &str, other: Option<&str>) {
    trial.scenario.phase(phase);
    let file = trial.scenario.dir().join(format!("{secret}-{}.toml", other.unwrap_or("alone")));
    let entry = other.map(|other| format!("other-cluster-secret = \"{other}\"\n"));
    fs::write(&file, entry.unwrap_or_default()).unwrap();
    for id in trial.leader_first().await {
        trial
            .restart(id, |cluster| {
                let process = cluster.process(id);
                process.set_flag("--cluster-secret", secret);
                process.set_flag("--config", &file.display().to_string());
            })
            .await;
    }
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        mod sized {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn the_cluster_secret_is_exchanged_one_node_after_the_other() {
                let mut trial = Trial::begin_draining("secret", Launch::of(3)).await;
                round(
                    &mut trial,
                    "the nodes learn the new secret",
                    CLUSTER_SECRET,
                    Some(NEW_SECRET),
                )
                .await;
                trial.scenario.phase("a node that knows only the new secret joins");
                trial.cluster.add_node(4, NEW_SECRET);
                trial.cluster.ready().await;
                round(&mut trial, "the nodes forget the old secret", NEW_SECRET, None).await;
                if sized(false, true) {
                    round(&mut trial, "the way back: both", NEW_SECRET, Some(CLUSTER_SECRET)).await;
                    round(&mut trial, "the old secret alone", CLUSTER_SECRET, None).await;
                }
                trial.end().await;
            }
        }
    }
}
