//! The preparation of a workload: its bucket, its scripts, the bank's accounts.

use std::time::Duration;

use super::bank::MUST;
use super::{app, scripts};
use crate::cluster::Cluster;
use crate::http::{Call, Reply};
use crate::model::{ACCOUNTS, BALANCE, account_key};
use crate::wait::{self, holds};

/// Maximum time of each step.
const LIMIT: Duration = Duration::from_secs(30);
/// Timeout of one attempt.
const ATTEMPT: Duration = Duration::from_secs(5);

/// Makes the bucket of a workload and its content, by this node. No client may use it yet: steps of unknown
/// outcome are repeated.
pub async fn setup(cluster: &Cluster, workload: &str, node: u64) -> Result<(), String> {
    let at = |path: &str| cluster.at(node, path);
    let keys = if workload == app::BUCKET {
        format!("&secret_key={}&open_writes=true", app::SECRET_KEY)
    } else {
        String::new()
    };
    let form = cluster.http.post(at("/"), format!("id={workload}{keys}"));
    let form = form.header("content-type", "application/x-www-form-urlencoded");
    // An earlier attempt may have made it.
    step(form, |reply| matches!(reply.status, 201 | 409)).await?;
    for (name, source) in scripts(workload) {
        let source = format!("{MUST}{}", source.trim_start());
        let put = cluster.http.put(at(&format!("/{workload}/scripts/{name}")), source);
        step(put.header("content-type", "text/plain"), is_done).await?;
    }
    if workload == app::BUCKET {
        step(cluster.http.put(at(app::PATH), app::push("")).bearer(app::SECRET_KEY), is_done)
            .await?;
    }
    if ["bank", app::BUCKET].contains(&workload) {
        for account in 0..ACCOUNTS {
            let path = format!("/{workload}/{}", account_key(account));
            step(cluster.http.put(at(&path), BALANCE.to_string()), is_done).await?;
        }
    }
    Ok(())
}

fn is_done(reply: &Reply) -> bool {
    matches!(reply.status, 200 | 201)
}

async fn step(call: Call, done: impl Fn(&Reply) -> bool) -> Result<(), String> {
    let call = call.timeout(ATTEMPT);
    wait::try_until(LIMIT, async || {
        let reply = call.clone().send().await.map_err(|failure| failure.reason)?;
        holds(done(&reply), || format!("setting up: {reply}"))
    })
    .await
}
