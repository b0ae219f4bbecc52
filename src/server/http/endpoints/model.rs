//! The columns of the endpoint table.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::Method;
use kvdb_engine::api::parameters::{IDEMPOTENCY_KEY, IDEMPOTENCY_TTL, Parameter, Values};
use kvdb_engine::api::paths::CREDENTIALS;
use kvdb_engine::api::{ErrorCode, schema};
use kvdb_engine::policy::role::Role;
use kvdb_rows::error::{Error, Result};
use schemars::JsonSchema;
use serde_json::{Value, json};

use crate::http::frontend::state::ServerState;
use crate::http::request::body::{BodyLimit, RequestBody};
use crate::http::request::fields::Fields;
use crate::http::request::head::RequestHead;
use crate::http::request::names::{Ignored, Others};
use crate::http::request::text::is_on;
use crate::http::response::Outcome;

/// Handles a request on the node where its endpoint runs.
pub(crate) type Handler = for<'a> fn(
    &'a Arc<ServerState>,
    &'a RequestHead,
    &'a mut RequestBody,
) -> BoxFuture<'a, Outcome>;

/// One row of the table.
pub(crate) struct Endpoint {
    /// The `operationId` in OpenAPI.
    pub(crate) id: &'static str,
    pub(crate) summary: &'static str,
    /// `GET` includes `HEAD`, unless the endpoint writes.
    pub(crate) method: Method,
    /// A template, with placeholders in braces.
    pub(crate) path: &'static str,
    /// Any of these selects this endpoint among those of the same method and path. One without any is the default.
    pub(crate) selected_by: &'static [Parameter],
    /// Its other query parameters and headers.
    pub(crate) parameters: &'static [Parameter],
    pub(crate) others: Others,
    /// Added to the error for a parameter that it does not take.
    pub(crate) advice: &'static str,
    pub(crate) needs: Needs,
    /// The roles of named tokens that it accepts, too.
    pub(crate) roles: &'static [Role],
    pub(crate) runs: Runs,
    pub(crate) waits: Option<Waits>,
    pub(crate) body: &'static [Media],
    pub(crate) limit: BodyLimit,
    pub(crate) status: u16,
    pub(crate) returns: &'static [Media],
    /// Response headers besides those that follow from the other columns.
    pub(crate) headers: &'static [&'static str],
    /// The same for errors.
    pub(crate) errors: &'static [ErrorCode],
    /// The action in the audit log, if it is audited.
    pub(crate) audit: Option<&'static str>,
    /// The label `route` in metrics and the request log.
    pub(crate) metric: &'static str,
    pub(crate) handler: Handler,
}

/// The credential that an endpoint needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    Nothing,
    /// The admin key, which is checked before the handler runs.
    Admin,
    /// The admin key, unless `--create-buckets` spares the caller.
    Creator,
    /// These permissions. The bucket's policy decides, in the state that the request runs on.
    Bucket(&'static str),
    /// The same for the owner, or the admin key for a part of what the endpoint does.
    OwnerOrAdmin,
}

/// The node on which an endpoint runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Runs {
    /// On the receiving node, always: rate limits do not apply.
    Probe,
    /// On the receiving node, which it is about.
    Node,
    /// On the receiving node, if that is a member with healthy data.
    Replica,
    /// On the leader, even if its data is corrupt: it changes the cluster.
    Cluster,
    /// On the leader; followers forward it.
    Leader,
    /// On the leader, or on any replica if the script is read-only; followers redirect it.
    Script,
    /// On the leader; followers redirect it, or relay its lines.
    Batch,
}

/// The event that the receiving node waits for after a write has run, if the request has `wait`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waits {
    /// For the turn of a place in a lock's line.
    Turn,
    /// The same, but it renews the place meanwhile, and gives it up at the end.
    Grant,
    /// For a job to take. The response is 204 if there is none.
    Job,
}

impl Runs {
    /// Returns true if the endpoint reads or writes buckets.
    pub(crate) fn uses_data(self) -> bool {
        matches!(self, Runs::Replica | Runs::Leader | Runs::Script | Runs::Batch)
    }
}

impl Endpoint {
    /// Returns true if its responses say whether the request was applied.
    pub(crate) fn may_write(&self) -> bool {
        self.method != Method::GET || self.runs == Runs::Script
    }

    /// Returns true if an owner or an operator may need it to end an overload, so that a bucket's shares do not apply.
    pub(crate) fn is_administrative(&self) -> bool {
        self.audit.is_some() || matches!(self.needs, Needs::Admin | Needs::OwnerOrAdmin)
    }

    /// All its query parameters and headers.
    pub(crate) fn all_parameters(&self) -> impl Iterator<Item = &'static Parameter> + use<> {
        self.selected_by.iter().chain(self.parameters)
    }

    /// Returns true if it has a parameter.
    pub(crate) fn takes(&self, parameter: &Parameter) -> bool {
        self.all_parameters().any(|accepted| accepted.id == parameter.id)
    }

    /// Returns true if the query selects it.
    pub(crate) fn is_selected(&self, head: &RequestHead) -> bool {
        self.selected_by.iter().any(|parameter| match parameter.values {
            Values::Flag => head.query.flag(parameter.name),
            Values::StrictFlag => head.query.get(parameter.name).is_some_and(|value| is_on(value)),
            _ => head.query.get(parameter.name).is_some(),
        })
    }

    /// The treatment of names that it does not take. A POST that runs on a replica is a read with a body.
    fn others(&self) -> Others {
        match self.others {
            Others::Rejected(tolerated) if self.may_write() && self.runs != Runs::Replica => {
                Others::AllRejected(tolerated)
            }
            others => others,
        }
    }

    /// Checks the names in the query that it does not take.
    pub(crate) fn check_query(&self, head: &RequestHead) -> Result<Ignored> {
        let mut ignored = Ignored::default();
        if self.others == Others::Passed {
            return Ok(ignored);
        }
        let query_names = || {
            self.all_parameters()
                .filter(|parameter| parameter.place == "query")
                .map(|parameter| parameter.name)
        };
        for (name, value) in head.query.pairs() {
            if !query_names().chain(CREDENTIALS).any(|known| known == name) {
                let known: Vec<_> = query_names().collect();
                ignored
                    .add(name, value, &known, self.others())
                    .map_err(|error| self.with_advice(error))?;
            }
        }
        Ok(ignored)
    }

    /// Checks a body that it has no use for: `curl -d` puts parameters there.
    pub(crate) fn check_unused_body(&self, head: &RequestHead, body: &Bytes) -> Result<Ignored> {
        let Ok(fields) = Fields::parse(head, body) else { return Ok(Ignored::default()) };
        let in_body = |error| self.with_advice(Error::invalid(format!("in the body, {error}")));
        fields.check_names(&[], self.others()).map_err(in_body)
    }

    fn with_advice(&self, error: Error) -> Error {
        let text = error.to_string();
        match self.advice {
            "" => error,
            advice if text.ends_with('?') => Error::invalid(format!("{text} {advice}")),
            advice => Error::invalid(format!("{text}. {advice}")),
        }
    }
}

/// A named JSON Schema.
pub(crate) type Schema = (&'static str, fn() -> Value);

/// A media type of a body, with its schema.
pub(crate) struct Media {
    pub(crate) kind: &'static str,
    pub(crate) schema: Schema,
    /// The schema of each line or event.
    pub(crate) item: Option<Schema>,
}

pub(crate) const JSON: &str = "application/json";
pub(crate) const JSONL: &str = "application/jsonl";
pub(crate) const FORM: &str = "application/x-www-form-urlencoded";

pub(crate) const TEXT: Media = media("text/plain", "Text", schema::of::<String>);
pub(crate) const BYTES: Media = media("*/*", "Bytes", || json!({ "description": "Any bytes" }));
/// Goes with [`BYTES`], and with [`TEXT`] as a body: client generators omit calls that have only those.
pub(crate) const BINARY: Media =
    media("application/octet-stream", "Binary", || json!({ "type": "string", "format": "binary" }));
pub(crate) const LINES: Media = Media { kind: JSONL, ..TEXT };

pub(crate) const fn media(kind: &'static str, name: &'static str, schema: fn() -> Value) -> Media {
    Media { kind, schema: (name, schema), item: None }
}

pub(crate) const fn json<T: JsonSchema>(name: &'static str) -> Media {
    media(JSON, name, schema::of::<T>)
}

/// A `GET` without parameters, which rows override.
pub(crate) const DEFAULT: Endpoint = Endpoint {
    id: "",
    summary: "",
    method: Method::GET,
    path: "",
    selected_by: &[],
    parameters: &[],
    others: Others::Rejected(&[]),
    advice: "",
    needs: Needs::Nothing,
    roles: &[],
    runs: Runs::Node,
    waits: None,
    body: &[],
    limit: BodyLimit::fixed("a request body", 4 << 10),
    status: 200,
    returns: &[],
    headers: &[],
    errors: &[],
    audit: None,
    metric: "",
    handler: |_, _, _| unreachable!("every row names its handler"),
};

/// The credential of a bucket's owner.
pub(crate) const OWNER: Needs = Needs::Bucket("the secret key");

/// A read for the owner of a bucket.
pub(crate) const OWNER_READ: Endpoint = Endpoint { needs: OWNER, runs: Runs::Replica, ..DEFAULT };

/// A change that only the owner may make.
pub(crate) const OWNER_WRITE: Endpoint = Endpoint {
    method: Method::PUT,
    parameters: &[IDEMPOTENCY_KEY, IDEMPOTENCY_TTL],
    runs: Runs::Leader,
    ..OWNER_READ
};
