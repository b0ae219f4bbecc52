//! The JSON bodies of apps and hosts.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::features::apps::app_config::AppConfig;
pub use crate::features::apps::push::AppInfo;
pub use crate::features::apps::push_history::PastPush;

/// Maximum size of a push as JSON, in bytes: a log entry in base64, and the hashes of unchanged files.
pub const PUSH_BYTES_MAX: usize = 13 << 20;
/// Maximum size of its message, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 1024;

/// A whole app. Scripts and files of the previous push that it lacks are removed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AppPush {
    /// The settings.
    #[serde(default)]
    pub config: AppConfig,
    /// The scripts by name.
    pub scripts: BTreeMap<String, PushedScript>,
    /// The static files by path.
    pub files: BTreeMap<String, PushedFile>,
    /// A description, such as the commit.
    #[serde(default)]
    pub message: String,
}

/// A script of a push: `source` or `sha256`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PushedScript {
    /// The source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// The SHA-256 of the source that is stored under this name, in hex.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
}

/// A file of a push: `base64` or `sha256`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct PushedFile {
    /// The content.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base64: Option<String>,
    /// The SHA-256 of the content that is stored under this path, in hex.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// The media type. Default: the stored one, or one that the extension suggests.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
}

impl PushedScript {
    /// A script that the bucket has already.
    pub fn stored(sha256: &str) -> Self {
        PushedScript { source: None, sha256: Some(sha256.to_owned()) }
    }
}

impl PushedFile {
    /// A file with its content.
    pub fn new(content: &[u8]) -> Self {
        PushedFile { base64: Some(BASE64_STANDARD.encode(content)), ..PushedFile::default() }
    }

    /// A file that the bucket has already.
    pub fn stored(sha256: &str) -> Self {
        PushedFile { sha256: Some(sha256.to_owned()), ..PushedFile::default() }
    }
}

impl From<&AppInfo> for AppPush {
    /// The push that changes nothing.
    fn from(app: &AppInfo) -> Self {
        AppPush {
            config: app.config.clone(),
            scripts: app
                .scripts
                .iter()
                .map(|(name, script)| (name.clone(), PushedScript::stored(&script.sha256)))
                .collect(),
            files: app
                .files
                .iter()
                .map(|(path, file)| (path.clone(), PushedFile::stored(&file.sha256)))
                .collect(),
            message: app.message.clone(),
        }
    }
}

/// The response to a push.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Pushed {
    /// The version of the app. A push that changes nothing keeps it.
    pub version: u64,
}

/// The body of `PUT /-/hosts/HOST`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BindHost {
    /// The bucket whose app the host serves.
    #[schemars(pattern(r"^[A-Za-z0-9_-]{1,64}$"))]
    pub bucket: String,
}

/// A bound host.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct HostInfo {
    /// Its name.
    pub host: String,
    /// Its bucket; absent once that is deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
}
