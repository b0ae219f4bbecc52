//! The calls for apps, their logs, secrets and hosts.

use bytes::Bytes;
use http::header::{IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, Method};
use kvdb_client::Result;
use kvdb_client::internal::transport::{Request, Response, text};
use kvdb_core::api::ErrorCode;
use kvdb_core::api::app::{AppInfo, AppPush, BindHost, DryRunRequest, HostInfo, PastPush, Pushed};
use kvdb_core::api::logs::LogEntry;
use kvdb_core::api::paths;

use super::Client;

/// Selects log entries.
#[derive(Clone, Debug, Default)]
pub struct LogQuery {
    /// Only those of this script.
    pub script: Option<String>,
    /// Only those of this request.
    pub request: Option<String>,
    /// Only those of this level or a higher one.
    pub level: Option<String>,
    /// Only those with this text.
    pub contains: Option<String>,
    /// Reads the attempts of jobs instead of the log.
    pub job_runs: bool,
    /// Without a cursor: only the last ones.
    pub limit: Option<usize>,
    /// Only those after an earlier page.
    pub cursor: Option<String>,
}

impl Client {
    /// Returns the next log entries, and advances the cursor. Also returns false if a node is missing.
    pub async fn logs(&self, bucket: &str, query: &mut LogQuery) -> Result<(Vec<LogEntry>, bool)> {
        let limit = query.limit.map(|limit| limit.to_string());
        let source =
            if query.job_runs { paths::in_bucket(bucket, "runs") } else { paths::logs(bucket) };
        let mut path = format!("{source}?format=json");
        for (name, value) in [
            ("script", &query.script),
            ("request", &query.request),
            ("level", &query.level),
            ("contains", &query.contains),
            ("limit", &limit),
            ("cursor", &query.cursor),
        ] {
            path.extend(value.iter().map(|value| format!("&{}", paths::pair(name, value))));
        }
        let response = self.transport.call(self.request(Method::GET, &path)).await?;
        let entries = serde_json::from_slice(&response.body)
            .map_err(|error| self.transport.malformed(error))?;
        query.cursor = text(&response.headers, paths::CURSOR).map(str::to_owned);
        Ok((entries, !response.headers.contains_key(paths::TRUNCATED)))
    }

    /// Runs a source with a request, and keeps nothing. Returns a [`DryRun`](kvdb_core::api::DryRun) in JSON.
    pub async fn try_request(&self, bucket: &str, tried: &DryRunRequest) -> Result<Bytes> {
        let request = self.request(Method::POST, &paths::dry_run(bucket)).json(tried)?;
        Ok(self.transport.call(request).await?.body)
    }

    /// Sends any request once, as a browser would, and returns any response. Of a watch, it reads the opening.
    pub async fn send_raw(
        &self,
        method: Method,
        path: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Response> {
        self.transport.send_raw(&Request { headers, body, ..self.request(method, path) }).await
    }

    /// The URL of a bucket's app.
    pub fn app_url(&self, bucket: &str) -> String {
        format!("{}/~{bucket}/", self.transport.first_url())
    }

    /// The URL below which a bucket's scripts are called.
    pub fn scripts_url(&self, bucket: &str) -> String {
        format!("{}{}", self.transport.first_url(), paths::scripts(bucket))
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

    /// Sets a secret, or deletes it.
    pub async fn set_secret(&self, bucket: &str, name: &str, value: Option<Bytes>) -> Result<()> {
        let method = if value.is_some() { Method::PUT } else { Method::DELETE };
        let request = Request {
            body: value.unwrap_or_default(),
            ..self.request(method, &paths::secret(bucket, name))
        };
        self.transport.call(request).await.map(drop)
    }

    /// Lists the names of a bucket's secrets.
    pub async fn secrets(&self, bucket: &str) -> Result<Vec<String>> {
        self.transport.read_json(self.request(Method::GET, &paths::secret(bucket, ""))).await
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
