//! `POST /BUCKET/scripts/?dry_run`: runs a script without keeping anything, and reports what it would do.

use std::sync::Arc;

use bytes::Bytes;
use http::{Method, StatusCode};
use kvdb_engine::api;
use kvdb_engine::api::dry_run::JobWrite;
use kvdb_engine::api::{
    Applied, DryRunCost, DryRunTotals, ErrorCode, Headers, KeyValue, text_fields,
};
use kvdb_engine::policy::Credential;
use kvdb_engine::script::ScriptCall;
use kvdb_node::database::DryRun;
use kvdb_rows::kv::ScriptName;
use serde_json::value::{RawValue, to_raw_value};

use super::owner::check_owner;
use super::script_call::script_call;
use super::scripts::compile;
use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::response;
use crate::http::response::{JSON, Outcome, respond, to_json, with_applied};

/// The script's name in error messages: it has none of its own.
pub(crate) const NAME: &str = "dry_run";
/// The parameter with the credential whose permissions the script gets: a key, a token, or [`STRANGER`].
const RUN_AS: &str = "dry_run_as";
const STRANGER: &str = "stranger";
/// Maximum bytes of the output in JSON. `--script-output-bytes` limits it already, but escapes can make it six times as long.
const OUTPUT_JSON_BYTES_MAX: usize = 16 << 20;
/// Maximum bytes that are shown of an error or a value.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// Maximum items, and maximum bytes of them, that are shown of the keys read, of the writes and of the log.
const LIST_ITEMS_MAX: usize = 1000;
const LIST_BYTES_MAX: usize = 256 << 10;

/// Runs the source on this node, on a linearizable view.
pub(crate) async fn run(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let body = body.read().await?;
    let name = ScriptName::parse(NAME)?;
    check_owner(server, head).await?;
    let source = compile(head, &name, &body).await?;
    // The script sees an empty body: that of this request is its source.
    let mut script_call = script_call(head, &name, Bytes::new())?;
    Arc::make_mut(&mut script_call.request).method = Method::POST.as_str().into();
    // The script must not see its caller's key.
    Arc::make_mut(&mut script_call.vars).remove(RUN_AS);
    execute(server, head, script_call, source, head.query.text(RUN_AS).as_deref()).await
}

/// Runs a compiled source, and responds with the report.
pub(crate) async fn execute(
    server: &ServerState,
    head: &RequestHead,
    script_call: ScriptCall,
    source: String,
    run_as: Option<&str>,
) -> Outcome {
    let bucket = head.bucket()?;
    let run_as = run_as.map(|text| match text {
        STRANGER => Credential::NONE,
        secret => Credential::new(secret),
    });
    let (database, owner) = (server.node.database(), head.credential()?);
    let ran = database.dry_run(bucket, script_call, source, &owner, run_as.as_ref()).await?;
    let mut response = respond(StatusCode::OK, JSON, to_json(&report(&ran))?);
    response::set_revision(response.headers_mut(), ran.revision);
    Ok(with_applied(response, Applied::No))
}

/// The report of a dry run. The limits keep it small: each byte that is shown can take up to six in JSON.
pub(crate) fn report(ran: &DryRun) -> api::DryRun<'_> {
    let reads = first_items(&ran.reads, Bytes::len);
    let writes = first_items(&ran.writes, |(key, value)| {
        key.len() + value.as_ref().map_or(0, Bytes::len).min(TEXT_BYTES_MAX)
    });
    let logs = first_items(&ran.log, String::len);
    let jobs =
        first_items(&ran.jobs, |(id, info)| id.len() + to_json(info).map_or(0, |json| json.len()));
    let (status, headers, body, error) = match &ran.result {
        Ok(response) => (response.status, &response.headers[..], &response.body[..], response.late_error.map(|status| {
            format!("the script asks for the status {status} after its output, so its writes are discarded")
        })),
        Err(error) => {
            (ErrorCode::of(error).status().as_u16(), &[][..], &[][..], Some(error.to_string()))
        }
    };
    let shown_body = shown_output(body);
    let (output, output_base64) = text_fields(shown_body);
    let micros = u64::try_from(ran.took.as_micros()).unwrap_or(u64::MAX);
    api::DryRun {
        status,
        headers: Headers(headers),
        output,
        output_base64,
        totals: Some(DryRunTotals {
            reads: ran.reads.len() as u64,
            writes: ran.writes.len() as u64,
            jobs: ran.jobs.len() as u64,
            logs: ran.log.len() as u64,
            refused_writes: ran.rejected_writes.count,
            output_bytes: body.len() as u64,
        }),
        truncated: shown_body.len() < body.len()
            || error.as_ref().is_some_and(|error| error.len() > TEXT_BYTES_MAX)
            || reads.len() < ran.reads.len()
            || writes.len() < ran.writes.len()
            || writes.iter().any(|(_, value)| is_value_cut(value))
            || logs.len() < ran.log.len()
            || jobs.len() < ran.jobs.len()
            || (ran.rejected_writes.first.len() as u64) < ran.rejected_writes.count,
        error: error.map(|error| String::from_utf8_lossy(beginning(error.as_bytes())).into_owned()),
        reads: reads.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect(),
        writes: writes
            .iter()
            .zip(&ran.expiries)
            .map(|(write, &(expires_at, expiry_changed))| KeyValue {
                expires_at,
                expiry_changed,
                ..describe_write(write)
            })
            .collect(),
        jobs: jobs
            .iter()
            .map(|(id, info)| JobWrite { id: id.clone(), job: info.clone().map(|info| info.job) })
            .collect(),
        logs: logs.to_vec(),
        lines: ran.lines.clone(),
        unkept_modules: ran.unkept_modules.clone(),
        refused_writes: ran.rejected_writes.first.clone(),
        cost: DryRunCost { fuel: ran.cost.fuel, micros, memory: ran.cost.memory_bytes as u64 },
    }
}

fn describe_write((key, value): &(Bytes, Option<Bytes>)) -> KeyValue {
    match value {
        None => KeyValue { value: Some(RawValue::NULL.to_owned()), ..KeyValue::new(key, None) },
        Some(bytes) if !is_value_cut(value) => KeyValue::new(key, Some(bytes)),
        Some(bytes) => {
            // As a string: the beginning of a number would be another number.
            let (text, value_base64) = text_fields(beginning(bytes));
            let value = text.and_then(|text| to_raw_value(&text).ok());
            KeyValue { value, value_base64, truncated: true, ..KeyValue::new(key, None) }
        }
    }
}

fn is_value_cut(value: &Option<Bytes>) -> bool {
    value.as_ref().is_some_and(|value| value.len() > TEXT_BYTES_MAX)
}

/// The part of an output that is shown: all of it, unless its JSON would be too long.
fn shown_output(body: &[u8]) -> &[u8] {
    let Ok(text) = std::str::from_utf8(body) else {
        // Base64 needs four bytes for three.
        return body.split_at(body.len().min(OUTPUT_JSON_BYTES_MAX / 4 * 3)).0;
    };
    let mut json_bytes = 0;
    let first_beyond = text.char_indices().find(|(_, letter)| {
        json_bytes += match letter {
            '"' | '\\' | '\n' | '\r' | '\t' => 2,
            '\0'..' ' => 6,
            _ => letter.len_utf8(),
        };
        json_bytes > OUTPUT_JSON_BYTES_MAX
    });
    body.split_at(first_beyond.map_or(body.len(), |(at, _)| at)).0
}

/// The part of a text that is shown. If the text is UTF-8, so is that part.
pub(crate) fn beginning(text: &[u8]) -> &[u8] {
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

    use kvdb_engine::script::{self, RejectedWrites};
    use kvdb_engine::values::response::Response;
    use kvdb_rows::error::{Error, Result};

    use super::*;

    fn reported(result: Result<Response>) -> serde_json::Value {
        let text = |text: &'static str| Bytes::from_static(text.as_bytes());
        let ran = DryRun {
            lines: Vec::new(),
            unkept_modules: Vec::new(),
            revision: 7,
            jobs: Vec::new(),
            result,
            reads: vec![text("a"), Bytes::from_static(b"\xff")],
            writes: vec![(text("b"), Some(text("9007199254740993"))), (text("c"), None)],
            expiries: vec![(None, false); 2],
            log: vec!["x \"y\"".to_owned()],
            rejected_writes: RejectedWrites {
                count: 1,
                first: vec!["no".to_owned()],
                ..RejectedWrites::default()
            },
            cost: script::Cost { fuel: 3, memory_bytes: 5 },
            took: Duration::from_micros(11),
        };
        serde_json::from_slice(&to_json(&report(&ran)).unwrap()).unwrap()
    }

    #[test]
    fn the_report_has_answer_reads_writes_logs_and_cost() {
        let headers = vec![("content-type".to_owned(), "text/plain".to_owned())];
        let report_of_success = reported(Ok(Response { headers, ..Response::text("hi\n") }));
        let expected = serde_json::json!({
            "status": 200,
            "headers": {"content-type": "text/plain"},
            "output": "hi\n",
            "reads": ["a", "\u{fffd}"],
            "writes": [{"key": "b", "value": 9_007_199_254_740_993_i64}, {"key": "c", "value": null}],
            "logs": ["x \"y\""],
            "refused_writes": ["no"],
            "cost": {"fuel": 3, "micros": 11, "memory": 5},
            "totals": {"reads": 2, "writes": 2, "jobs": 0, "logs": 1, "refused_writes": 1, "output_bytes": 3},
        });
        assert_eq!(report_of_success, expected);
        let failed = reported(Err(Error::Script { message: "line 1: no".into(), traceback: None }));
        assert_eq!((&failed["status"], &failed["error"]), (&500.into(), &"line 1: no".into()));
    }

    /// A script of 150 bytes can do all this. Each of its bytes is six in JSON.
    #[test]
    fn a_long_report_is_cut_and_marked_as_truncated() {
        let controls = |bytes| Bytes::from(vec![1; bytes]);
        let key = |i: usize| Bytes::from(format!("{i:0>100}"));
        let value = controls(1 << 20);
        let ran = DryRun {
            lines: Vec::new(),
            unkept_modules: Vec::new(),
            revision: 7,
            jobs: Vec::new(),
            result: Ok(Response { body: controls(8 << 20), ..Response::text("") }),
            reads: (0..50_000).map(key).collect(),
            writes: (0..50_000).map(|i| (key(i), Some(value.clone()))).collect(),
            expiries: vec![(None, false); 50_000],
            log: (0..32).map(|_| "\u{1}".repeat(1 << 10)).collect(),
            rejected_writes: RejectedWrites::default(),
            cost: script::Cost { fuel: 3, memory_bytes: 5 },
            took: Duration::from_micros(11),
        };
        let text = to_json(&report(&ran)).unwrap();
        let most = OUTPUT_JSON_BYTES_MAX + 6 * 3 * LIST_BYTES_MAX + 3 * 100 * LIST_ITEMS_MAX;
        assert!(text.len() < most, "{}", text.len());
        let report: serde_json::Value = serde_json::from_slice(&text).unwrap();
        let len = |value: &serde_json::Value| value.as_str().unwrap().len();
        assert_eq!(
            (&report["truncated"], len(&report["output"])),
            (&true.into(), OUTPUT_JSON_BYTES_MAX / 6)
        );
        assert_eq!(report["totals"]["output_bytes"], 8 << 20);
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
            let write = serde_json::to_value(describe_write(&(
                Bytes::from_static(b"k"),
                Some(value.into()),
            )));
            let write = write.unwrap();
            assert_eq!(write["truncated"], true);
            write["value"].is_string()
        };
        assert!(shown(format!("0.{}", "1".repeat(TEXT_BYTES_MAX))), "no other number");
    }
}
