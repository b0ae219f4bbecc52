//! `kvdb cluster compact` and `kvdb cluster reset-time`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use kvdb_engine::api::maintenance::{Compact, Compaction, TimeReset};
use kvdb_engine::api::time::show;

use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{StatusLine, note, print};

const POLL: Duration = Duration::from_millis(500);
/// A member that reports no compaction for this time has stopped or restarted.
const SILENCE_MAX: Duration = Duration::from_secs(10);

pub(super) async fn compact(client: &Client, ignore_backup: bool) -> Result<(), CliError> {
    let (index, line) =
        (client.compact(Compact { ignore_backup }).await?.index, StatusLine::alone());
    let (mut all_heard_at, mut told) = (Instant::now(), BTreeSet::new());
    let failed = |id, why: &str| {
        CliError::Other(format!(
            "node {id} may still have deleted values, because {why}. Run the command again"
        ))
    };
    loop {
        tokio::time::sleep(POLL).await;
        let (members, mut steps, mut silent) = (client.status().await?.members, Vec::new(), None);
        for member in &members {
            match member.compaction.as_ref().filter(|compaction| compaction.index >= index) {
                Some(Compaction { failure: Some(why), .. }) => return Err(failed(member.id, why)),
                Some(Compaction { step: None, .. }) => {}
                Some(Compaction { step: Some(step), .. }) if member.alive == Some(true) => {
                    // A wait may need the operator, who sees no status line in a log.
                    if step.starts_with("waits") && told.insert(step.clone()) {
                        note(&format!("node {} {step}", member.id));
                    }
                    steps.push(format!("node {} {step}", member.id));
                }
                _ => silent = Some(member.id),
            }
        }
        match (silent, steps.first()) {
            (Some(id), _) if all_heard_at.elapsed() > SILENCE_MAX => {
                return Err(failed(id, "it has stopped or restarted"));
            }
            (Some(_), _) => {}
            (None, Some(step)) => {
                all_heard_at = Instant::now();
                line.show(&format!(
                    "{} of {} members are done; {step}",
                    members.len() - steps.len(),
                    members.len()
                ));
            }
            (None, None) => break,
        }
    }
    drop(line);
    print(b"all members have erased their deleted, overwritten and expired values\n")
}

pub(super) async fn reset_time(client: &Client) -> Result<(), CliError> {
    let (mut buckets, mut more, line) = (BTreeMap::new(), true, StatusLine::alone());
    while more {
        line.show(&format!("{} buckets are done", buckets.len()));
        let resets = client.reset_times().await?;
        buckets.extend(resets.buckets.into_iter().map(|reset| (reset.bucket.clone(), reset)));
        more = resets.more;
    }
    drop(line);
    if buckets.is_empty() {
        return print(b"no bucket is ahead of the clock\n");
    }
    for TimeReset { bucket, time, deadlines, failure } in buckets.values() {
        let (name, time) = (if bucket.is_empty() { "(cluster)" } else { bucket }, show(*time));
        let text = match failure {
            Some(why) => format!("{name}: still at {time}: {why}\n"),
            None => {
                format!("{name}: reset from {time}; {deadlines} deadlines remain after that time\n")
            }
        };
        print(text.as_bytes())?;
    }
    note(
        "Keys, tokens, locks and delayed jobs that were written meanwhile keep their late deadlines. Keep this output: docs/guides/recovery.md shows how to find them by these times.",
    );
    match buckets.values().all(|reset| reset.failure.is_none()) {
        true => Ok(()),
        false => Err(CliError::Other(
            "some buckets are still ahead: remove the cause, and run the command again".to_owned(),
        )),
    }
}
