//! Client of KVdb's HTTP interface.

use std::fmt::Write as _;

use kvdb::cli::bench::generator::http::{
    Connection, HttpClient, LineClient, LineGenerator, Request, RequestGenerator, Response,
};
use kvdb_replica::tls::ClientTls;

use super::input::{Operation, RandomData, VALUE_BYTES, account, key, sized_key};

/// The bucket with values.
pub const VALUES: &str = "bench";
/// The bucket with accounts and scripts.
pub const BANK: &str = "bank";

/// Moves an amount between two accounts, if the first holds enough. The other databases run the same
/// transfer.
pub const TRANSFER: &str = r#"
local from, to, amount = kvdb.var.from, kvdb.var.to, tonumber(kvdb.var.amount)
local have, there = tonumber((kvdb.get(from))), tonumber((kvdb.get(to)))
if not have or not there or have < amount then
  kvdb.abort(409, "cannot be moved")
end
local err = kvdb.set(from, have - amount) or kvdb.set(to, there + amount)
if err then
  kvdb.abort(500, err)
end
kvdb.print(1)
"#;

/// Creates the requests of a client, and checks the answers.
pub struct KvdbRequests {
    bucket: &'static str,
    operation: Operation,
    random: RandomData,
}

impl KvdbRequests {
    /// Creates requests for an operation, in the bucket that holds its keys.
    pub fn new(operation: Operation, random: RandomData) -> Self {
        KvdbRequests { bucket: bucket_of(operation), operation, random }
    }
}

/// Returns the bucket that holds the keys of an operation.
fn bucket_of(operation: Operation) -> &'static str {
    match operation {
        Operation::Transfer(_) | Operation::HotTransfer(_) | Operation::Script(..) => BANK,
        Operation::Put(_) | Operation::PutOnce(_) | Operation::PutSized(..) | Operation::Get(_) => {
            VALUES
        }
    }
}

fn transfer_path((from, to): (u64, u64)) -> String {
    format!("/{BANK}/scripts/transfer?from={}&to={}&amount=1", account(from), account(to))
}

impl RequestGenerator for KvdbRequests {
    fn next_request(&mut self, _serial: u64, request: &mut Request) {
        let bucket = self.bucket;
        let path = match self.operation {
            Operation::Put(keys) | Operation::PutOnce(keys) => {
                if matches!(self.operation, Operation::PutOnce(_)) {
                    let _ = write!(request.headers, "idempotency-key: {}\r\n", self.random.uuid());
                }
                request.method = "PUT";
                request.body.extend_from_slice(self.random.value().as_bytes());
                format!("/{bucket}/{}", key(self.random.below(keys)))
            }
            Operation::PutSized(keys, bytes) => {
                request.method = "PUT";
                request.body.extend_from_slice(self.random.value_of(bytes).as_bytes());
                format!("/{bucket}/{}", sized_key(self.random.below(keys)))
            }
            Operation::Get(keys) => format!("/{bucket}/{}", key(self.random.below(keys))),
            Operation::Transfer(accounts) => {
                request.method = "POST";
                transfer_path(self.random.pair(accounts))
            }
            Operation::HotTransfer(hot) => {
                request.method = "POST";
                transfer_path((hot, self.random.below(hot)))
            }
            Operation::Script(name, keys) => {
                request.method = "POST";
                format!("/{bucket}/scripts/{name}?id={name}:{}", key(self.random.below(keys)))
            }
        };
        request.path.push_str(&path);
    }

    fn check_response(&mut self, answer: &Response<'_>) -> Result<(), String> {
        answer.expect(200)?;
        let right = match self.operation {
            Operation::Put(_) | Operation::PutSized(..) => true,
            Operation::PutOnce(_) => answer.header("idempotency-replayed").is_none(),
            Operation::Get(_) => answer.body.len() == VALUE_BYTES,
            Operation::Transfer(_) | Operation::HotTransfer(_) | Operation::Script(..) => {
                answer.body == b"1"
            }
        };
        let said = || format!("an answer of {} bytes that says something else", answer.body.len());
        if right { Ok(()) } else { Err(said()) }
    }
}

impl LineGenerator for KvdbRequests {
    /// Writes a call as a line; only PUTs, transfers and `Script` calls are sent that way.
    fn next_line(&mut self, _serial: u64, text: &mut String) {
        let (from, to) = match self.operation {
            Operation::Transfer(accounts) => self.random.pair(accounts),
            Operation::HotTransfer(hot) => (hot, self.random.below(hot)),
            Operation::Script(name, keys) => {
                let key = key(self.random.below(keys));
                let _ = write!(text, r#"{{"run":"{name}","params":{{"id":"{name}:{key}"}}}}"#);
                return;
            }
            Operation::PutOnce(keys) => {
                let (key, once) = (key(self.random.below(keys)), self.random.uuid());
                let _ = write!(
                    text,
                    r#"{{"set":"{key}","value":"{}","idempotency_key":"{once}"}}"#,
                    self.random.value()
                );
                return;
            }
            Operation::Put(keys) | Operation::PutSized(keys, _) | Operation::Get(keys) => {
                let key = key(self.random.below(keys));
                // Writing to memory cannot fail, and neither keys nor values need an escape.
                let _ = write!(text, r#"{{"set":"{key}","value":"{}"}}"#, self.random.value());
                return;
            }
        };
        let (from, to) = (account(from), account(to));
        let _ = write!(
            text,
            r#"{{"run":"transfer","params":{{"from":"{from}","to":"{to}","amount":1}}}}"#
        );
    }

    fn check_line(&mut self, line: &[u8]) -> Result<(), String> {
        let is_script = bucket_of(self.operation) == BANK;
        let right = line.starts_with(br#"{"status":200"#)
            && (!is_script || line.ends_with(br#""body":"1"}"#));
        if right { Ok(()) } else { Err(String::from_utf8_lossy(line).into_owned()) }
    }
}

/// Connects a client that has many calls in one request.
pub async fn connect_stream(
    urls: &[String],
    index: usize,
    requests: KvdbRequests,
) -> Result<LineClient<KvdbRequests>, String> {
    let path = format!("/{}/scripts/", requests.bucket);
    Ok(LineClient::new(Connection::new(urls, index, &[]).await?, path, requests))
}

/// Connects a client to one of the nodes: clients are spread over the nodes by their index.
pub async fn connect(
    urls: &[String],
    tls: &ClientTls,
    index: usize,
    requests: KvdbRequests,
) -> Result<HttpClient<KvdbRequests>, String> {
    let connection = Connection::with_tls(urls, index, &[], tls.clone()).await?;
    Ok(HttpClient::new(connection, requests))
}

/// Returns the body of a transaction that sets keys.
pub fn transaction(sets: impl Iterator<Item = (String, String)>) -> String {
    let sets: Vec<String> =
        sets.map(|(key, value)| format!(r#"{{"set":"{key}","value":"{value}"}}"#)).collect();
    format!(r#"{{"txn":[{}]}}"#, sets.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn requested(operation: Operation) -> Request {
        let mut request = Request::default();
        request.clear();
        KvdbRequests::new(operation, RandomData::new(1, 1)).next_request(0, &mut request);
        request
    }

    #[test]
    fn requests_match_the_api_reference() {
        let put = requested(Operation::Put(1));
        assert_eq!((put.method, put.path.as_str()), ("PUT", "/bench/k000000000000000"));
        assert_eq!(put.body.len(), VALUE_BYTES);
        assert_eq!(requested(Operation::Get(1)).method, "GET");
        let transfer = requested(Operation::Transfer(2));
        assert!(transfer.path.starts_with("/bank/scripts/transfer?from=a0000"), "{transfer:?}");
        assert_eq!(
            requested(Operation::HotTransfer(1)).path,
            "/bank/scripts/transfer?from=a000000000000001&to=a000000000000000&amount=1"
        );
    }

    #[test]
    fn lines_match_the_api_reference() {
        let line = |operation| {
            let mut text = String::new();
            KvdbRequests::new(operation, RandomData::new(1, 1)).next_line(0, &mut text);
            serde_json::from_str::<serde_json::Value>(&text).unwrap()
        };
        let put = line(Operation::Put(1));
        assert_eq!(put["set"], "k000000000000000");
        assert_eq!(put["value"].as_str().unwrap().len(), VALUE_BYTES);
        let transfer = line(Operation::Transfer(2));
        assert_eq!(
            (transfer["run"].as_str(), transfer["params"]["amount"].as_u64()),
            (Some("transfer"), Some(1))
        );
        let mut requests = KvdbRequests::new(Operation::Transfer(2), RandomData::new(1, 1));
        assert!(
            requests
                .check_line(br#"{"status":200,"applied":"yes","revision":8,"body":"1"}"#)
                .is_ok()
        );
        assert!(requests.check_line(br#"{"status":409,"applied":"no","body":"1"}"#).is_err());
    }

    #[test]
    fn transaction_is_json() {
        let sets = [("a".to_owned(), "1".to_owned()), ("b".to_owned(), "x-_".to_owned())];
        let body: serde_json::Value = serde_json::from_str(&transaction(sets.into_iter())).unwrap();
        assert_eq!(body["txn"][1]["set"], "b");
        assert_eq!(body["txn"].as_array().unwrap().len(), 2);
    }
}
