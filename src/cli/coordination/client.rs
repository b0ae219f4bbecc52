//! The calls with which an operator looks at locks and work queues.

use http::Method;
use kvdb_client::Result;
use kvdb_client::internal::transport::Request;
use kvdb_engine::api::paths;
use kvdb_engine::clock::random_name;
use serde::de::DeserializeOwned;

use crate::cli::client::Client;

impl Client {
    /// Sends a request to a path below `/-/buckets/BUCKET/`, with those parameters that have a value.
    pub(crate) async fn call_below<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &[&str],
        query: &[(&str, Option<&str>)],
    ) -> Result<T> {
        let path = Vec::from_iter(
            path.iter().map(|part| paths::encode(part.as_bytes()).replace('/', "%2F")),
        );
        let query = Vec::from_iter(
            query.iter().filter_map(|(name, value)| Some(paths::pair(name, (*value)?))),
        );
        let idempotency_key = (method == Method::POST).then(random_name);
        let request =
            self.request(method, &format!("/-/buckets/{}?{}", path.join("/"), query.join("&")));
        self.transport.read_json(Request { idempotency_key, ..request }).await
    }
}
