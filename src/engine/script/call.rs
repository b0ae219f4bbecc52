//! A call of a script, and its result.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketId, Script, ScriptName};
use serde::Serialize;
use smol_str::SmolStr;

use super::kind::{CallKind, Rerun};
use super::limits::Cost;
use super::observed::{Observe, Observed};
use super::random::Entropy;
use super::rejected_writes::RejectedWrites;
use super::suspension::{Resumed, Suspension};
use crate::policy::permission::Grant;
use crate::secrets::mask::Secrets;
use crate::transaction::Transaction;
use crate::values::line_cost::LineCost;
use crate::values::response::Response;
use crate::values::trace_context::TraceContext;

/// The variable with the client's address, which no parameter can set.
pub const REMOTE_ADDR: &str = "remote_addr";

/// The HTTP request that called the script: `kvdb.req`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HttpRequest {
    pub method: SmolStr,
    /// The path, without the query.
    pub path: String,
    /// The headers, with names in lower case and without keys or tokens.
    pub headers: Arc<[(SmolStr, SmolStr)]>,
    pub body: Bytes,
    /// The parameters and fields that `kvdb.var` cannot hold whole: those whose name is repeated, and files.
    pub fields: Vec<Field>,
    /// The names in the query that have no `=`.
    pub flags: Vec<SmolStr>,
    /// Set for a request to an app. Then `path` is relative to the app, and `headers` has `authorization`.
    pub app: Option<AppRequest>,
    /// Its ID and trace. A job has those of the request that created it.
    pub cause: Option<TraceContext>,
}

/// A parameter of the query, or a field of a form.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Field {
    pub name: SmolStr,
    /// Its value, or a file's content.
    pub value: Bytes,
    /// Set for a file.
    pub file: Option<Box<Upload>>,
}

/// A file as its client describes it.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Upload {
    /// Its name, without a folder.
    pub name: String,
    pub media_type: String,
}

/// The parts of a request that only apps have.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AppRequest {
    /// The URL of the app, without a trailing slash.
    pub base: String,
    /// The path as the client has spelled it, unless that is the normalized one.
    pub raw_path: Option<String>,
    /// The raw query.
    pub query: String,
    /// The bucket to which the request's host is bound; `None` under `/~`.
    pub bound_to: Option<BucketId>,
    /// The reason why the body is not the form that it claims to be. It matters only to a script that reads `kvdb.var`.
    pub form_error: Option<String>,
    /// The route that `kvdb.serve` has chosen. The node that received the request shares it, for its access log.
    pub route: Arc<OnceLock<String>>,
}

impl HttpRequest {
    /// Its ID as text; empty if it has none.
    pub fn id(&self) -> String {
        self.cause.map(|cause| cause.request.to_string()).unwrap_or_default()
    }

    /// The pattern of the app's route that handles it, once that is known.
    pub fn route(&self) -> Option<&str> {
        self.app.as_ref()?.route.get().map(String::as_str)
    }

    /// The path for log lines. The paths of an app may contain tokens.
    pub fn logged_path(&self) -> &str {
        self.app.as_ref().map_or(&self.path, |app| &app.base)
    }

    /// Returns true for a request to an app on a bound host, which has an origin of its own.
    pub fn is_on_host(&self) -> bool {
        self.app.as_ref().is_some_and(|app| app.bound_to.is_some())
    }
}

/// A call of a script, as the caller made it. The script itself is read in the transaction of the call.
#[derive(Clone, Debug)]
pub struct ScriptCall {
    /// The name of the script. For an app it is a placeholder, until the transaction finds `main`.
    pub name: ScriptName,
    /// `kvdb.var`: the parameters of the query, the fields of the form, and `remote_addr`.
    pub vars: Arc<BTreeMap<SmolStr, Bytes>>,
    /// `kvdb.req`.
    pub request: Arc<HttpRequest>,
    /// Drawn by the node that runs the call, and kept when it runs again.
    pub entropy: Entropy,
    /// The results that its earlier runs have waited for.
    pub resumed: Resumed,
    /// Decides what the call may do.
    pub kind: CallKind,
    /// The reads of the request that must be recorded.
    pub observe: Observe,
}

impl ScriptCall {
    /// A request that no node has accepted yet.
    pub fn new(name: ScriptName, vars: BTreeMap<SmolStr, Bytes>, request: HttpRequest) -> Self {
        let (vars, request) = (Arc::new(vars), Arc::new(request));
        let entropy = Entropy::default();
        ScriptCall {
            name,
            vars,
            request,
            entropy,
            resumed: Resumed::default(),
            kind: CallKind::Request,
            observe: Observe::Nothing,
        }
    }

    /// The same call as another kind.
    #[must_use]
    pub fn of_kind(self, kind: CallKind) -> Self {
        ScriptCall { kind, ..self }
    }
}

/// A call that is ready to run, with the script and the permissions that its transaction found.
#[derive(Clone, Debug)]
pub struct PreparedCall {
    pub call: ScriptCall,
    pub script: Arc<Script>,
    /// The permissions that the script starts with.
    pub grant: Grant,
    /// The seed of the script's random numbers.
    pub seed: u64,
    /// True for a private script. A refused write fails it.
    pub is_private: bool,
}

/// Work that a script has left to the node.
#[derive(Clone, Debug, PartialEq)]
pub enum Handoff {
    /// Discard this run, and repeat it with what it waits for.
    Suspend(Suspension),
    /// Respond with a watch of this prefix.
    Watch(Bytes),
}

/// The result of a call.
pub struct Report {
    /// The transaction, with the writes to commit.
    pub txn: Box<Transaction>,
    /// The answer, or the error that ended the script.
    pub result: Result<Response>,
    /// The resources that the call used.
    pub cost: Cost,
    /// The lines of `kvdb.log`, even if the script failed.
    pub log: Vec<String>,
    /// True if it has logged a line that a cached response must not suppress.
    pub has_logged: bool,
    /// The most expensive lines, if the call was profiled.
    pub lines: Vec<LineCost>,
    /// For a dry run: the modules that every call must evaluate, each with the reason.
    pub unkept_modules: Vec<String>,
    /// The writes that the script was refused.
    pub rejected_writes: RejectedWrites,
    /// The work that remains.
    pub handoff: Option<Handoff>,
    /// The inputs that it used besides rows.
    pub observed: Observed,
    /// The secrets that it read. They are masked in the log and in errors already.
    pub secrets: Secrets,
}

impl Report {
    /// The report of a call whose script did not start.
    pub(super) fn not_run(mut txn: Box<Transaction>, error: Error) -> Self {
        txn.discard();
        let (cost, log, rejected_writes, observed, secrets) = Default::default();
        Report {
            txn,
            result: Err(error),
            cost,
            log,
            rejected_writes,
            handoff: None,
            has_logged: false,
            lines: Vec::new(),
            unkept_modules: Vec::new(),
            observed,
            secrets,
        }
    }

    /// Returns true if this was a shared run that needed the inputs of one client. Its result means nothing.
    pub fn is_void(&self, call: &ScriptCall) -> bool {
        self.observed.inputs.is_personal && call.kind == CallKind::LiveRerun(Rerun::Shared)
    }

    /// Writes the lines of `kvdb.log` to the node's log. Dry runs show them to the caller instead.
    pub fn write_log(&self, call: &ScriptCall) {
        for line in self.log.iter().filter(|line| !line.starts_with(super::log::REJECTED_INPUT)) {
            tracing::info!(
                // The name by which `--log` selects these lines.
                script = call.name.as_str(),
                path = call.request.logged_path(),
                request = call.request.id(),
                "{line}"
            );
        }
    }
}
