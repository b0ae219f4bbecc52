//! Starts the builds of indexes, and waits for them.

use std::collections::BTreeMap;

use kvdb_engine::features::indexes::{Definition, IndexInfo, IndexState, Rules};

use super::Result;
use crate::cli::client::{Client, retry};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::note;
use crate::cli::terminal::progress::{POLL, ProgressLine};

/// Builds the indexes that do not have these definitions yet. Staged ones wait for a push.
pub(crate) async fn create(
    client: &Client,
    bucket: &str,
    indexes: &BTreeMap<String, Definition>,
    is_staged: bool,
    default_rules: Option<Rules>,
) -> Result<()> {
    let mut started = Vec::new();
    for (name, definition) in indexes {
        let start = async || match default_rules {
            Some(rules) => client.import_index(bucket, name, definition, is_staged, rules).await,
            None => client.create_index(bucket, name, definition, is_staged).await,
        };
        started.push(retry(start).await?);
    }
    for index in started {
        let IndexInfo { name, skipped, state, .. } = wait(client, bucket, index).await?;
        // An index that a push keeps is not news.
        if skipped > 0 && !(is_staged && state == IndexState::Ready) {
            note(&format!(
                "warning: index `{name}` leaves out {skipped} records: their value is not a JSON object, or a field is an \
                 object, or a list without `each`. `kvdb index verify` names some"
            ));
        }
    }
    Ok(())
}

/// Waits until a version of an index is complete. Fails if its build does.
pub(super) async fn wait(client: &Client, bucket: &str, mut index: IndexInfo) -> Result<IndexInfo> {
    index
        .warnings
        .iter()
        .for_each(|warning| note(&format!("warning: index `{}` {warning}", index.name)));
    let (progress, name) = (ProgressLine::new(), index.name.clone());
    while index.state == IndexState::Building {
        progress.show_count(
            &format!("building index `{name}`"),
            index.scanned.unwrap_or(0),
            "records",
        );
        tokio::time::sleep(POLL).await;
        let all = retry(async || client.indexes(bucket).await).await.map_err(|error| {
            note(&format!(
                "the build of index `{name}` was not cancelled: `kvdb index list {bucket}` shows its state"
            ));
            CliError::from(error)
        })?;
        let same = all.into_iter().find(|candidate| candidate.version == index.version);
        index = same.ok_or_else(|| {
            CliError::Other(format!("index `{name}` was dropped or replaced during its build"))
        })?;
    }
    match index.error {
        Some(why) => Err(CliError::Other(format!(
            "index `{name}` cannot be built: {why}. Correct that, and run this command again"
        ))),
        None => Ok(index),
    }
}

/// An export of format 3 or earlier may name rules that nobody has asked for. This makes them the default again, and returns that.
pub(crate) fn as_default_rules(
    indexes: &mut BTreeMap<String, Definition>,
    default: Rules,
) -> Rules {
    if default == Rules::Second || indexes.values().all(|index| index.rules.is_none()) {
        return default;
    }
    for index in indexes.values_mut().filter(|index| !index.ignores_rules()) {
        index.rules = index.rules.or(Some(default)).filter(|rules| *rules != Rules::Second);
    }
    Rules::Second
}
