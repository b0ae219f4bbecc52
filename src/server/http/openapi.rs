//! Derives the OpenAPI 3.1 document from the endpoint table.
//!
//! OpenAPI has one operation for each method and path. Endpoints that differ by a query parameter are merged into it, and
//! also listed one by one under `x-variants`.

use std::sync::LazyLock;

use kvdb_engine::api::ErrorCode::*;
use kvdb_engine::api::{ErrorBody, ErrorCode, parameters};
use kvdb_engine::features;
use kvdb_engine::policy::role::Role;
use serde_json::{Map, Value, json};

use super::endpoints::model::{self, Endpoint, Media, Needs, Runs, TEXT};
use super::endpoints::{self, ROUTES};
use super::request::names::Others;

const ABOUT: &str = "A replicated key-value store with Lua scripts. Any node accepts any request. \
    `HEAD` works like `GET`, but does not run scripts. \
    Send `Accept: application/json`: without it, lists and errors are plain text.";
const ERROR: &[Media] = &[TEXT, model::json::<ErrorBody>("Error")];

/// The document as JSON text.
pub(super) fn document() -> &'static str {
    static DOCUMENT: LazyLock<String> = LazyLock::new(|| build().to_string());
    &DOCUMENT
}

fn build() -> Value {
    let paths = ROUTES.iter().map(|route| {
        let operations = route.endpoints.iter().map(|endpoint| {
            let same = route.endpoints.iter().filter(|other| other.method == endpoint.method);
            (
                endpoint.method.as_str().to_lowercase(),
                merged(same.map(|endpoint| operation(endpoint)).collect()),
            )
        });
        (route.path, object(operations))
    });
    let media = endpoints::all()
        .flat_map(|endpoint| endpoint.body.iter().chain(endpoint.returns))
        .chain(ERROR);
    let schemas = media.flat_map(|media| [Some(media.schema), media.item]).flatten();
    let parameters = features::all_parameters().map(|parameter| {
        let required = parameter.place == "path" || matches!(parameter.values, parameters::Values::RequiredText | parameters::Values::RequiredPattern(_) | parameters::Values::RequiredInteger(_) | parameters::Values::RequiredSeconds(_));
        let schema = parameter.values.schema();
        (parameter.id, json!({ "name": parameter.name, "in": parameter.place, "required": required, "description": parameter.about, "schema": schema }))
    });
    let headers = parameters::RESPONSE_HEADERS.iter().map(|(name, kind, about)| {
        (*name, json!({ "description": about, "schema": { "type": kind } }))
    });
    let mut document = json!({
        "openapi": "3.1.1",
        "info": {
            "title": "KVdb",
            "version": env!("CARGO_PKG_VERSION"),
            "description": ABOUT,
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "paths": object(paths),
        "components": {
            "securitySchemes": {
                "bearer": { "type": "http", "scheme": "bearer" },
                "basic": { "type": "http", "scheme": "basic", "description": "The key as the user name" },
                "accessToken": { "type": "apiKey", "in": "query", "name": "access_token" },
                "key": { "type": "apiKey", "in": "query", "name": "key" },
            },
            "parameters": object(parameters),
            "headers": object(headers),
            "schemas": object(schemas.map(|(name, schema)| (name, schema()))),
        },
    });
    let components = json!({
        "parameters": { "scriptParams": script_parameters() },
        // Without a title, generators name its field `definition` like the schema `IndexDefinition`.
        "schemas": { "Index": { "title": "IndexInfo" } },
    });
    merge(&mut document, &json!({ "components": components }));
    merge(&mut document, &json!({ "components": { "schemas": closed_bodies() } }));
    widen_integers(&mut document);
    document
}

/// Declares that a request's body has no further fields, because a write rejects those.
fn closed_bodies() -> Value {
    let bodies = endpoints::all().flat_map(|endpoint| endpoint.body).map(|media| media.schema);
    let with_fields = bodies.filter(|(_, schema)| schema().get("properties").is_some());
    object(with_fields.map(|(name, _)| (name, json!({ "additionalProperties": false }))))
}

/// Stands for the query parameters that are passed to a script. Its own name is never sent, but must not be `params`,
/// which is a local variable in generated Python.
fn script_parameters() -> Value {
    json!({
        "name": "args",
        "in": "query",
        "required": false,
        "description": "The script's `kvdb.var`: each field is a query parameter of its own",
        "style": "form",
        "explode": true,
        "schema": { "type": "object", "additionalProperties": true },
    })
}

/// Declares every integer as 64 bits wide. Many generators assume 32, which is too few for times and revisions.
fn widen_integers(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            let is_integer = match fields.get("type") {
                Some(Value::Array(kinds)) => kinds.contains(&json!("integer")),
                kind => kind.and_then(Value::as_str) == Some("integer"),
            };
            if is_integer {
                fields.insert("format".to_owned(), json!("int64"));
            }
            // A float of 32 bits, which generators choose by default, would round a TTL of a year.
            for (_, ttl) in fields.iter_mut().filter(|(name, _)| name.ends_with("ttl")) {
                let path = if ttl.get("schema").is_some() { "/schema" } else { "" };
                if let Some(Value::Object(schema)) = ttl.pointer_mut(path)
                    && schema.get("type").is_some_and(|kind| kind.to_string().contains("number"))
                {
                    schema.insert("format".to_owned(), json!("double"));
                }
            }
            fields.values_mut().for_each(widen_integers);
        }
        Value::Array(values) => values.iter_mut().for_each(widen_integers),
        _ => {}
    }
}

fn merged(variants: Vec<Value>) -> Value {
    let mut all = json!({});
    variants.iter().for_each(|variant| merge(&mut all, variant));
    if variants.len() > 1 {
        merge(&mut all, &json!({ "x-variants": variants }));
    }
    all
}

/// Adds the fields and items that a value lacks.
fn merge(into: &mut Value, other: &Value) {
    match (into, other) {
        (Value::Object(into), Value::Object(other)) => {
            for (name, value) in other {
                merge(into.entry(name).or_insert_with(|| value.clone()), value);
            }
        }
        (Value::Array(into), Value::Array(other)) => {
            let missing: Vec<_> =
                other.iter().filter(|item| !into.contains(item)).cloned().collect();
            into.extend(missing);
        }
        _ => {}
    }
}

fn operation(endpoint: &Endpoint) -> Value {
    let in_path =
        endpoint.path.split('/').filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
    let parameters = in_path.chain(endpoint.all_parameters().map(|parameter| parameter.id));
    let parameters =
        parameters.chain((endpoint.others == Others::Passed).then_some("scriptParams"));
    let any = json!([{}, { "bearer": [] }, { "basic": [] }, { "accessToken": [] }, { "key": [] }]);
    let (needs, security) = match endpoint.needs {
        Needs::Nothing => ("nothing", json!([])),
        Needs::Admin => ("the admin key", json!([{ "bearer": [] }, { "basic": [] }])),
        Needs::Creator => ("the admin key, unless `--create-buckets` spares the caller", any),
        Needs::OwnerOrAdmin if endpoint.id == "changePolicy" => {
            ("the secret key; the admin key can only replace `secret_key`", any)
        }
        Needs::OwnerOrAdmin => ("the secret key or the admin key", any),
        Needs::Bucket(permissions) => (permissions, any),
    };
    let roles = Role::alternatives(endpoint.roles, endpoint.roles)
        .filter(|_| endpoint.needs != Needs::Nothing);
    let roles = roles.map(|roles| format!("; or a token with {roles}")).unwrap_or_default();
    let mut operation = json!({
        "operationId": endpoint.id,
        "summary": endpoint.summary,
        "description": format!("Needs: {needs}{roles}."),
        "parameters": parameters.map(|id| reference("parameters", id)).collect::<Vec<_>>(),
        "responses": responses(endpoint),
        "security": security,
    });
    if let Some(first) = endpoint.body.first() {
        let schema = first.schema.1();
        let may_be_empty =
            schema.get("type").is_none() || schema.get("required") == Some(&json!([]));
        let body = json!({ "required": !may_be_empty, "content": content(endpoint.body) });
        merge(&mut operation, &json!({ "requestBody": body }));
    }
    if !endpoint.selected_by.is_empty() {
        let names: Vec<_> = endpoint.selected_by.iter().map(|parameter| parameter.name).collect();
        merge(&mut operation, &json!({ "x-selected-by": names }));
    }
    operation
}

fn responses(endpoint: &Endpoint) -> Value {
    let response = |status: u16, about: &str, headers: &[&str], body: &[Media]| {
        let applied = endpoint.may_write().then_some("X-Kvdb-Applied");
        let headers = headers
            .iter()
            .copied()
            .chain(applied)
            .chain(["X-Kvdb-Request-Id"])
            .map(|name| (name, reference("headers", name)));
        let mut response = json!({ "description": about, "headers": object(headers) });
        if !body.is_empty() {
            merge(&mut response, &json!({ "content": content(body) }));
        }
        (status.to_string(), response)
    };
    let headers = [
        endpoint.headers,
        only_if(endpoint.others != Others::Passed, &["X-Kvdb-Ignored"]),
        only_if(endpoint.path.contains("{bucket}"), &["X-Kvdb-Revision"]),
        only_if(endpoint.takes(&parameters::CONSISTENCY), &["X-Kvdb-Age-Ms"]),
        only_if(endpoint.takes(&parameters::CURSOR), &["X-Kvdb-Cursor", "X-Kvdb-Truncated"]),
    ]
    .concat();
    let mut all =
        Map::from_iter([response(endpoint.status, "Success", &headers, endpoint.returns)]);
    if endpoint.takes(&parameters::IF_NONE_MATCH) {
        all.extend([response(304, "Not modified", &headers, &[])]);
    }
    if endpoint.waits == Some(model::Waits::Job) {
        all.extend([response(204, "No job is due", &headers, &[])]);
    }
    if matches!(endpoint.runs, Runs::Script | Runs::Batch) {
        all.extend([response(307, "Repeat the request at the leader", &["Location"], &[])]);
    }
    for same in errors(endpoint).chunk_by(|a, b| a.status() == b.status()) {
        let status = same.first().map_or(0, |code| code.status().as_u16());
        let names: Vec<_> = same.iter().map(|code| format!("`{code}`")).collect();
        let headers = only_if(matches!(status, 429 | 503), &["Retry-After"]);
        all.extend([response(status, &names.join(", "), headers, ERROR)]);
    }
    Value::Object(all)
}

/// The errors of an endpoint, by status.
fn errors(endpoint: &Endpoint) -> Vec<ErrorCode> {
    let writes_data = endpoint.may_write() && endpoint.runs.uses_data();
    let mut codes = [
        endpoint.errors,
        only_if(
            endpoint.runs != Runs::Probe,
            &[Invalid, PathNotFound, MethodNotAllowed, RateLimited, Overloaded, Internal],
        ),
        only_if(endpoint.needs != Needs::Nothing, &[Unauthorized, Forbidden, NoLeader]),
        only_if(endpoint.runs.uses_data(), &[Corrupt]),
        only_if(endpoint.path.contains("{bucket}"), &[BucketNotFound, BucketMoved]),
        only_if(endpoint.may_write(), &[TooLarge, Conflict, OutcomeUnknown]),
        only_if(writes_data, &[DiskFull, IdempotencyMismatch, IdempotencyFull]),
        only_if(endpoint.takes(&parameters::FORMAT), &[Format]),
        only_if(endpoint.takes(&parameters::MIN_REVISION), &[Behind]),
    ]
    .concat();
    codes.sort_by_key(|code| (code.status(), code.as_str()));
    codes.dedup();
    codes
}

fn only_if<T>(condition: bool, items: &[T]) -> &[T] {
    if condition { items } else { &[] }
}

fn content(media: &[Media]) -> Value {
    object(media.iter().map(|media| {
        let schemas = [("schema", Some(media.schema)), ("x-item-schema", media.item)].into_iter();
        (
            media.kind,
            object(
                schemas
                    .filter_map(|(field, schema)| Some((field, reference("schemas", schema?.0)))),
            ),
        )
    }))
}

fn object<K: Into<String>>(fields: impl Iterator<Item = (K, Value)>) -> Value {
    fields.collect()
}

fn reference(kind: &str, name: &str) -> Value {
    json!({ "$ref": format!("#/components/{kind}/{name}") })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn parsed() -> Value {
        serde_json::from_str(document()).unwrap()
    }

    fn operations(document: &Value) -> Vec<(String, Value)> {
        let paths = document["paths"].as_object().unwrap();
        let of_path = |(path, methods): (&String, &Value)| -> Vec<_> {
            let methods = methods.as_object().unwrap();
            let named = |(method, operation): (&String, &Value)| {
                (format!("{method} {path}"), operation.clone())
            };
            methods.iter().map(named).collect()
        };
        paths.iter().flat_map(of_path).collect()
    }

    /// Every reference within a value.
    fn references(value: &Value, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(fields) => {
                if let Some(Value::String(to)) = fields.get("$ref") {
                    found.insert(to.clone());
                }
                fields.values().for_each(|value| references(value, found));
            }
            Value::Array(values) => values.iter().for_each(|value| references(value, found)),
            _ => {}
        }
    }

    #[test]
    fn every_reference_has_its_component_and_every_component_is_used() {
        let document = parsed();
        let mut found = BTreeSet::new();
        references(&document, &mut found);
        for to in &found {
            let pointer = to.strip_prefix('#').unwrap();
            assert!(document.pointer(pointer).is_some(), "nothing is at {to}");
        }
        for kind in ["parameters", "headers", "schemas"] {
            for name in document["components"][kind].as_object().unwrap().keys() {
                let to = format!("#/components/{kind}/{name}");
                assert!(found.contains(&to), "nothing refers to {to}");
            }
        }
    }

    #[test]
    fn every_call_has_its_own_id_and_declares_the_parameters_of_its_path() {
        let document = parsed();
        let mut ids = BTreeSet::new();
        for (call, operation) in operations(&document) {
            let id = operation["operationId"].as_str().unwrap().to_owned();
            assert!(ids.insert(id.clone()), "{call}: the name {id} is taken");
            let parameters: Vec<_> = operation["parameters"].as_array().unwrap().iter().collect();
            let names: BTreeSet<_> = parameters
                .iter()
                .map(|p| &document.pointer(&p["$ref"].as_str().unwrap()[1..]).unwrap()["name"])
                .map(|name| name.as_str().unwrap())
                .collect();
            assert_eq!(names.len(), parameters.len(), "{call}: a parameter comes twice");
            assert!(parameters_in(&call).is_subset(&names), "{call}: {names:?}");
            let responses = operation["responses"].as_object().unwrap();
            assert!(
                responses.keys().any(|status| status < &"400".to_owned()),
                "{call}: no success"
            );
            assert!(
                responses.keys().any(|status| status >= &"400".to_owned())
                    || ["get /livez", "get /metrics"].contains(&&*call)
            );
        }
    }

    fn parameters_in(call: &str) -> BTreeSet<&str> {
        call.split('{').skip(1).map(|part| part.split_once('}').unwrap().0).collect()
    }

    #[test]
    fn every_error_code_is_in_an_answer_with_its_status() {
        let document = parsed();
        for code in ErrorCode::ALL {
            let status = code.status().as_u16().to_string();
            let named = operations(&document).iter().any(|(_, operation)| {
                let variants = operation["x-variants"].as_array().into_iter().flatten();
                variants.chain([operation]).any(|variant| {
                    let about = variant["responses"][&status]["description"].as_str();
                    about.is_some_and(|about| about.contains(&format!("`{code}`")))
                })
            });
            assert!(named, "no call answers {status} `{code}`");
        }
    }

    #[test]
    fn every_answer_to_a_call_that_can_write_says_if_it_was_applied() {
        for (call, operation) in operations(&parsed()) {
            let silent = |response: &Value| response["headers"].get("X-Kvdb-Applied").is_none();
            // The first variant: others of the same method may only read.
            let operation = operation.pointer("/x-variants/0").unwrap_or(&operation);
            let responses = operation["responses"].as_object().unwrap();
            let reads = call.starts_with("get ") && !call.ends_with("/scripts/{script}");
            assert!(responses.values().all(|response| silent(response) == reads), "{call}");
        }
    }
}
