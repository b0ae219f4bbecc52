//! A call of a script, and its result.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde::Serialize;

use super::fetch::{Fetch, Fetched};
use super::header_use::HeaderReads;
use super::kind::{CallKind, Rerun};
use super::limits::Cost;
use super::password::{PasswordInput, PasswordResult};
use super::random::{Entropy, UuidMarks};
use super::refused_writes::RefusedWrites;
use crate::error::Result;
use crate::kv::Secrets;
use crate::kv::app::cache_rules::CacheRule;
use crate::kv::idempotency::{CallerUse, HeaderUse};
use crate::kv::{Answer, BucketId, Cause, Grant, Script, ScriptName, Transaction};

/// The variable with the client's address, which no parameter can set.
pub const REMOTE_ADDR: &str = "remote_addr";

/// The HTTP request that called the script: `kvdb.req`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HttpRequest {
    /// The method.
    pub method: String,
    /// The path, without the query.
    pub path: String,
    /// The headers, with names in lower case and without keys or tokens.
    pub headers: Arc<[(String, String)]>,
    /// The body.
    pub body: Bytes,
    /// The parameters and fields that `kvdb.var` cannot hold whole: those whose name is repeated, and files.
    pub fields: Vec<Field>,
    /// Set for a request to an app. Then `path` is relative to the app, and `headers` has `authorization`.
    pub app: Option<AppRequest>,
    /// Its ID and trace. A job has those of the request that created it.
    pub cause: Option<Cause>,
}

/// A parameter of the query, or a field of a form.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Field {
    /// Its name.
    pub name: String,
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
    /// Its media type.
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
    #[must_use]
    pub fn id(&self) -> String {
        self.cause.map(|cause| cause.request.to_string()).unwrap_or_default()
    }

    /// The pattern of the app's route that handles it, once that is known.
    #[must_use]
    pub fn route(&self) -> Option<&str> {
        self.app.as_ref()?.route.get().map(String::as_str)
    }

    /// The path for log lines. The paths of an app may contain tokens.
    #[must_use]
    pub fn logged_path(&self) -> &str {
        self.app.as_ref().map_or(&self.path, |app| &app.base)
    }

    /// Returns true for a request to an app on a bound host, which has an origin of its own.
    #[must_use]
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
    pub vars: Arc<BTreeMap<String, Bytes>>,
    /// `kvdb.req`.
    pub request: Arc<HttpRequest>,
    /// Drawn by the node that runs the call, and kept when it runs again.
    pub entropy: Entropy,
    /// The password hashes that earlier runs asked for.
    pub passwords: Vec<PasswordResult>,
    /// The responses that earlier runs asked for.
    pub fetched: Vec<Fetched>,
    /// Decides what the call may do.
    pub kind: CallKind,
    /// Set if the response may be recorded or cached, so that the headers which it reads matter.
    pub observes_headers: bool,
    /// Set for a path whose responses are cached.
    pub is_cached: bool,
}

/// The inputs that a call has used besides rows, as far as live queries and the response cache need to know.
#[derive(Clone, Debug, Default)]
pub struct Inputs {
    /// True if it called `kvdb.live`.
    pub is_live: bool,
    /// True if it read a header, a cookie, the client's address or a random value. Only exact for a [`Rerun`].
    pub is_personal: bool,
    /// True if it read the clock.
    pub reads_clock: bool,
    /// True if it read the clock to the millisecond, so that no later run is the same.
    pub reads_exact_time: bool,
    /// The first time at which another of its reads of the clock would give a different result.
    pub changes_at: Option<u64>,
    /// True if it used a random value.
    pub is_random: bool,
}

impl ScriptCall {
    /// A request that no node has accepted yet.
    #[must_use]
    pub fn new(name: ScriptName, vars: BTreeMap<String, Bytes>, request: HttpRequest) -> Self {
        let (vars, request) = (Arc::new(vars), Arc::new(request));
        let entropy = Entropy::default();
        ScriptCall {
            name,
            vars,
            request,
            entropy,
            passwords: Vec::new(),
            fetched: Vec::new(),
            kind: CallKind::Request,
            observes_headers: false,
            is_cached: false,
        }
    }

    /// Removes the parts of the request that are not in the key of a cached path.
    pub fn restrict(&mut self, rule: &CacheRule) {
        Arc::make_mut(&mut self.vars).remove(REMOTE_ADDR);
        let headers = &mut Arc::make_mut(&mut self.request).headers;
        *headers = headers
            .iter()
            .filter_map(|(name, value)| rule.filter(name, value).map(|value| (name.clone(), value)))
            .collect();
        (self.observes_headers, self.is_cached) = (true, true);
    }

    /// The same call as another kind.
    #[must_use]
    pub fn of_kind(self, kind: CallKind) -> Self {
        ScriptCall { kind, ..self }
    }

    /// Returns true if an earlier run has asked for a hash or a response.
    #[must_use]
    pub fn has_results(&self) -> bool {
        !self.fetched.is_empty() || !self.passwords.is_empty()
    }
}

/// A call that is ready to run, with the script and the permissions that its transaction found.
#[derive(Clone, Debug)]
pub struct PreparedCall {
    /// The call.
    pub call: ScriptCall,
    /// The script.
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

/// The slow work that a call waits for between two runs, while its bucket serves other calls.
#[derive(Clone, Debug, PartialEq)]
pub enum Suspension {
    /// A hash of `kvdb.password`.
    Password(PasswordInput),
    /// The slow digest of a request that has both a password and an idempotency key.
    Digest,
    /// The response to a request of `kvdb.fetch`.
    Fetch(Box<Fetch>),
}

/// The result of a call.
pub struct Report {
    /// The transaction, with the writes to commit.
    pub txn: Transaction,
    /// The answer, or the error that ended the script.
    pub result: Result<Answer>,
    /// The resources that the call used.
    pub cost: Cost,
    /// The lines of `kvdb.log`, even if the script failed.
    pub log: Vec<String>,
    /// The writes that the script was refused.
    pub refused_writes: RefusedWrites,
    /// The work that remains.
    pub handoff: Option<Handoff>,
    /// The inputs that it used besides rows.
    pub inputs: Inputs,
    /// The secrets that it read. They are masked in the log and in errors already.
    pub secrets: Secrets,
    /// The called script and its modules.
    pub(super) scripts: Vec<Arc<Script>>,
    pub(super) header_reads: HeaderReads,
    /// The UUIDs without which the call must run again.
    pub(super) misplaced: UuidMarks,
}

impl Report {
    /// Returns true if this was a shared run that needed the inputs of one client. Its result means nothing.
    #[must_use]
    pub fn is_void(&self, call: &ScriptCall) -> bool {
        self.inputs.is_personal && call.kind == CallKind::LiveRerun(Rerun::Shared)
    }

    /// The request headers on which the response may depend.
    #[must_use]
    pub fn header_use(&self) -> HeaderUse {
        self.header_reads.to_use(&self.scripts)
    }

    /// The headers and the signature that identify the caller.
    #[must_use]
    pub fn caller_use(&self) -> CallerUse {
        let signer = self.header_reads.signature.map(|(signer, _)| signer);
        CallerUse { headers: self.header_use(), signer }
    }

    /// Returns true if the script has checked a signature that is valid.
    #[must_use]
    pub fn has_passed_signature(&self) -> bool {
        self.header_reads.signature.is_some_and(|(_, is_valid)| is_valid)
    }

    /// The cookies that the script has looked up in vain, if its path is cached.
    pub fn missing_cookies(&self) -> impl Iterator<Item = &str> {
        self.header_reads.missing_cookies.iter().map(String::as_str)
    }

    /// The headers that the script has looked up by name, if the call observes them.
    pub fn header_names(&self) -> impl Iterator<Item = &str> {
        self.header_reads.names.iter().map(String::as_str)
    }

    /// Returns true if the scripts of the call handle passwords.
    #[must_use]
    pub fn uses_passwords(&self) -> bool {
        self.scripts.iter().any(|script| script.source.contains("kvdb.password"))
    }

    /// Writes the lines of `kvdb.log` to the node's log. Dry runs show them to the caller instead.
    pub fn write_log(&self, call: &ScriptCall) {
        for line in &self.log {
            tracing::info!(
                // The name by which `--log` selects these lines.
                target: "kvdb::script",
                script = call.name.as_str(),
                path = call.request.logged_path(),
                request = call.request.id(),
                "{line}"
            );
        }
    }
}
