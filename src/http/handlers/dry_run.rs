//! `POST /BUCKET/scripts/?dry_run`: runs a script without keeping anything, and reports what it would do.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, StatusCode};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use super::script_call::script_call;
use super::scripts::compile;
use crate::api::{Applied, ErrorCode};
use crate::error::Result;
use crate::group::DryRun;
use crate::http::request::head::RequestHead;
use crate::http::response::bytes_json::{add_text, add_value};
use crate::http::response::{self, JSON, Outcome, respond, to_json, with_applied};
use crate::http::server::state::ServerState;
use crate::kv::{BucketName, Credential, ScriptName};

/// The script's name in error messages: it has none of its own.
const NAME: &str = "dry_run";
/// The parameter with the credential whose permissions the script gets: a key, a token, or [`STRANGER`].
const RUN_AS: &str = "dry_run_as";
const STRANGER: &str = "stranger";
/// Maximum bytes that are shown of an output, an error or a value.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// Maximum items, and maximum bytes of them, that are shown of the keys read, of the writes and of the log.
const LIST_ITEMS_MAX: usize = 1000;
const LIST_BYTES_MAX: usize = 256 << 10;

/// Returns true if a source is to be tried.
pub(crate) fn is_asked_for(head: &RequestHead) -> bool {
    head.query.flag("dry_run") || head.query.get(RUN_AS).is_some()
}

/// Checks a request before its body is read.
pub(crate) fn check(head: &RequestHead) -> Result<()> {
    head.check_unconditional()?;
    head.credential().map(|_| ())
}

/// Runs the source on this node, on a linearizable view.
pub(crate) async fn run(
    server: &ServerState,
    head: &RequestHead,
    bucket: &BucketName,
    source: Bytes,
) -> Outcome {
    let name = ScriptName::parse(NAME)?;
    let source = compile(head, &name, &source).await?;
    // The script sees an empty body: that of this request is its source.
    let mut script_call = script_call(head, &name, Bytes::new())?;
    Arc::make_mut(&mut script_call.request).method = Method::POST.as_str().to_owned();
    // The script must not see its caller's key.
    Arc::make_mut(&mut script_call.vars).remove(RUN_AS);
    let run_as = head.query.text(RUN_AS).map(|text| match &*text {
        STRANGER => Credential::NONE,
        secret => Credential::new(secret),
    });
    let (group, owner) = (server.node.group(), head.credential()?);
    let ran = group.dry_run(bucket, script_call, source, &owner, run_as.as_ref()).await?;
    let mut response = respond(StatusCode::OK, JSON, to_json(&Report(&ran))?);
    response::set_revision(response.headers_mut(), ran.revision);
    Ok(with_applied(response, Applied::No))
}

/// A dry run as JSON. The limits keep it small: each byte that is shown can take up to six.
struct Report<'a>(&'a DryRun);

impl Serialize for Report<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let ran = self.0;
        let reads = first_items(&ran.reads, Bytes::len);
        let writes = first_items(&ran.writes, |(key, value)| {
            key.len() + value.as_ref().map_or(0, Bytes::len).min(TEXT_BYTES_MAX)
        });
        let logs = first_items(&ran.log, String::len);
        let output_is_cut = match &ran.result {
            Ok(answer) => answer.body.len() > TEXT_BYTES_MAX,
            Err(error) => error.to_string().len() > TEXT_BYTES_MAX,
        };
        let is_cut = output_is_cut
            || reads.len() < ran.reads.len()
            || writes.len() < ran.writes.len()
            || writes.iter().any(|(_, value)| is_value_cut(value))
            || logs.len() < ran.log.len()
            || (ran.refused_writes.first.len() as u64) < ran.refused_writes.count;

        let mut report = serializer.serialize_map(None)?;
        match &ran.result {
            Ok(answer) => {
                report.serialize_entry("status", &answer.status)?;
                report.serialize_entry("headers", &Headers(&answer.headers))?;
                add_text(&mut report, "output", beginning(&answer.body))?;
            }
            Err(error) => {
                report.serialize_entry("status", &ErrorCode::of(error).status().as_u16())?;
                report.serialize_entry("headers", &Headers(&[]))?;
                report.serialize_entry("output", "")?;
                add_text(&mut report, "error", beginning(error.to_string().as_bytes()))?;
            }
        }
        let reads: Vec<_> = reads.iter().map(|key| String::from_utf8_lossy(key)).collect();
        report.serialize_entry("reads", &reads)?;
        report.serialize_entry("writes", &writes.iter().map(Write).collect::<Vec<_>>())?;
        report.serialize_entry("logs", logs)?;
        if ran.refused_writes.count > 0 {
            report.serialize_entry("refused_writes", &ran.refused_writes.first)?;
        }
        let (fuel, memory) = (ran.cost.fuel, ran.cost.memory_bytes);
        report.serialize_entry("cost", &Cost { fuel, micros: ran.took.as_micros(), memory })?;
        if is_cut {
            report.serialize_entry("truncated", &true)?;
        }
        report.end()
    }
}

#[derive(Serialize)]
struct Cost {
    fuel: u64,
    micros: u128,
    memory: usize,
}

/// The headers that the script has set, as an object. The script's own limits apply to them.
struct Headers<'a>(&'a [(String, String)]);

impl Serialize for Headers<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

/// A key with the value that the script has written; `None` if it has removed the key.
struct Write<'a>(&'a (Bytes, Option<Bytes>));

impl Serialize for Write<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> std::result::Result<S::Ok, S::Error> {
        let (key, value) = self.0;
        let is_cut = is_value_cut(value);
        let mut write = serializer.serialize_map(None)?;
        add_text(&mut write, "key", key)?;
        match value {
            // As a string: the beginning of a number would be another number.
            Some(value) if is_cut => add_text(&mut write, "value", beginning(value))?,
            Some(value) => add_value(&mut write, "value", value)?,
            None => write.serialize_entry("value", &())?,
        }
        if is_cut {
            write.serialize_entry("truncated", &true)?;
        }
        write.end()
    }
}

fn is_value_cut(value: &Option<Bytes>) -> bool {
    value.as_ref().is_some_and(|value| value.len() > TEXT_BYTES_MAX)
}

/// The part of a text that is shown. If the text is UTF-8, so is that part.
fn beginning(text: &[u8]) -> &[u8] {
    let (shown, _) = text.split_at(text.len().min(TEXT_BYTES_MAX));
    match std::str::from_utf8(shown) {
        // It ends within a character.
        Err(error) if error.error_len().is_none() && std::str::from_utf8(text).is_ok() => {
            shown.split_at(error.valid_up_to()).0
        }
        _ => shown,
    }
}

/// The first items of a list, as many as its limits permit.
fn first_items<T>(items: &[T], bytes: impl Fn(&T) -> usize) -> &[T] {
    let mut left = LIST_BYTES_MAX;
    let fits = |item: &&T| match left.checked_sub(bytes(item)) {
        Some(rest) => {
            left = rest;
            true
        }
        None => false,
    };
    let count = items.iter().take(LIST_ITEMS_MAX).take_while(fits).count();
    items.split_at(count).0
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::error::Error;
    use crate::kv::Answer;
    use crate::script::{self, RefusedWrites};

    fn report(result: Result<Answer>) -> serde_json::Value {
        let text = |text: &'static str| Bytes::from_static(text.as_bytes());
        let ran = DryRun {
            revision: 7,
            result,
            reads: vec![text("a"), Bytes::from_static(b"\xff")],
            writes: vec![(text("b"), Some(text("9007199254740993"))), (text("c"), None)],
            log: vec!["x \"y\"".to_owned()],
            refused_writes: RefusedWrites { count: 1, first: vec!["no".to_owned()] },
            cost: script::Cost { fuel: 3, memory_bytes: 5 },
            took: Duration::from_micros(11),
        };
        serde_json::from_slice(&to_json(&Report(&ran)).unwrap()).unwrap()
    }

    #[test]
    fn the_report_has_answer_reads_writes_logs_and_cost() {
        let headers = vec![("content-type".to_owned(), "text/plain".to_owned())];
        let report_of_success = report(Ok(Answer { headers, ..Answer::text("hi\n") }));
        let expected = serde_json::json!({
            "status": 200,
            "headers": {"content-type": "text/plain"},
            "output": "hi\n",
            "reads": ["a", "\u{fffd}"],
            "writes": [{"key": "b", "value": 9_007_199_254_740_993_i64}, {"key": "c", "value": null}],
            "logs": ["x \"y\""],
            "refused_writes": ["no"],
            "cost": {"fuel": 3, "micros": 11, "memory": 5},
        });
        assert_eq!(report_of_success, expected);
        let failed = report(Err(Error::Script { message: "line 1: no".into(), traceback: None }));
        assert_eq!((&failed["status"], &failed["error"]), (&500.into(), &"line 1: no".into()));
    }

    /// A script of 150 bytes can do all this. Each of its bytes is six in JSON.
    #[test]
    fn a_long_report_is_cut_and_marked_as_truncated() {
        let controls = |bytes| Bytes::from(vec![1; bytes]);
        let key = |i: usize| Bytes::from(format!("{i:0>100}"));
        let value = controls(1 << 20);
        let ran = DryRun {
            revision: 7,
            result: Ok(Answer { body: controls(8 << 20), ..Answer::text("") }),
            reads: (0..50_000).map(key).collect(),
            writes: (0..50_000).map(|i| (key(i), Some(value.clone()))).collect(),
            log: (0..32).map(|_| "\u{1}".repeat(1 << 10)).collect(),
            refused_writes: RefusedWrites::default(),
            cost: script::Cost { fuel: 3, memory_bytes: 5 },
            took: Duration::from_micros(11),
        };
        let text = to_json(&Report(&ran)).unwrap();
        let most = 6 * (TEXT_BYTES_MAX + 3 * LIST_BYTES_MAX) + 3 * 100 * LIST_ITEMS_MAX;
        assert!(text.len() < most, "{}", text.len());
        let report: serde_json::Value = serde_json::from_slice(&text).unwrap();
        let len = |value: &serde_json::Value| value.as_str().unwrap().len();
        assert_eq!((&report["truncated"], len(&report["output"])), (&true.into(), TEXT_BYTES_MAX));
        assert_eq!(report["reads"].as_array().unwrap().len(), LIST_ITEMS_MAX);
        let writes = report["writes"].as_array().unwrap();
        let first = (&writes[0]["truncated"], len(&writes[0]["value"]));
        assert_eq!((writes.len(), first), (3, (&true.into(), TEXT_BYTES_MAX)));
        assert_eq!(report["logs"].as_array().unwrap().len(), 32);
    }

    #[test]
    fn a_cut_text_stays_text_and_a_cut_number_becomes_text() {
        let text = format!("x{}", "é".repeat(TEXT_BYTES_MAX));
        assert_eq!(beginning(text.as_bytes()), &text.as_bytes()[..TEXT_BYTES_MAX - 1]);
        let mut bytes = text.into_bytes();
        bytes.push(0xff);
        assert_eq!(beginning(&bytes).len(), TEXT_BYTES_MAX);
        let shown = |value: String| {
            let write =
                serde_json::to_value(Write(&(Bytes::from_static(b"k"), Some(value.into()))));
            let write = write.unwrap();
            assert_eq!(write["truncated"], true);
            write["value"].is_string()
        };
        assert!(shown(format!("0.{}", "1".repeat(TEXT_BYTES_MAX))), "no other number");
    }
}
