//! The entries of a bucket's log.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::time::show_exactly;

/// The kind of a log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum LogKind {
    /// A line of `kvdb.log` or `print`.
    Log,
    /// A failed call.
    Error,
    /// A call that took at least `--script-slow-ms`.
    Slow,
    /// The node dropped entries before they were read.
    Gap,
}

/// An entry of a bucket's log. Control characters in its texts are escaped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LogEntry {
    /// The time of the call, in Unix milliseconds.
    pub time: u64,
    /// The ID of the node that ran it.
    pub node: u64,
    /// The kind.
    pub kind: LogKind,
    /// The script that was called.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub script: String,
    /// The ID of the request; for a job, of the request that created it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub request: String,
    /// The ID of the job.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub job: String,
    /// The pattern of the app's route.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub route: String,
    /// One line of text.
    pub message: String,
    /// The Lua stack of an error, innermost first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub traceback: Vec<String>,
}

impl fmt::Display for LogEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let LogEntry { time, node, kind, script, request, job, message, traceback, .. } = self;
        write!(f, "{} node={node} ", show_exactly(*time))?;
        let about = match (request.as_str(), job.as_str()) {
            ("", "") => String::new(),
            (request, "") => format!("request={request} "),
            ("", job) => format!("job={job} "),
            (request, job) => format!("request={request} job={job} "),
        };
        let script = if script.is_empty() { "send" } else { script };
        match kind {
            LogKind::Log => write!(f, "{about}{script}: {message}"),
            LogKind::Error => write!(f, "{about}ERROR {script}: {message}"),
            LogKind::Slow => write!(f, "{about}SLOW {script}: {message}"),
            LogKind::Gap => write!(f, "GAP {message}"),
        }?;
        traceback.iter().try_for_each(|line| write!(f, "\n    {line}"))
    }
}

/// Escapes control characters, line breaks and direction overrides, so that a text cannot steer a terminal or forge a line.
pub fn one_line(text: &str) -> String {
    let mut line = String::with_capacity(text.len());
    for c in text.chars() {
        match c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            true => line.extend(c.escape_default()),
            false => line.push(c),
        }
    }
    line
}
