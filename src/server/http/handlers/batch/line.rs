//! Lines of JSON, and the calls that they stand for.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kvdb_engine::api::data::RUN_FIELDS;
use kvdb_engine::api::paths;
use kvdb_engine::eval::BucketRequest;
use kvdb_engine::operations::idempotency::IdempotencyKey;
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::policy::Credential;
use kvdb_engine::script::{CallKind, HttpRequest, REMOTE_ADDR, ScriptCall};
use kvdb_engine::values::json;
use kvdb_engine::values::trace_context::TraceContext;
use kvdb_node::executor;
use kvdb_rows::encoding::shared_copy;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::{BucketName, ScriptName};
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use smol_str::SmolStr;

use super::response::Kind;
use crate::http::frontend::state::ServerState;
use crate::http::handlers::operation_fields::OperationFields;
use crate::http::handlers::script_call::{script_headers, script_vars};
use crate::http::handlers::transaction::{parse_list, parse_step, parse_string, parse_value};
use crate::http::request::head::RequestHead;
use crate::http::request::idempotency::{bind_to_script, read_retention};
use crate::http::request::names::is_dry_run;
use crate::http::request::query::Query;
use crate::http::request::text::is_off;

/// The field with a call's `Idempotency-Key`.
const ONCE: &str = "idempotency_key";

/// Makes calls of lines. Has all that the calls of a request share.
pub(super) struct Parser {
    credential: Credential,
    retention: Option<u64>,
    /// The path before a script's name.
    scripts: String,
    headers: Arc<[(SmolStr, SmolStr)]>,
    vars: BTreeMap<SmolStr, Bytes>,
    cookies: Vec<u8>,

    cause: TraceContext,
    value_bytes_max: usize,
    /// True if the query requests a dry run. A script may implement one; an operation would be applied.
    wants_dry_run: bool,
}

impl Parser {
    pub(super) fn new(
        server: &ServerState,
        head: &RequestHead,
        bucket: &BucketName,
    ) -> Result<Self> {
        let remote_addr = &head.origin.remote_addr;
        Ok(Parser {
            credential: head.credential()?,
            retention: read_retention(head, server.idempotency_seconds)?,
            scripts: paths::scripts(bucket.as_str()),
            headers: script_headers(head, None),
            vars: script_vars(&head.query, &Query::default(), remote_addr),
            cookies: head.cookies().join(&b';'),

            cause: head.cause,
            value_bytes_max: server.value_bytes_max,
            wants_dry_run: head
                .query
                .pairs()
                .any(|(name, value)| is_dry_run(name) && !is_off(value)),
        })
    }

    pub(super) fn parse(&self, line: &Bytes) -> Result<(Kind, executor::Call)> {
        let mut fields: OperationFields<'_> = json::parse(line).map_err(|e| {
            Error::invalid(match e.is_data() {
                // The reason could quote a value of any length.
                true => format!("a call is an object of JSON: see column {}", e.column()),
                false if line.contains(&0) => "a call is an object of JSON in UTF-8: this may be UTF-16".to_owned(),
                false if e.to_string().starts_with("trailing characters") => format!(
                    "a line has one call: {e}. curl drops line ends with -d, and keeps them with --data-binary"
                ),
                false => format!("a call is an object of JSON: {e}"),
            })
        })?;
        let once = match fields.remove(ONCE) {
            Some(raw) => {
                let key = string(ONCE, raw)?;
                let digest = self.digest(&fields);
                Some(
                    IdempotencyKey::new(key.as_bytes(), digest, &self.credential)?
                        .with_retention(self.retention),
                )
            }
            None => None,
        };
        let credential = self.credential.clone();
        if fields.get("run").is_some() {
            let call = self.script_call(&fields)?.of_kind(CallKind::BatchLine);
            let vars = self.vars.iter().filter(|(name, _)| *name != REMOTE_ADDR);
            let context =
                vars.flat_map(|(name, value)| [name.as_bytes(), value]).chain([&self.cookies[..]]);
            let once = once.map(|key| bind_to_script(key.with_context(context), &call.request));
            return Ok((Kind::Script, (BucketRequest::Run(call, credential), once)));
        }
        if self.wants_dry_run {
            return Err(Error::invalid("a batch has no dry run: this line was not run"));
        }
        let steps = match fields.remove("txn") {
            None => vec![parse_step(&fields, self.value_bytes_max)?],
            Some(_) if !fields.is_empty() => return Err(unknown(&fields, "`txn`")),
            Some(list) => parse_list(list.get(), self.value_bytes_max)?,
        };
        let request =
            BucketRequest::Operation(Operation::Batch(steps), credential, Some(self.cause));
        Ok((Kind::Operations, (request, once)))
    }

    fn script_call(&self, fields: &OperationFields<'_>) -> Result<ScriptCall> {
        let (mut name, mut vars, mut body) = (None, self.vars.clone(), Bytes::new());
        for (field, raw) in fields.iter() {
            match field {
                "run" => name = Some(ScriptName::parse(&string(field, raw)?)?),
                "params" => Self::add_params(&mut vars, raw)?,
                "body" => body = parse_value(field, raw.get()).map_err(Error::invalid)?,
                "body_base64" => {
                    let bytes = BASE64_STANDARD.decode(string(field, raw)?);
                    body = bytes.map_err(|_| Error::invalid("`body_base64` is base64"))?.into();
                }
                _ => return Err(unknown(fields, "`run`")),
            }
        }
        if body.len() > self.value_bytes_max {
            let max = self.value_bytes_max as u64;
            return Err(Error::TooLarge { limit: "a request body", max });
        }
        let name = name.ok_or(Error::Internal("a call without a name".to_owned()))?;
        let path = [&self.scripts, name.as_str()].concat();
        let (method, headers) = ("POST".into(), Arc::clone(&self.headers));
        Ok(ScriptCall::new(
            name,
            vars,
            HttpRequest {
                method,
                path,
                headers,
                body,
                cause: Some(self.cause),
                ..HttpRequest::default()
            },
        ))
    }

    /// Adds parameters as a form would: a number as it is spelled, a list or an object as JSON.
    fn add_params(vars: &mut BTreeMap<SmolStr, Bytes>, raw: &RawValue) -> Result<()> {
        // The values share this copy. Slices of the line would keep its whole chunk in memory.
        let copy = shared_copy(raw.get().as_bytes());
        let params: BTreeMap<SmolStr, &RawValue> = json::parse(&copy)
            .map_err(|_| Error::invalid("`params` is an object: {\"NAME\":VALUE}"))?;
        // Nobody can fake the address.
        for (name, raw) in
            params.into_iter().filter(|(name, raw)| name != REMOTE_ADDR && raw.get() != "null")
        {
            let value = match verbatim(raw.get()) {
                Some(text) => copy.slice_ref(text.as_bytes()),
                None => parse_value(&name, raw.get()).map_err(Error::invalid)?,
            };
            vars.insert(name, value);
        }
        Ok(())
    }

    /// A digest of everything that a line asks for. The order of the fields does not matter.
    fn digest(&self, fields: &OperationFields<'_>) -> [u8; 32] {
        let mut hash = Sha256::new();
        let path = [("", self.scripts.as_str())];
        let fields = fields.iter().map(|(name, raw)| (name, raw.get()));
        for text in path.into_iter().chain(fields).flat_map(|(name, raw)| [name, raw]) {
            hash.update((text.len() as u64).to_le_bytes());
            hash.update(text);
        }
        hash.finalize().into()
    }
}

/// The text of a JSON value that needs no conversion: a number, or a string without escapes.
fn verbatim(json: &str) -> Option<&str> {
    match json.strip_prefix('"') {
        Some(rest) => rest.strip_suffix('"').filter(|text| !text.as_bytes().contains(&b'\\')),
        None => Some(json).filter(|json| !json.starts_with(['[', '{'])),
    }
}

fn string(name: &str, raw: &RawValue) -> Result<String> {
    parse_string(name, raw.get()).map_err(Error::invalid)
}

/// A misspelt field must not be ignored.
fn unknown(fields: &OperationFields<'_>, beside: &str) -> Error {
    let is_known = |name: &str| RUN_FIELDS.iter().any(|(field, _)| *field == name);
    let name = fields.keys().find(|name| beside == "`txn`" || !is_known(name));
    let name = name.unwrap_or_default().escape_debug();
    Error::invalid(format!("`{name}` is not known beside {beside}"))
}
