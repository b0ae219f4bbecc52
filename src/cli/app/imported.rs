//! Restores the app of an export. Its scripts were uploaded singly before, with their versions.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::upload::Upload;
use crate::api::app::{AppInfo, AppPush};
use crate::cli::failure::Failure;
use crate::client::Client;
use crate::kv::AppConfig;

pub(crate) struct ImportedApp<'a> {
    info: AppInfo,
    upload: Upload<'a>,
}

impl<'a> ImportedApp<'a> {
    pub(crate) fn new(client: &'a Client, bucket: &'a str, info: AppInfo) -> Self {
        // Without `main`, no request runs on a part of the keys.
        let config = AppConfig { callable: info.config.callable.clone(), ..AppConfig::default() };
        let interim = AppPush { config, files: Default::default(), ..AppPush::from(&info) };
        ImportedApp { info, upload: Upload::new(client, bucket, None, interim) }
    }

    pub(crate) fn is_private(&self, script: &str) -> bool {
        self.info.scripts.contains_key(script) && !self.info.config.callable.contains_key(script)
    }

    pub(crate) async fn add_file(&mut self, path: &str, base64: &str) -> Result<(), Failure> {
        let content = BASE64_STANDARD.decode(base64);
        let content = content
            .map_err(|error| Failure::Other(format!("file {path:?} of the export: {error}")))?;
        self.upload
            .add(path, &content, self.info.files.get(path).map(|file| file.content_type.clone()))
            .await
    }

    pub(crate) async fn finish(self) -> Result<(), Failure> {
        self.upload.finish(&AppPush::from(&self.info)).await.map(drop)
    }
}
