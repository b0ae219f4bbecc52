//! `kvdb watch`: the changes of a bucket, a line each, until Ctrl-C.
//!
//! Lines are printed when their write is complete. After a broken connection the watch goes on where it was,
//! so each change is printed once.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;

use crate::cli::client::{Client, ClientError, Entry, Event};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print_lines};
use crate::cli::terminal::key_encoding::{KeyForm, push_line};

/// Time between two attempts to connect again.
const PAUSE: Duration = Duration::from_millis(200);

type Result<T> = std::result::Result<T, CliError>;

#[derive(Debug, Args)]
pub(crate) struct Watch {
    /// Name of the bucket.
    bucket: String,
    /// Watch only keys that begin with this.
    #[arg(default_value = "")]
    prefix: OsString,
    /// Begin after this revision of the bucket; 0: from its beginning. Without it, begin now.
    #[arg(long, value_name = "REVISION")]
    since: Option<u64>,
    /// End after this number of changes.
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    #[command(flatten)]
    form: KeyForm,
    /// Print a JSON object on each line, with the revision and the time of expiry.
    #[arg(long, conflicts_with = "encoded")]
    json: bool,
}

/// The changes of a watch that are not printed yet, and its place.
struct Changes {
    lines: Vec<Vec<u8>>,
    left: usize,
    since: Option<u64>,
}

impl Watch {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        let prefix = self.form.read(self.prefix.clone());
        let left = self.limit.unwrap_or(usize::MAX);
        let mut changes = Changes { lines: Vec::new(), left, since: self.since };
        let mut watch = client.watch(&self.bucket, &prefix, changes.since).await?;
        if std::io::stderr().is_terminal() {
            note(&format!("watching {}; Ctrl-C ends it", self.bucket));
        }
        while changes.left > 0 {
            match watch.next().await {
                Ok(Some(event)) if event.name != "end" => self.take(&mut changes, &event)?,
                Ok(Some(event)) if is_final(&event.data) => {
                    let reason = format!("the node ended the watch: {}", event.data);
                    return Err(CliError::Other(reason));
                }
                ended => {
                    let cause = match ended {
                        Ok(Some(event)) => format!("the node ended the watch: {}", event.data),
                        Ok(None) => "the connection was closed".to_owned(),
                        Err(error) => format!("the connection failed: {error}"),
                    };
                    note(&format!("{cause}; reconnecting"));
                    changes.lines.clear();
                    watch = self.resume(client, &prefix, changes.since).await?;
                }
            }
        }
        Ok(())
    }

    /// Connects again, until a node answers.
    async fn resume(
        &self,
        client: &Client,
        prefix: &[u8],
        since: Option<u64>,
    ) -> Result<crate::cli::client::Watch> {
        loop {
            tokio::time::sleep(PAUSE).await;
            match client.watch(&self.bucket, prefix, since).await.map_err(CliError::Client) {
                Err(failure) if failure.is_retryable() => {}
                result => return result,
            }
        }
    }

    /// Keeps a change, or prints those that a write has completed.
    fn take(&self, changes: &mut Changes, event: &Event) -> Result<()> {
        let Some(id) = event.id else {
            changes.lines.push(self.line(event)?);
            return Ok(());
        };
        changes.since = Some(id);
        let lines: Vec<_> = changes.lines.drain(..).take(changes.left).collect();
        changes.left -= lines.len();
        print_lines(&lines.concat())
    }

    fn line(&self, event: &Event) -> Result<Vec<u8>> {
        let Event { name, data, .. } = event;
        if self.json {
            let fields = data.strip_prefix('{').unwrap_or(data);
            return Ok(format!("{{\"event\":\"{name}\",{fields}\n").into_bytes());
        }
        let entry = Entry::parse(data.as_bytes()).map_err(|error| {
            CliError::Client(ClientError::Malformed {
                url: self.bucket.clone(),
                cause: error.to_string(),
            })
        })?;
        let mut line = format!("{name} ").into_bytes();
        push_line(&mut line, &entry, self.form.encoded);
        Ok(line)
    }
}

/// Returns true for the reasons that connecting again does not mend.
fn is_final(end: &str) -> bool {
    ["gone", "revoked", "deleted"].iter().any(|reason| end.contains(&format!("\"{reason}\"")))
}
