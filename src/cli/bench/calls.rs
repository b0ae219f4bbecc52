//! The calls of a client: chooses keys and values, and checks the answers.

use std::fmt::Write;
use std::sync::Arc;

use kvdb_engine::api::paths;
use parking_lot::Mutex;

use super::options::Work;
use super::stages::Stages;
use crate::cli::bench::generator::Random;
use crate::cli::bench::generator::http::{LineGenerator, Request, RequestGenerator, Response};

/// Prefix of all keys that a benchmark writes.
pub(super) const PREFIX: &str = "bench:";
/// Keeps the counters apart from the values that an earlier run has left in the bucket.
const COUNTER_SUFFIX: &str = ":n";
/// Highest value of `{number}`.
const N_MAX: u64 = 10;
/// Number of positions in the pool at which a value can begin. With so many, equal values are rare, and a
/// disk that compresses gains little.
const PLACES: u64 = 64 * 1024;
/// Characters of a value; no encoding has to escape them.
const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// Settings of the calls, the same for all clients.
#[derive(Clone, Debug)]
pub(super) struct CallSettings {
    pub(super) kind: CallKind,
    /// Path of the bucket, with a slash at the end.
    pub(super) bucket: String,
    pub(super) keys: u64,
    pub(super) value_size: usize,
    pub(super) seed: u64,
    /// Random characters that values are cut from.
    pub(super) pool: Arc<[u8]>,
    /// The stages of all calls, if they are traced.
    pub(super) stages: Option<Arc<Mutex<Stages>>>,
}

/// The kind of the calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    /// One of the works without a script, and the percentage of reads in a mixed one.
    Plain(Work, u64),
    /// Path of a script, and the parts of the form that it gets.
    Script(String, Vec<FormPart>),
}

/// A part of a form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FormPart {
    Text(String),
    Key,
    OtherKey,
    Number,
    Serial,
}

/// The calls of one client.
#[derive(Debug)]
pub(super) struct ClientCalls {
    calls: CallSettings,
    random: Random,
    /// Expected length of the answer's body, if known.
    length: Option<usize>,
}

/// Creates the pool that values of this size are cut from.
pub(super) fn pool(value_size: usize, seed: u64) -> Arc<[u8]> {
    let mut random = Random::new(seed, u64::MAX);
    let letters = value_size as u64 + PLACES;
    let letter = |_| LETTERS.get(random.below(64) as usize % LETTERS.len()).copied();
    (0..letters).filter_map(letter).collect()
}

/// Splits arguments (`NAME=VALUE`) into the parts of a form.
pub(super) fn template(args: &[(String, String)]) -> Vec<FormPart> {
    let encode = |text: &str| paths::parameter(text.as_bytes());
    let mut parts = Vec::new();
    for (index, (name, value)) in args.iter().enumerate() {
        let and = if index == 0 { "" } else { "&" };
        parts.push(FormPart::Text(format!("{and}{}=", encode(name))));
        push_value(&mut parts, value, encode);
    }
    parts
}

/// Splits arguments into the parts of a line that calls a script.
pub(super) fn line_template(script: &str, args: &[(String, String)]) -> Vec<FormPart> {
    let encode = |text: &str| {
        let quoted = serde_json::Value::from(text).to_string();
        quoted.get(1..quoted.len() - 1).unwrap_or_default().to_owned()
    };
    let mut parts = vec![FormPart::Text(format!(r#"{{"run":"{}","params":{{"#, encode(script)))];
    for (index, (name, value)) in args.iter().enumerate() {
        let comma = if index == 0 { "" } else { "," };
        parts.push(FormPart::Text(format!(r#"{comma}"{}":""#, encode(name))));
        push_value(&mut parts, value, encode);
        parts.push(FormPart::Text("\"".to_owned()));
    }
    parts.push(FormPart::Text("}}".to_owned()));
    parts
}

/// Adds the parts of a value.
fn push_value(parts: &mut Vec<FormPart>, value: &str, encode: impl Fn(&str) -> String) {
    let mut rest = value;
    while let Some((before, part, after)) = next_placeholder(rest) {
        parts.push(FormPart::Text(encode(before)));
        parts.push(part);
        rest = after;
    }
    parts.push(FormPart::Text(encode(rest)));
}

/// Finds the first placeholder of a text; returns the text before it, the placeholder, and the text after it.
fn next_placeholder(text: &str) -> Option<(&str, FormPart, &str)> {
    let known = [
        ("{key}", FormPart::Key),
        ("{key2}", FormPart::OtherKey),
        ("{number}", FormPart::Number),
        ("{serial}", FormPart::Serial),
    ];
    let found = known.into_iter().filter_map(|(name, part)| {
        let (before, after) = text.split_once(name)?;
        Some((before, part, after))
    });
    found.min_by_key(|(before, ..)| before.len())
}

impl CallSettings {
    /// Returns a random value.
    pub(super) fn value(&self, random: &mut Random) -> &[u8] {
        let place = usize::try_from(random.below(PLACES)).unwrap_or_default();
        self.pool.get(place..place + self.value_size).unwrap_or_default()
    }
}

/// Appends the key with this number.
pub(super) fn push_key(text: &mut String, number: u64) {
    // Writing to memory cannot fail.
    let _ = write!(text, "{PREFIX}{number:08}");
}

impl ClientCalls {
    pub(super) fn new(calls: &CallSettings, client: usize) -> Self {
        let random = Random::new(calls.seed, client as u64);
        ClientCalls { calls: calls.clone(), random, length: None }
    }

    fn plain_request(&mut self, work: Work, request: &mut Request) {
        request.path.push_str(&self.calls.bucket);
        push_key(&mut request.path, self.random.below(self.calls.keys));
        self.length = None;
        match work {
            Work::Put | Work::Mixed => {
                request.method = "PUT";
                request.body.extend_from_slice(self.calls.value(&mut self.random));
            }
            Work::Get | Work::StaleGet => {
                self.length = Some(self.calls.value_size);
                if work == Work::StaleGet {
                    request.path.push_str("?consistency=stale");
                }
            }
            Work::Incr => {
                request.path.push_str(COUNTER_SUFFIX);
                request.method = "PATCH";
                request.body.push(b'1');
            }
        }
    }
}

impl LineGenerator for ClientCalls {
    fn next_line(&mut self, serial: u64, text: &mut String) {
        let work = match &self.calls.kind {
            CallKind::Script(_, parts) => {
                return fill_in(parts, self.calls.keys, &mut self.random, serial, text);
            }
            CallKind::Plain(Work::Mixed, reads) if self.random.below(100) < *reads => Work::Get,
            CallKind::Plain(work, _) => *work,
        };
        let verb = match work {
            Work::Put | Work::Mixed => "set",
            Work::Get | Work::StaleGet => "get",
            Work::Incr => "incr",
        };
        // Writing to memory cannot fail. No encoding has to escape a key or a value.
        let _ = write!(text, r#"{{"{verb}":""#);
        push_key(text, self.random.below(self.calls.keys));
        text.push_str(if work == Work::Incr { COUNTER_SUFFIX } else { "" });
        text.push('"');
        if verb == "set" {
            let value = String::from_utf8_lossy(self.calls.value(&mut self.random));
            let _ = write!(text, r#","value":"{value}""#);
        }
        text.push('}');
    }

    fn check_line(&mut self, line: &[u8]) -> Result<(), String> {
        match line.starts_with(br#"{"status":2"#) {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(line).into_owned()),
        }
    }
}

/// Fills in a form. `{key2}` differs from `{key}` if there are at least two keys.
fn fill_in(parts: &[FormPart], keys: u64, random: &mut Random, serial: u64, text: &mut String) {
    let key = random.below(keys);
    let other = (key + 1 + random.below(keys.saturating_sub(1))) % keys;
    for part in parts {
        // Writing to memory cannot fail.
        let _ = match part {
            FormPart::Text(literal) => text.write_str(literal),
            FormPart::Number => write!(text, "{}", 1 + random.below(N_MAX)),
            FormPart::Serial => write!(text, "{serial}"),
            FormPart::Key => write!(text, "{PREFIX}{key:08}"),
            FormPart::OtherKey => write!(text, "{PREFIX}{other:08}"),
        };
    }
}

impl RequestGenerator for ClientCalls {
    fn next_request(&mut self, serial: u64, request: &mut Request) {
        let work = match &self.calls.kind {
            CallKind::Plain(Work::Mixed, reads) => {
                if self.random.below(100) < *reads {
                    Work::Get
                } else {
                    Work::Put
                }
            }
            CallKind::Plain(work, _) => *work,
            CallKind::Script(path, parts) => {
                request.method = "POST";
                request.path.push_str(path);
                // The form is text, and uses the buffer of the request's body.
                let mut text =
                    String::from_utf8(std::mem::take(&mut request.body)).unwrap_or_default();
                fill_in(parts, self.calls.keys, &mut self.random, serial, &mut text);
                request.body = text.into_bytes();
                return;
            }
        };
        self.plain_request(work, request);
    }

    fn check_response(&mut self, response: &Response<'_>) -> Result<(), String> {
        if let Some(stages) = &self.calls.stages {
            stages.lock().add(response.header("server-timing").unwrap_or_default());
        }
        // A script may answer with 201.
        if !(200..300).contains(&response.status) {
            return response.expect(200);
        }
        match self.length {
            Some(length) if response.body.len() != length => {
                Err(format!("a value of {} bytes, not of {length}", response.body.len()))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn calls(kind: CallKind) -> CallSettings {
        let bucket = "/b/".to_owned();
        CallSettings {
            kind,
            bucket,
            keys: 100,
            value_size: 16,
            seed: 1,
            pool: pool(16, 1),
            stages: None,
        }
    }

    fn requested(client: &mut ClientCalls, serial: u64) -> Request {
        let mut request = Request::default();
        request.clear();
        client.next_request(serial, &mut request);
        request
    }

    #[test]
    fn each_work_sends_its_request() {
        let ask = |work| requested(&mut ClientCalls::new(&calls(CallKind::Plain(work, 0)), 3), 0);
        let put = ask(Work::Put);
        assert_eq!((put.method, put.body.len()), ("PUT", 16));
        assert!(put.path.starts_with("/b/bench:000000"), "{}", put.path);
        assert_eq!(ask(Work::Get).method, "GET");
        assert!(ask(Work::StaleGet).path.ends_with("?consistency=stale"));
        let incr = ask(Work::Incr);
        assert!(incr.path.ends_with(COUNTER_SUFFIX) && !put.path.ends_with(COUNTER_SUFFIX));
        assert_eq!((incr.method, incr.body.as_slice()), ("PATCH", &b"1"[..]));
    }

    #[test]
    fn mixed_work_has_its_share_of_reads() {
        let mut client = ClientCalls::new(&calls(CallKind::Plain(Work::Mixed, 80)), 0);
        let reads =
            (0..1000).filter(|serial| requested(&mut client, *serial).method == "GET").count();
        assert!((750..850).contains(&reads), "{reads}");
    }

    #[test]
    fn templates_are_filled_in_and_encoded() {
        let pair = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let parts = template(&[
            pair("a b", "{key2}/{key}"),
            pair("n", "{number}"),
            pair("s", "<{serial}>"),
        ]);
        let mut client =
            ClientCalls::new(&calls(CallKind::Script("/b/scripts/s".to_owned(), parts)), 0);
        for serial in 0..200 {
            let request = requested(&mut client, serial);
            assert_eq!((request.method, request.path.as_str()), ("POST", "/b/scripts/s"));
            let body = String::from_utf8(request.body).unwrap();
            let rest = body.strip_prefix("a%20b=").unwrap();
            let (keys, rest) = rest.split_once("&n=").unwrap();
            let (other, key) = keys.split_once("%2F").unwrap();
            assert_ne!(key, other);
            let (n, rest) = rest.split_once('&').unwrap();
            assert!((1..=10).contains(&n.parse::<u64>().unwrap()));
            assert_eq!(rest, format!("s=%3C{serial}%3E"));
        }
    }
}
