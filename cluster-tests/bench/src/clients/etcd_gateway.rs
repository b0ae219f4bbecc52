//! Client of etcd's HTTP gateway, which takes JSON with keys and values in base64. The row `outage` uses it, so that one
//! writer with the same timeouts and failover serves both databases.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kvdb::cli::bench::generator::http::{Request, RequestGenerator, Response};

use super::input::{RandomData, key};

/// Requests that set random keys.
pub struct GatewayPuts {
    keys: u64,
    random: RandomData,
}

impl GatewayPuts {
    /// Chooses among this number of keys.
    pub fn new(keys: u64, random: RandomData) -> Self {
        GatewayPuts { keys, random }
    }
}

impl RequestGenerator for GatewayPuts {
    fn next_request(&mut self, _serial: u64, request: &mut Request) {
        request.method = "POST";
        request.path.push_str("/v3/kv/put");
        let key = key(self.random.below(self.keys));
        request.body.extend_from_slice(put(&key, self.random.value()).as_bytes());
    }

    fn check_response(&mut self, answer: &Response<'_>) -> Result<(), String> {
        check(answer)
    }
}

/// Returns the body of a request that sets a key.
pub fn put(key: &str, value: &str) -> String {
    format!(r#"{{"key":"{}","value":"{}"}}"#, STANDARD.encode(key), STANDARD.encode(value))
}

/// Checks the answer to a PUT, which contains the new revision.
///
/// # Errors
/// The answer, if it is another one.
pub fn check(answer: &Response<'_>) -> Result<(), String> {
    answer.expect(200)?;
    let body = String::from_utf8_lossy(answer.body);
    if body.contains(r#""revision""#) { Ok(()) } else { Err(format!("etcd: {body}")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn put_is_json_in_base64() {
        assert_eq!(put("k1", "hello"), r#"{"key":"azE=","value":"aGVsbG8="}"#);
        let mut request = Request::default();
        GatewayPuts::new(1, RandomData::new(1, 1)).next_request(0, &mut request);
        assert_eq!((request.method, request.path.as_str()), ("POST", "/v3/kv/put"));
        let body: serde_json::Value = serde_json::from_slice(&request.body).unwrap();
        assert_eq!(body["key"], STANDARD.encode(key(0)));
    }
}
