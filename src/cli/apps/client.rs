//! The calls for apps and their hosts.

use bytes::Bytes;
use http::Method;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use kvdb_client::Result;
use kvdb_engine::api::{ErrorCode, paths};
use kvdb_engine::features::apps::api::{AppInfo, AppPush, BindHost, HostInfo, PastPush, Pushed};

use crate::cli::client::Client;

impl Client {
    /// The URL of a bucket's app.
    pub fn app_url(&self, bucket: &str) -> String {
        format!("{}/~{bucket}/", self.transport.first_url())
    }

    /// Describes a bucket's app; `None` if nothing was pushed.
    pub async fn app(&self, bucket: &str) -> Result<Option<AppInfo>> {
        let app = self.transport.read_json(self.request(Method::GET, &paths::app(bucket))).await;
        match app {
            Err(error)
                if error.code() == Some(ErrorCode::PathNotFound) && !error.is_unknown_route() =>
            {
                Ok(None)
            }
            app => app.map(Some),
        }
    }

    /// Replaces the app that has this version, or with `None`, creates one. Returns the new version.
    pub async fn push(&self, bucket: &str, push: &AppPush, replaces: Option<u64>) -> Result<u64> {
        let request = self.request(Method::PUT, &paths::app(bucket)).json(push)?;
        let request = match replaces {
            Some(version) => request.header(IF_MATCH, &format!("\"{version}\""))?,
            None => request.header(IF_NONE_MATCH, "*")?,
        };
        let pushed: Pushed = self.transport.read_json(request).await?;
        Ok(pushed.version)
    }

    /// Lists the last pushes of a bucket's app, oldest first.
    pub async fn pushes(&self, bucket: &str) -> Result<Vec<PastPush>> {
        let request = self.request(Method::GET, &paths::in_bucket(bucket, "app/history"));
        self.transport.read_json(request).await
    }

    /// Returns the content of a static file.
    pub async fn app_file(&self, bucket: &str, path: &str) -> Result<Bytes> {
        let path = format!("{}/files/{}", paths::app(bucket), paths::encode(path.as_bytes()));
        Ok(self.transport.call(self.request(Method::GET, &path)).await?.body)
    }

    /// Binds a host to a bucket, or removes it. Needs the admin key.
    pub async fn bind_host(&self, host: &str, bucket: Option<&str>) -> Result<()> {
        let request = match bucket {
            Some(bucket) => self
                .admin(Method::PUT, &paths::host(host))
                .json(&BindHost { bucket: bucket.to_owned() })?,
            None => self.admin(Method::DELETE, &paths::host(host)),
        };
        self.transport.call(request).await.map(drop)
    }

    /// Lists the bound hosts. Needs the admin key.
    pub async fn hosts(&self) -> Result<Vec<HostInfo>> {
        self.transport.read_json(self.admin(Method::GET, paths::HOSTS)).await
    }
}
