//! Sends some calls as the last line of a request with many: reads come before it, which change nothing. So all checkers of
//! scripts and transactions judge that way, too.

use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use serde_json::{Map, Value, json};

use crate::connections::Request;
use crate::history::Action;
use crate::http::{Failure, Reply};

/// Most reads before the call.
const READS_MAX: u64 = 5;

/// Returns the request to send: for a half of the script calls and transactions, one that has the call as its last line.
pub(super) fn perhaps(bucket: &str, id: u64, request: Request) -> Request {
    let is_drawn = id.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(4) & 1 == 1;
    let has_key = request.headers.iter().any(|(name, _)| *name == "idempotency-key");
    match line(bucket, &request).filter(|_| is_drawn && !has_key) {
        None => request,
        Some(line) => {
            let mut lines = vec![r#"{"get":"nothing"}"#.to_owned(); (id % READS_MAX) as usize];
            lines.push(line.to_string());
            let path = format!("/{bucket}/scripts/");
            Request { method: "POST", path, headers: Vec::new(), body: lines.join("\n") }
        }
    }
}

/// The call as a line, if it can be one.
fn line(bucket: &str, request: &Request) -> Option<Value> {
    if request.method != "POST" {
        return None;
    }
    let Some(script) = request.path.strip_prefix(&format!("/{bucket}/scripts/")) else {
        return serde_json::from_str(&request.body).ok();
    };
    let (name, query) = script.split_once('?').unwrap_or((script, &request.body));
    let params = query.split('&').filter_map(|pair| pair.split_once('='));
    let params: Map<String, Value> =
        params.map(|(name, value)| (name.to_owned(), value.into())).collect();
    Some(json!({ "run": name, "params": params }))
}

/// Returns the answer to the last line as if it had come alone. Does nothing to the answers of other requests.
pub(super) fn last_response(request: &Request, reply: Reply) -> Result<Reply, Failure> {
    if !request.path.ends_with("/scripts/") {
        return Ok(reply);
    }
    match reply.status {
        200 => {}
        405 => {
            let reason = "version 0.1 takes no lines".to_owned();
            return Err(Failure { sent: false, reason });
        }
        _ => return Ok(reply),
    }
    let text = reply.text();
    let answers: Vec<&str> = text.lines().collect();
    let failed = |reason: String| Failure { sent: true, reason };
    if answers.len() != request.body.lines().count() {
        return Err(failed(format!("{} answers, the last: {:?}", answers.len(), answers.last())));
    }
    let line: Option<Value> = answers.last().and_then(|line| serde_json::from_str(line).ok());
    line.and_then(|line| alone(&line, reply.hops))
        .ok_or_else(|| failed(format!("an answer that cannot be read: {text:?}")))
}

fn alone(line: &Value, hops: u32) -> Option<Reply> {
    let mut headers = HeaderMap::new();
    for (field, name) in [("applied", "x-kvdb-applied"), ("revision", "x-kvdb-revision")] {
        let value = match line.get(field) {
            Some(Value::String(text)) => text.clone(),
            Some(number) => number.to_string(),
            None => continue,
        };
        headers
            .insert(HeaderName::from_static(name), HeaderValue::from_bytes(value.as_bytes()).ok()?);
    }
    let body = match line.get("body") {
        Some(body) => body.as_str()?.to_owned(),
        None => line.to_string(),
    };
    let status = u16::try_from(line.get("status")?.as_u64()?).ok()?;
    Some(Reply { status, headers, body: body.into_bytes(), hops })
}

/// The number that decides how a call is sent: a repetition is sent as the call that it repeats.
pub(super) fn number(id: u64, action: &Action) -> u64 {
    match action {
        Action::Repeat { of, .. } => *of,
        _ => id,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(method: &'static str, path: &str, body: &str) -> Request {
        Request { method, path: path.to_owned(), headers: Vec::new(), body: body.to_owned() }
    }

    fn reply(body: &str) -> Reply {
        Reply { status: 200, headers: HeaderMap::new(), body: body.into(), hops: 1 }
    }

    #[test]
    fn scripts_and_transactions_become_lines() {
        let run = json!({ "run": "add", "params": { "id": "3", "counter": "once/1" } });
        let query = request("POST", "/b/scripts/add?id=3&counter=once/1", "");
        assert_eq!(line("b", &query), Some(run.clone()));
        assert_eq!(line("b", &request("POST", "/b/scripts/add", "id=3&counter=once/1")), Some(run));
        let txn = r#"{"txn":[{"get":"k"}]}"#;
        assert_eq!(line("b", &request("POST", "/b", txn)).unwrap().to_string(), txn);
        assert_eq!(line("b", &request("PUT", "/b/k", "1")), None);
        let sent: Vec<Request> = (0..100).map(|id| perhaps("b", id, query.clone())).collect();
        let lines = sent.iter().filter(|sent| sent.path == "/b/scripts/");
        assert!((30..70).contains(&lines.clone().count()));
        assert!(lines.clone().any(|sent| sent.body.lines().count() == READS_MAX as usize));
    }

    #[test]
    fn the_last_answer_stands_alone() {
        let asked = request("POST", "/b/scripts/", "{}\n{}");
        let missing =
            r#"{"status":404,"applied":"no","error":{"code":"key_not_found","message":"x"}}"#;
        let told = r#"{"status":200,"applied":"yes","revision":8,"body":"7"}"#;
        let answer = last_response(&asked, reply(&format!("{missing}\n{told}\n"))).unwrap();
        assert_eq!((answer.status, answer.text().as_str()), (200, "7"));
        assert_eq!(answer.header("x-kvdb-revision"), Some("8"));
        assert_eq!(answer.header("x-kvdb-applied"), Some("yes"));
        let answer = last_response(&asked, reply(&format!("{told}\n{missing}\n"))).unwrap();
        assert_eq!(answer.status, 404);
        assert!(answer.text().contains("key_not_found"));
        assert!(
            last_response(&asked, reply(told)).is_err_and(|failure| failure.sent),
            "one is missing"
        );
        assert!(last_response(&asked, reply(&format!("{told}\nx"))).is_err());
        let old = Reply { status: 405, ..reply("there is no POST here") };
        assert!(last_response(&asked, old).is_err_and(|failure| !failure.sent), "it did not run");
    }
}
