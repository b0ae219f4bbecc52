//! The calls for a bucket's log and secrets, dry runs and raw requests.

use bytes::Bytes;
use http::{HeaderMap, Method};
use kvdb_client::Result;
use kvdb_client::internal::transport::{Request, Response, text};
use kvdb_engine::api::dry_run::DryRunRequest;
use kvdb_engine::api::logs::LogEntry;
use kvdb_engine::api::paths;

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

    /// The URL below which a bucket's scripts are called.
    pub fn scripts_url(&self, bucket: &str) -> String {
        format!("{}{}", self.transport.first_url(), paths::scripts(bucket))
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

    /// Runs a source with a request, and keeps nothing. Returns a [`DryRun`](kvdb_engine::api::DryRun) in JSON.
    pub async fn try_request(&self, bucket: &str, tried: &DryRunRequest) -> Result<Bytes> {
        let request = self.request(Method::POST, &paths::dry_run(bucket)).json(tried)?;
        Ok(self.transport.call(request).await?.body)
    }
}
