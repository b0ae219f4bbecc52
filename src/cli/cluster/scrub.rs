//! `kvdb cluster check` and `kvdb cluster renew`: the members' copies of the data.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kvdb_engine::api::{DataState, MemberStatus, Status};
use kvdb_rows::progress::SCRUB;

use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{StatusLine, print};

/// Time between two looks at the members.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Time for a member to begin. One that has not by then is silent.
const BEGIN_TIME: Duration = Duration::from_secs(8);

/// Has all members check their data, and shows the results.
pub(crate) async fn check(client: &Client) -> Result<(), CliError> {
    let before = client.status().await?;
    if let Some(reason) = before
        .health
        .iter()
        .flat_map(|health| &health.reasons)
        .find(|problem| problem.kind == "quarantined")
    {
        return Err(CliError::Other(reason.message.clone()));
    }
    let before: BTreeMap<u64, Option<u64>> =
        before.members.iter().map(|member| (member.id, member.checked_index)).collect();
    let is_silent = |member: &MemberStatus| {
        member.alive == Some(false) && member.data == Some(DataState::Checking)
            || member.checked_index <= before.get(&member.id).copied().flatten()
    };
    client.check_data().await?;
    let (began, line) = (Instant::now(), StatusLine::alone());
    let status = loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let status = client.status().await?;
        let begun = status.members.iter().filter(|member| !is_silent(member));
        let done = begun.clone().filter(|member| member.data != Some(DataState::Checking)).count();
        let all_have_begun = begun.clone().count() == status.members.len();
        if done == begun.count() && (all_have_begun || began.elapsed() > BEGIN_TIME) {
            break status;
        }
        let tasks = status.members.iter().flat_map(|member| &member.progress);
        let slowest = tasks.filter(|task| task.task == SCRUB).max_by_key(|task| task.seconds_left);
        let slowest = slowest.map(|task| format!("; slowest {task}")).unwrap_or_default();
        line.show(&format!("{done} of {} members are done{slowest}", status.members.len()));
    };
    drop(line);
    print(results(&status, is_silent).as_bytes())?;
    let differs = |member: &&MemberStatus| {
        matches!(member.data, Some(DataState::Damaged | DataState::Unclear))
    };
    match status.members.iter().find(differs) {
        None => match status.members.iter().find(|member| is_silent(member)) {
            None => Ok(()),
            Some(MemberStatus { id, .. }) => Err(CliError::Other(format!(
                "node {id} did not respond: start or upgrade it, or read in its log why it cannot check its data"
            ))),
        },
        Some(MemberStatus { id, url, data: Some(DataState::Damaged), .. }) => {
            Err(CliError::Other(format!(
                "the data of node {id} is corrupt: resync it with `kvdb cluster renew{}`. If another node was started from an old copy \
                 of its disk, first save this one's data with `kvdb bucket export --quarantined`",
                client.at(url).printed_options()
            )))
        }
        Some(_) => Err(CliError::Other(
            "the data is damaged or differs, and no sound majority agrees: the nodes' logs say where. Before you restart any node, stop the \
             clients and run `kvdb backup create` with a new store. See docs/guides/recovery.md".to_owned(),
        )),
    }
}

fn results(status: &Status, is_silent: impl Fn(&MemberStatus) -> bool) -> String {
    let mut text = format!("{:<6}data\n", "id");
    for member in &status.members {
        let data = match member.data {
            Some(data) if !is_silent(member) => data.to_string(),
            _ => "no answer".to_owned(),
        };
        text += &format!("{:<6}{data}\n", member.id);
    }
    text
}

/// Has the server get a new copy of the data, and waits until it has it.
pub(crate) async fn resync(client: &Client) -> Result<(), CliError> {
    let mut status = client.renew_data().await?;
    let (began, line) = (Instant::now(), StatusLine::alone());
    let own_data = |status: &Status| {
        status
            .members
            .iter()
            .find(|member| member.id == status.node_id)
            .and_then(|member| member.data)
    };
    while own_data(&status) == Some(DataState::Renewing) {
        let seconds = began.elapsed().as_secs();
        let node = status.members.iter().find(|member| member.id == status.node_id);
        let task = node.and_then(|node| node.progress.first());
        let progress = task.map_or(format!("{seconds} s"), ToString::to_string);
        line.show(&format!("resyncing node {}, {progress}", status.node_id));
        tokio::time::sleep(LOOK_EVERY).await;
        status = client.status().await?;
    }
    drop(line);
    if let Some(why) = &status.renewal_failure {
        return Err(CliError::Other(format!("node {} has no new copy: {why}", status.node_id)));
    }
    print(format!("node {} has a new copy of the data\n", status.node_id).as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_without_a_new_result_did_not_answer() {
        let member = |id, data| MemberStatus { id, data, ..MemberStatus::default() };
        let members = vec![
            member(1, Some(DataState::Sound)),
            member(2, None),
            member(3, Some(DataState::Damaged)),
        ];
        let status: Status = serde_json::from_value(serde_json::json!({
            "cluster_id": "c", "node_id": 1, "state": "leader", "leader": 1, "leader_url": null, "term": 1,
            "last_log_index": 1, "committed_index": 1, "applied_index": 1, "snapshot_index": 0, "purged_index": 0,
            "members": members,
        }))
        .unwrap();
        assert_eq!(
            results(&status, |_| false),
            "id    data\n1     sound\n2     no answer\n3     damaged\n"
        );
        assert_eq!(
            results(&status, |member| member.id == 1).lines().nth(1),
            Some("1     no answer")
        );
    }
}
