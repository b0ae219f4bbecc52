//! `kvdb bucket history`: when which keys changed, to find the moment to go back to.

use kvdb_engine::api::time::moment;
use serde::Deserialize;

use crate::cli::client::{Client, ClientError, Entry};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print_lines};
use crate::cli::terminal::key_encoding::push_line;

type Result<T> = std::result::Result<T, CliError>;

/// The data of the event that ends a write.
#[derive(Deserialize)]
struct Commit {
    revision: u64,
    time: Option<u64>,
}

/// Prints the last writes of a bucket that changed keys with this prefix.
pub(crate) async fn print(client: &Client, bucket: &str, prefix: &[u8], last: u64) -> Result<()> {
    let mut now = client.watch(bucket, prefix, None).await?;
    let begin = now.next().await?.and_then(|event| event.id);
    let until = begin.ok_or_else(|| CliError::Other("the node ended the watch".to_owned()))?;
    drop(now);
    let (mut back, mut since) = (last, until.saturating_sub(last));
    let mut watch = loop {
        match client.watch(bucket, prefix, Some(since)).await {
            Err(ClientError::Refused { code, .. }) if code == "revision_gone" && back > 0 => {
                // 0 is the bucket's beginning, which can be later than so many writes ago.
                if since > 0 && back == last {
                    since = 0;
                } else {
                    back /= 2;
                    since = until.saturating_sub(back);
                }
            }
            opened => break opened?,
        }
    };
    if back < last {
        note("older writes have left the log, or precede a restore: only a backup has them");
    }
    let (mut changes, mut is_empty) = (Vec::new(), true);
    while let Some(event) = watch.next().await?.filter(|event| event.name != "end") {
        if event.name == "commit" {
            let commit: Commit = serde_json::from_str(&event.data)
                .map_err(|error| CliError::Other(format!("an event: {error}")))?;
            // To the millisecond, so that `kvdb restore --at` can tell two writes apart.
            let time = commit.time.map(|time| humantime::format_rfc3339_millis(moment(time)));
            let time = time.map_or_else(String::new, |time| time.to_string());
            let head = format!("{time} revision {}\n", commit.revision);
            print_lines(&[head.as_bytes(), &std::mem::take(&mut changes)].concat())?;
            is_empty = false;
        } else if event.id.is_none() {
            let entry = Entry::parse(event.data.as_bytes())
                .map_err(|error| CliError::Other(format!("an event: {error}")))?;
            changes.extend_from_slice(format!("  {} ", event.name).as_bytes());
            push_line(&mut changes, &entry, false);
        }
        if event.id >= Some(until) {
            // Without any write in the log, the note above has said all.
            if is_empty && (back > 0 || last == 0) {
                let key = if prefix.is_empty() { "a key" } else { "a key with this prefix" };
                note(&format!(
                    "none of the last {back} writes changed {key}; --last N looks further back"
                ));
            }
            return Ok(());
        }
    }
    Err(CliError::Other(format!(
        "the history is incomplete: the node ended the watch before revision {until}; retry"
    )))
}
