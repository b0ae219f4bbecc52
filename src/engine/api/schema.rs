//! Derives the JSON Schemas of the OpenAPI document from the wire types.

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema};
use serde_json::{Value, json};

/// The schema of a type as it is serialized: a field that can be omitted is never `null`.
pub fn of<T: JsonSchema>() -> Value {
    derive::<T>(
        SchemaSettings::draft2020_12()
            .for_serialize()
            .with_transform(RecursiveTransform(omit_null)),
    )
}

/// The schema of a type as it is parsed from JSON: an optional field may be `null`.
pub fn nullable<T: JsonSchema>() -> Value {
    derive::<T>(SchemaSettings::draft2020_12())
}

/// The names of a type's fields.
pub fn fields<T: JsonSchema>() -> Vec<String> {
    let schema = of::<T>();
    let properties = schema.get("properties").and_then(Value::as_object);
    properties.into_iter().flat_map(|properties| properties.keys().cloned()).collect()
}

fn derive<T: JsonSchema>(mut settings: SchemaSettings) -> Value {
    (settings.inline_subschemas, settings.meta_schema) = (true, None);
    let settings = settings.with_transform(RecursiveTransform(simplify));
    let settings = settings.with_transform(RecursiveTransform(list_constants));
    settings.into_generator().into_root_schema_for::<T>().to_value()
}

fn omit_null(schema: &mut Schema) {
    let required = schema.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    let Some(Value::Object(properties)) = schema.get_mut("properties") else { return };
    for (_, field) in properties.iter_mut().filter(|(name, _)| !required.contains(&json!(name))) {
        if let Some(kind) = field.get_mut("type")
            && let Some([only, null]) = kind.as_array().map(Vec::as_slice)
            && null == "null"
        {
            *kind = only.clone();
        }
    }
}

/// Removes Rust's names of types, which mean nothing to clients, and a default that is no valid value.
fn simplify(schema: &mut Schema) {
    schema.remove("title");
    schema.remove("format");
    let values = schema.get("enum").and_then(Value::as_array);
    if values.zip(schema.get("default")).is_some_and(|(values, default)| !values.contains(default))
    {
        schema.remove("default");
    }
    if schema.get("properties").is_some() {
        schema.ensure_object().entry("required").or_insert(json!([]));
    }
}

/// Repeats a choice of constants as an `enum`. Without it, a generated Python client accepts only the first.
fn list_constants(schema: &mut Schema) {
    let Some(Value::Array(choices)) = schema.get("oneOf") else { return };
    let values: Option<Vec<Value>> = choices.iter().map(|one| one.get("const").cloned()).collect();
    if let Some(values) = values {
        schema.ensure_object().entry("enum").or_insert(Value::Array(values));
    }
}
