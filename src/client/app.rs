//! The calls for apps, secrets and hosts.

use bytes::Bytes;
use http::Method;
use http::header::{IF_MATCH, IF_NONE_MATCH};

use super::Client;
use super::error::{ClientError, Result};
use super::transport::Request;
use crate::api::app::{AppInfo, AppPush, BindHost, HostInfo, Pushed};
use crate::api::paths;

impl Client {
    /// The URL of a bucket's app.
    #[must_use]
    pub fn app_url(&self, bucket: &str) -> String {
        format!("{}/~{bucket}/", self.transport.first_url())
    }

    /// Describes a bucket's app; `None` if nothing was pushed.
    pub async fn app(&self, bucket: &str) -> Result<Option<AppInfo>> {
        let app = self.transport.read_json(self.request(Method::GET, &paths::app(bucket))).await;
        match app.map_err(name_older_version) {
            Err(ClientError::Refused { code, .. }) if code == "path_not_found" => Ok(None),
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
        let pushed: Pushed = self.transport.read_json(request).await.map_err(name_older_version)?;
        Ok(pushed.version)
    }

    /// Returns the content of a static file.
    pub async fn app_file(&self, bucket: &str, path: &str) -> Result<Bytes> {
        let path = format!("{}/files/{}", paths::app(bucket), paths::encode(path.as_bytes()));
        Ok(self.transport.call(self.request(Method::GET, &path)).await?.body)
    }

    /// Sets a secret, or deletes it.
    pub async fn set_secret(&self, bucket: &str, name: &str, value: Option<Bytes>) -> Result<()> {
        let method = if value.is_some() { Method::PUT } else { Method::DELETE };
        let request = Request {
            body: value.unwrap_or_default(),
            ..self.request(method, &paths::secret(bucket, name))
        };
        self.transport.call(request).await.map(drop).map_err(name_older_version)
    }

    /// Lists the names of a bucket's secrets.
    pub async fn secrets(&self, bucket: &str) -> Result<Vec<String>> {
        self.transport
            .read_json(self.request(Method::GET, &paths::secret(bucket, "")))
            .await
            .map_err(name_older_version)
    }

    /// Binds a host to a bucket, or removes it. Needs the admin key.
    pub async fn bind_host(&self, host: &str, bucket: Option<&str>) -> Result<()> {
        let request = match bucket {
            Some(bucket) => self
                .admin(Method::PUT, &paths::host(host))
                .json(&BindHost { bucket: bucket.to_owned() })?,
            None => self.admin(Method::DELETE, &paths::host(host)),
        };
        self.transport.call(request).await.map(drop).map_err(name_older_version)
    }

    /// Lists the bound hosts. Needs the admin key.
    pub async fn hosts(&self) -> Result<Vec<HostInfo>> {
        self.transport
            .read_json(self.admin(Method::GET, paths::HOSTS))
            .await
            .map_err(name_older_version)
    }
}

/// An older node reports a missing path, where a newer one would name the app, secret or host.
fn name_older_version(error: ClientError) -> ClientError {
    match error {
        ClientError::Refused { status, message, applied, .. }
            if message.starts_with("no such path") =>
        {
            let message =
                "this node knows no apps: upgrade all nodes to 0.3. Or --url names a bound host"
                    .to_owned();
            ClientError::Refused { status, code: String::new(), message, applied }
        }
        other => other,
    }
}
