//! The description of the HTTP interface: an OpenAPI 3.1 document, served at `/-/openapi.json`.
//!
//! It is made from tables: the calls with their parameters, bodies and answers in `routes.rs`, the JSON
//! bodies in `schemas.rs`. A call lists its [`ErrorCode`]s, and their statuses and meanings come from there.
//! A test in `http` compares paths and methods with those that nodes really serve.
//!
//! Two methods are not in the document, because they are the same everywhere: `OPTIONS`, and `HEAD`, which
//! works like `GET` except for running a script.

mod model;
mod objects;
mod parameters;
mod routes;
mod schemas;

use std::sync::LazyLock;

use serde_json::{Map, Value, json};

use self::model::{Answer, Call, Content, Parameter, Place};
use self::objects::{object, reference, with};
use self::parameters::{HEADERS, PARAMETERS};
use self::routes::ROUTES;
use super::error::ErrorCode;

const VERSION: &str = "3.1.1";
const TITLE: &str = "KVdb";
const ABOUT: &str = "A replicated key-value store with Lua scripts. Every node serves all calls. \
    `HEAD` works like `GET`, except for running a script.";

/// The whole document as JSON text.
#[must_use]
pub fn document() -> &'static str {
    static TEXT: LazyLock<String> = LazyLock::new(|| build().to_string());
    &TEXT
}

fn build() -> Value {
    json!({
        "openapi": VERSION,
        "info": {
            "title": TITLE,
            "version": env!("CARGO_PKG_VERSION"),
            "description": ABOUT,
            "license": { "name": "Apache-2.0", "identifier": "Apache-2.0" },
        },
        "paths": paths(),
        "components": {
            "securitySchemes": schemas::security(),
            "parameters": object(PARAMETERS.iter().map(|p| (p.key, parameter(p)))),
            "headers": object(HEADERS.iter().map(|(name, about, kind)| {
                (*name, json!({ "description": about, "schema": { "type": kind } }))
            })),
            "schemas": schemas::all(),
        },
    })
}

fn paths() -> Value {
    object(ROUTES.iter().map(|(path, calls)| {
        (*path, object(calls.iter().map(|call| (call.method.as_str(), operation(path, call)))))
    }))
}

fn operation(path: &'static str, call: &Call) -> Value {
    let parameters = path_parameters(path).into_iter().chain(call.parameters.iter().copied());
    let operation = json!({
        "operationId": call.id,
        "summary": call.summary,
        "description": format!("Needs: {}.", call.needs),
        "parameters": parameters.map(|key| reference("parameters", key)).collect::<Vec<_>>(),
        "responses": responses(call),
        "security": schemas::accepted(call.needs),
    });
    let needed = call.body.iter().all(|(_, schema)| !schemas::MAY_BE_EMPTY.contains(schema));
    let body = || json!({ "required": needed, "content": content(call.body) });
    with(operation, "requestBody", (!call.body.is_empty()).then(body))
}

/// The parameters of a path, which are its names in braces.
fn path_parameters(path: &'static str) -> Vec<&'static str> {
    let parts = path.split('{').skip(1);
    parts.filter_map(|part| part.split_once('}')).map(|(name, _)| name).collect()
}

fn parameter(parameter: &Parameter) -> Value {
    json!({
        "name": parameter.name,
        "in": parameter.place.as_str(),
        "required": parameter.place == Place::Path,
        "description": parameter.about,
        "schema": parameter.schema.to_json(),
    })
}

fn content(content: Content) -> Value {
    let schema = |name| json!({ "schema": reference("schemas", name) });
    object(content.iter().map(|(media, name)| (*media, schema(name))))
}

fn responses(call: &Call) -> Value {
    let mut responses: Map<String, Value> = Map::new();
    for answer in call.answers {
        responses.insert(answer.status.to_string(), success(call, answer));
    }
    let mut codes: Vec<ErrorCode> = call.errors.iter().copied().flatten().copied().collect();
    codes.sort_by_key(|code| (code.status().as_u16(), code.as_str()));
    codes.dedup();
    for same in codes.chunk_by(|a, b| a.status() == b.status()) {
        if let Some(first) = same.first() {
            responses.insert(first.status().as_u16().to_string(), failure(call, same));
        }
    }
    Value::Object(responses)
}

fn success(call: &Call, answer: &Answer) -> Value {
    let headers = answer.headers.iter().copied().chain(applied(call));
    let response = json!({ "description": answer.about, "headers": headers_of(headers) });
    let body = || content(answer.content);
    with(response, "content", (!answer.content.is_empty()).then(body))
}

fn failure(call: &Call, codes: &[ErrorCode]) -> Value {
    let names: Vec<_> = codes.iter().map(|code| format!("`{code}`")).collect();
    let later = codes.iter().any(|code| matches!(code.status().as_u16(), 429 | 503));
    let headers = later.then_some("Retry-After").into_iter().chain(applied(call));
    json!({
        "description": names.join(", "),
        "headers": headers_of(headers),
        "content": content(routes::ERROR),
    })
}

/// The header that all answers to a call have if it can write.
fn applied(call: &Call) -> Option<&'static str> {
    call.can_write().then_some("X-Kvdb-Applied")
}

fn headers_of<'a>(names: impl Iterator<Item = &'a str>) -> Value {
    object(names.map(|name| (name, reference("headers", name))))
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
            let answers = operation["responses"].as_object().unwrap();
            assert!(answers.keys().any(|status| status < &"400".to_owned()), "{call}: no success");
            assert!(answers.keys().any(|status| status >= &"400".to_owned()) || cannot_fail(&call));
        }
    }

    fn parameters_in(call: &str) -> BTreeSet<&str> {
        call.split('{').skip(1).map(|part| part.split_once('}').unwrap().0).collect()
    }

    /// Returns true for calls that have no error of their own.
    fn cannot_fail(call: &str) -> bool {
        [
            "get /livez",
            "get /metrics",
            "get /-/openapi.json",
            "get /-/cluster",
            "get /-/cluster/version",
        ]
        .contains(&call)
    }

    #[test]
    fn every_error_code_is_in_an_answer_with_its_status() {
        let document = parsed();
        for code in ErrorCode::ALL {
            let status = code.status().as_u16().to_string();
            let named = operations(&document).iter().any(|(_, operation)| {
                let about = &operation["responses"][&status]["description"];
                about.as_str().is_some_and(|about| about.contains(&format!("`{code}`")))
            });
            assert!(named, "no call answers {status} `{code}`");
        }
    }

    /// The table of errors in `docs/reference/http.md` has a row for each status.
    #[test]
    fn the_manual_describes_every_error_code() {
        let reference = include_str!("../../docs/reference/http.md");
        let (_, table) = reference.split_once("\n## Errors\n").unwrap();
        for code in ErrorCode::ALL {
            let mut rows = table.lines().filter(|line| line.starts_with('|'));
            let row = rows.find(|line| line.contains(&format!("`{code}`")));
            let row = row.unwrap_or_else(|| panic!("`{code}` is not in docs/reference/http.md"));
            let cells: Vec<_> = row.split('|').map(str::trim).collect();
            let status = code.status().as_u16().to_string();
            let retryable = if code.is_retryable() { "yes" } else { "no" };
            let expected = [&status, retryable, code.applied().as_str()];
            assert_eq!([cells[1], cells[3], cells[4]], expected, "`{code}`: {row}");
        }
    }

    #[test]
    fn every_answer_to_a_call_that_can_write_says_if_it_was_applied() {
        for (call, operation) in operations(&parsed()) {
            let silent = |answer: &Value| answer["headers"].get("X-Kvdb-Applied").is_none();
            let answers = operation["responses"].as_object().unwrap();
            let reads = call.starts_with("get ") && !call.ends_with("/scripts/{script}");
            assert!(answers.values().all(|answer| silent(answer) == reads), "{call}");
        }
    }
}
