//! Sends an app. Files that exceed one log entry go ahead in pushes of their own.

use kvdb_engine::clock::random_name;
use kvdb_engine::features::apps::api::{AppPush, PushedFile};
use kvdb_engine::features::indexes::Rules;
use kvdb_engine::values::limits::FILE_BYTES_MAX;

use super::changes::{Kind, compare, describe};
use super::folder::{CONFIG, Folder, sha256, shown};
use crate::cli::client::{Client, Retry};
use crate::cli::indexes::builds;
use crate::cli::terminal::error::CliError;

/// Bytes that a file's path, type and hashes may add to a push.
const FILE_OVERHEAD: usize = 512;

/// Makes a local node's app equal to a folder of any size. Returns the paths that changed.
pub(super) async fn synchronize(
    client: &Client,
    bucket: &str,
    folder: &Folder,
) -> Result<Vec<String>, CliError> {
    let stored = client.app(bucket).await?;
    let (version, stored) = (stored.as_ref().map(|app| app.version), stored.unwrap_or_default());
    let changes = compare(folder, &stored);
    let config = (folder.config != stored.config).then(|| CONFIG.to_owned());
    let paths: Vec<_> =
        config.into_iter().chain(changes.iter().map(|change| shown(&change.path()))).collect();
    if paths.is_empty() && version.is_some() {
        return Ok(paths);
    }
    let is_large = changes
        .iter()
        .flat_map(|change| change.local)
        .map(|local| local.content.len())
        .sum::<usize>()
        > FILE_BYTES_MAX / 2;
    let (ahead, rest): (Vec<_>, Vec<_>) =
        changes.iter().partition(|change| is_large && change.kind == Kind::File);
    let mut upload = Upload::new(client, bucket, version, AppPush::from(&stored));
    for (path, local) in ahead.iter().filter_map(|change| Some((change.name, change.local?))) {
        upload.add(path, &local.content, None).await?;
    }
    upload.finish(&describe(folder, &stored, rest.into_iter()), None).await?;
    Ok(paths)
}

/// A series of pushes, each of which replaces the one before.
pub(crate) struct Upload<'u> {
    client: &'u Client,
    bucket: &'u str,
    version: Option<u64>,
    /// The app that is served meanwhile, with the files that were added.
    interim: AppPush,
    /// The paths and hashes of those that are not sent yet, and their size.
    pending: Vec<(String, String)>,
    pending_bytes: usize,
}

impl<'u> Upload<'u> {
    pub(crate) fn new(
        client: &'u Client,
        bucket: &'u str,
        version: Option<u64>,
        interim: AppPush,
    ) -> Self {
        Upload { client, bucket, version, interim, pending: Vec::new(), pending_bytes: 0 }
    }

    /// Adds a file to the interim app.
    pub(crate) async fn add(
        &mut self,
        path: &str,
        content: &[u8],
        content_type: Option<String>,
    ) -> Result<(), CliError> {
        if self.pending_bytes + content.len() > FILE_BYTES_MAX {
            self.flush().await?;
        }
        self.interim
            .files
            .insert(path.to_owned(), PushedFile { content_type, ..PushedFile::new(content) });
        self.pending.push((path.to_owned(), sha256(content)));
        self.pending_bytes += content.len() + FILE_OVERHEAD;
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), CliError> {
        if !self.pending.is_empty() {
            self.version = Some(self.send(&self.interim).await?);
            self.interim.files.extend(
                self.pending.drain(..).map(|(path, hash)| (path, PushedFile::stored(&hash))),
            );
            self.pending_bytes = 0;
        }
        Ok(())
    }

    /// Pushes the final app, which may name the added files by hash, once its indexes are built. Returns its version.
    pub(crate) async fn finish(
        mut self,
        app: &AppPush,
        default_rules: Option<Rules>,
    ) -> Result<u64, CliError> {
        self.flush().await?;
        // After the interim pushes, which would drop them again.
        builds::create(self.client, self.bucket, &app.config.indexes, true, default_rules).await?;
        self.send(app).await
    }

    async fn send(&self, app: &AppPush) -> Result<u64, CliError> {
        let client = self.client.with_idempotency_key(Some(random_name()));
        let mut retry = Retry::default();
        let sent = retry.run(async || client.push(self.bucket, app, self.version).await).await;
        sent.map_err(CliError::from).map_err(|failure| match retry.was_unknown() {
            true => CliError::Unknown(format!(
                "the push may or may not be applied: run it again ({failure})"
            )),
            false => failure,
        })
    }
}
