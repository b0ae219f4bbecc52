//! `POST /BUCKET`: several operations on keys, all or nothing.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use kvdb_engine::api::data::{Field, OPERATIONS};
use kvdb_engine::api::paths;
use kvdb_engine::eval::BucketRequest;
use kvdb_engine::operations::batch::BatchOperation;
use kvdb_engine::operations::operation::Operation;
use kvdb_engine::transaction::Lifetime;
use kvdb_engine::values::json::without_blanks;
use kvdb_engine::values::limits::BATCH_OPERATIONS_MAX;
use kvdb_engine::values::number::Number;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::Key;
use kvdb_rows::text::without_bom;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::keys::{TTL_FORM, parse_ttl, with_initial_ttl};
use super::operation_fields::OperationFields;
use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::head::RequestHead;
use crate::http::request::idempotency::read_idempotency_key;
use crate::http::request::names::{Ignored, Others};
use crate::http::request::text::parse_whole;
use crate::http::response::{Outcome, from_result, with_ignored};

/// The body: `txn`, and the fields beside it.
struct Body<'a> {
    txn: Operations<'a>,
    ignored: Result<Ignored>,
}

impl<'de> Deserialize<'de> for Body<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        struct Object;
        impl<'de> Visitor<'de> for Object {
            type Value = Body<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(
                self,
                mut fields: A,
            ) -> std::result::Result<Self::Value, A::Error> {
                let (mut txn, mut ignored) = (None, Ok(Ignored::default()));
                while let Some(name) = fields.next_key::<String>()? {
                    if name != "txn" {
                        let value = fields.next_value::<&RawValue>()?.get().as_bytes();
                        ignored = ignored.and_then(|mut all| {
                            all.add(&name, value, &["txn"], Others::AllRejected(&[])).map(|()| all)
                        });
                    } else if txn.replace(fields.next_value()?).is_some() {
                        return Err(A::Error::duplicate_field("txn"));
                    }
                }
                Ok(Body { txn: txn.ok_or_else(|| A::Error::missing_field("txn"))?, ignored })
            }
        }
        deserializer.deserialize_map(Object)
    }
}

/// The operations as they were sent. The limits are checked while the body is parsed: parsed as a whole, a
/// large body of nonsense would take many times its size in memory.
struct Operations<'a>(Vec<OperationFields<'a>>);

impl<'de> Deserialize<'de> for Operations<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        struct List;
        impl<'de> Visitor<'de> for List {
            type Value = Vec<OperationFields<'de>>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a list of operations")
            }

            fn visit_seq<A: SeqAccess<'de>>(
                self,
                mut items: A,
            ) -> std::result::Result<Self::Value, A::Error> {
                let mut operations = Vec::new();
                while let Some(fields) = items.next_element()? {
                    if operations.len() == BATCH_OPERATIONS_MAX {
                        return Err(A::Error::custom(TOO_MANY));
                    }
                    operations.push(fields);
                }
                Ok(operations)
            }
        }
        deserializer.deserialize_seq(List).map(Operations)
    }
}

/// The error by which the parser reports that there are too many operations.
const TOO_MANY: &str = "too many operations";

/// Runs a transaction on the leader.
pub(crate) async fn run(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let body = body.read().await?;
    let (steps, ignored) = parse_steps(&body, server.value_bytes_max)?;

    let (database, key) = (server.node.database(), read_idempotency_key(head, &body)?);
    let lacks_room = is_bulk(head)? && body.len() as u64 > database.known_room_for_copies();
    let kind = |operation, credential| match lacks_room {
        true => BucketRequest::WithoutRoom(operation, credential),
        false => BucketRequest::Operation(operation, credential, Some(head.cause)),
    };
    let request = kind(Operation::Batch(steps), head.credential()?);
    let response = from_result(database.execute(head.bucket()?, request, key).await)?;
    Ok(with_ignored(response, &ignored))
}

fn is_bulk(head: &RequestHead) -> Result<bool> {
    match head.headers.get(paths::BULK).map(http::HeaderValue::as_bytes) {
        None => Ok(false),
        Some(value) if value.eq_ignore_ascii_case(b"false") => Ok(false),
        Some(value) if value.eq_ignore_ascii_case(b"true") => Ok(true),
        Some(_) => Err(Error::invalid("X-Kvdb-Bulk must be `true` or `false`")),
    }
}

fn parse_steps(body: &Bytes, value_bytes_max: usize) -> Result<(Vec<BatchOperation>, Ignored)> {
    let body: Body<'_> = kvdb_engine::values::json::parse(without_bom(body)).map_err(|e| {
        if e.to_string().starts_with(TOO_MANY) {
            let text = format!("a transaction has at most {BATCH_OPERATIONS_MAX} operations");
            return Error::invalid(text);
        }
        let (line, column) = (e.line(), e.column());
        Error::invalid(match e.is_data() {
            // The reason could quote a value of any length.
            true => format!("send {{\"txn\":[…]}}: line {line}, column {column}"),
            false => format!("send {{\"txn\":[…]}}: {e}"),
        })
    })?;
    Ok((check_steps(&body.txn, value_bytes_max)?, body.ignored?))
}

/// The same for a list of operations that stands in a line of its own.
pub(crate) fn parse_list(list: &str, value_bytes_max: usize) -> Result<Vec<BatchOperation>> {
    let operations: Operations<'_> = serde_json::from_str(list).map_err(|e| {
        let too_many = e.to_string().starts_with(TOO_MANY);
        let most = format!("`txn` is a list of at most {BATCH_OPERATIONS_MAX} operations");
        let place = if too_many { String::new() } else { format!(": see column {}", e.column()) };
        Error::invalid(most + &place)
    })?;
    check_steps(&operations, value_bytes_max)
}

fn check_steps(operations: &Operations<'_>, value_bytes_max: usize) -> Result<Vec<BatchOperation>> {
    let numbered = operations.0.iter().enumerate();
    let step =
        |(index, fields)| Fields { index: Some(index), fields }.checked_step(value_bytes_max);
    numbered.map(step).collect()
}

/// Parses an operation that is no part of a list.
pub(crate) fn parse_step(
    fields: &OperationFields<'_>,
    value_bytes_max: usize,
) -> Result<BatchOperation> {
    Fields { index: None, fields }.checked_step(value_bytes_max)
}

/// One operation's fields as they were sent.
struct Fields<'f, 'a> {
    /// Its place in a transaction.
    index: Option<usize>,
    fields: &'f OperationFields<'a>,
}

impl Fields<'_, '_> {
    fn checked_step(&self, value_bytes_max: usize) -> Result<BatchOperation> {
        let mut named = self.fields.keys().filter_map(|name| {
            let verb = name.strip_suffix("_base64").unwrap_or(name);
            OPERATIONS
                .iter()
                .find(|(known_verb, _)| *known_verb == verb)
                .map(|operation| (name, operation))
        });
        let (Some((name, (verb, known))), None) = (named.next(), named.next()) else {
            let or_run = if self.index.is_none() { ", or run with a script" } else { "" };
            return Err(self.wrong(&format!(
                "name one of set, delete, incr, expire, get, check with a key{or_run}"
            )));
        };
        let key = if name == *verb { self.string(name)?.into() } else { self.base64(name)? };
        let step = self.step(verb, Key::parse(key)?, value_bytes_max)?;
        self.check_names(name, known).map(|()| step)
    }

    fn step(&self, verb: &str, key: Key, value_bytes_max: usize) -> Result<BatchOperation> {
        Ok(match verb {
            "set" => {
                let value = self.value()?;
                if value.len() > value_bytes_max {
                    let max = value_bytes_max as u64;
                    return Err(Error::TooLarge { limit: "a value", max });
                }
                let content_type = self.raw("type").map(|_| self.string("type")).transpose()?;
                BatchOperation::Set { key, value, content_type, lifetime: self.expiry()? }
            }
            "delete" => BatchOperation::Delete { key },
            "incr" => BatchOperation::Increment {
                key,
                by: self.by()?,
                lifetime: with_initial_ttl(self.lifetime()?, self.raw("initial_ttl"))?,
            },
            "get" => BatchOperation::Get { key },
            "expire" => match self.expiry()? {
                Lifetime::Default => {
                    return Err(self
                        .wrong("`expire` takes a `ttl` or an `expires_at`; 0 removes the expiry"));
                }
                lifetime => BatchOperation::Expire { key, lifetime },
            },
            _ => BatchOperation::Check { key, version: self.version()? },
        })
    }

    /// Fails on an unknown field. If a misspelt `ttl` were ignored, a key would live for ever.
    fn check_names(&self, verb: &str, known: &[Field]) -> Result<()> {
        let is_known = |name: &str| name == verb || known.iter().any(|(field, _)| *field == name);
        match self.fields.keys().find(|name| !is_known(name)) {
            Some(name) => Err(self.wrong(&format!("`{}` is not known here", name.escape_debug()))),
            None => Ok(()),
        }
    }

    fn raw(&self, name: &str) -> Option<&str> {
        self.fields.get(name).map(RawValue::get)
    }

    fn string(&self, name: &str) -> Result<String> {
        parse_string(name, self.raw(name).unwrap_or_default()).map_err(|wrong| self.wrong(&wrong))
    }

    fn value(&self) -> Result<Bytes> {
        match (self.raw("value"), self.raw("value_base64")) {
            (Some(raw), None) => parse_value("value", raw).map_err(|wrong| self.wrong(&wrong)),
            (None, Some(_)) => self.base64("value_base64").map(Bytes::from),
            _ => Err(self.wrong("`set` takes a `value`, or a `value_base64`")),
        }
    }

    fn base64(&self, name: &str) -> Result<Vec<u8>> {
        let text = borrow_string(name, self.raw(name).unwrap_or_default());
        let bytes = BASE64_STANDARD.decode(&*text.map_err(|wrong| self.wrong(&wrong))?);
        bytes.map_err(|_| self.wrong(&format!("`{name}` is base64")))
    }

    fn by(&self) -> Result<Number> {
        match self.raw("by") {
            None => Ok(Number::Int(1)),
            Some(raw) if raw.starts_with('"') => Number::parse(self.string("by")?.as_bytes()),
            Some(raw) => Number::parse(raw.as_bytes()),
        }
    }

    fn lifetime(&self) -> Result<Lifetime> {
        match self.raw("ttl") {
            None | Some("null") => Ok(Lifetime::Default),
            Some(raw) => parse_ttl(raw).ok_or_else(|| self.wrong(TTL_FORM))?,
        }
    }

    /// The time to live of a key that is set, or the time at which it expires.
    fn expiry(&self) -> Result<Lifetime> {
        let Some(raw) = self.raw("expires_at") else { return self.lifetime() };
        match parse_whole(raw).filter(|_| self.raw("ttl").is_none()) {
            Some(0) => Ok(Lifetime::Unlimited),
            Some(at) => Ok(Lifetime::Until(at)),
            None => Err(self.wrong(
                "`expires_at` is a time in milliseconds since 1970, or 0 for never, and stands without `ttl`",
            )),
        }
    }

    fn version(&self) -> Result<Option<u64>> {
        match self.raw("version") {
            Some("null") => Ok(None),
            Some(raw) => match parse_whole(raw) {
                None => Err(self.wrong("`version` is a number")),
                version => Ok(version),
            },
            None => Err(self.wrong("`check` takes a `version`; null where the key must be absent")),
        }
    }

    fn wrong(&self, what: &str) -> Error {
        Error::invalid(match self.index {
            Some(index) => format!("operation {} of the transaction: {what}", index + 1),
            None => what.to_owned(),
        })
    }
}

/// The text of a string; else what is wrong with the field.
pub(crate) fn parse_string(name: &str, raw: &str) -> std::result::Result<String, String> {
    borrow_string(name, raw).map(Cow::into_owned)
}

fn borrow_string<'r>(name: &str, raw: &'r str) -> std::result::Result<Cow<'r, str>, String> {
    // It was validated with the body, so only escapes need a second pass.
    let inner = raw.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    if let Some(text) = inner.filter(|text| memchr::memchr(b'\\', text.as_bytes()).is_none()) {
        return Ok(text.into());
    }
    serde_json::from_str(raw).map_err(|_| match raw.starts_with('"') {
        // Every other mistake in a string was found when the body was parsed.
        true => format!(
            "`{name}` has a lone surrogate, half of a character such as an emoji: send whole ones"
        ),
        false => format!("`{name}` is a string"),
    })
}

/// The bytes that a value of JSON stands for: the text of a string, a number as it is spelled, anything else as JSON
/// without blanks.
pub(crate) fn parse_value(name: &str, raw: &str) -> std::result::Result<Bytes, String> {
    match raw.starts_with('"') {
        true => parse_string(name, raw).map(Bytes::from),
        false => Ok(without_blanks(raw).into()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parsed(body: &str) -> Result<Vec<BatchOperation>> {
        parse_steps(&Bytes::copy_from_slice(body.as_bytes()), 100).map(|(steps, _)| steps)
    }

    fn value(json: &str) -> String {
        match parsed(&format!(r#"{{"txn":[{{"set":"k","value":{json}}}]}}"#)).unwrap().pop() {
            Some(BatchOperation::Set { value, .. }) => String::from_utf8(value.to_vec()).unwrap(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn values_are_kept_to_the_last_digit() {
        for (json, stored) in [
            (r#""a\nb""#, "a\nb"),
            ("9007199254740993", "9007199254740993"),
            ("1.50", "1.50"),
            ("true", "true"),
            ("null", "null"),
            (
                r#"{ "a" : [1, " b \" c ", 9007199254740993] }"#,
                r#"{"a":[1," b \" c ",9007199254740993]}"#,
            ),
        ] {
            assert_eq!(value(json), stored, "{json}");
        }
    }

    #[test]
    fn every_operation() {
        let key = |name: &str| Key::parse(name.to_owned()).unwrap();
        let body = r#"{"txn":[
            {"set":"a","value_base64":"/w==","type":"image/png","ttl":60}, {"delete_base64":"Yg=="}, {"incr":"c","by":-2},
            {"incr":"c"}, {"get":"d"}, {"check":"e","version":7}, {"check":"f","version":null}]}"#;
        let steps = parsed(body).unwrap();
        let set = BatchOperation::Set {
            key: key("a"),
            value: Bytes::from_static(b"\xff"),
            content_type: Some("image/png".to_owned()),
            lifetime: Lifetime::Seconds(60),
        };
        let incr = |by| BatchOperation::Increment {
            key: key("c"),
            by: Number::Int(by),
            lifetime: Lifetime::Default,
        };
        let check = |name, version| BatchOperation::Check { key: key(name), version };
        assert_eq!(
            steps,
            [
                set,
                BatchOperation::Delete { key: key("b") },
                incr(-2),
                incr(1),
                BatchOperation::Get { key: key("d") },
                check("e", Some(7)),
                check("f", None),
            ]
        );
    }

    #[test]
    fn errors_name_the_operation_that_is_wrong() {
        for (body, told) in [
            ("", "send {\"txn\":[…]}: EOF while parsing a value at line 1"),
            (r#"{"txn":[{"get":"a"},]}"#, "trailing comma at line 1 column 21"),
            (r#"{"txn":[{"set":"a","value":"hi \ud83d"}]}"#, "`value` has a lone surrogate"),
            (r#"{"txn":[{"get":"\udd2a"}]}"#, "`get` has a lone surrogate"),
            ("[]", "send {\"txn\":[…]}"),
            (
                r#"{"txn":[{"set":"a","value":1},{"set":"a"}]}"#,
                "operation 2 of the transaction: `set`",
            ),
            (r#"{"txn":[{"set":"a","delete":"b"}]}"#, "name one of set"),
            (r#"{"txn":[{"put":"a"}]}"#, "name one of set"),
            (r#"{"txn":[{"get":7}]}"#, "`get` is a string"),
            (r#"{"txn":[{"set":"a","value":1,"tll":2}]}"#, "`tll` is not known"),
            (r#"{"txn":[{"set":"a","value":1,"ttl":-2}]}"#, "`ttl` is a number"),
            (r#"{"txn":[{"incr":"a","by":"x"}]}"#, "not a number"),
            (r#"{"txn":[{"set":"a","set":"b","value":1}]}"#, "send {\"txn\":[…]}"),
            (r#"{"txn":[{"a":1,"b":1,"c":1,"d":1,"e":1,"f":1,"g":1}]}"#, "send {\"txn\":[…]}"),
            (r#"{"txn":[{"check":"a"}]}"#, "`check` takes a `version`"),
            (r#"{"txn":[{"get":"a","get_base64":"Yg=="}]}"#, "name one of set"),
            (r#"{"txn":[{"set":"a","value":1,"ttl":1,"expires_at":9}]}"#, "stands without `ttl`"),
            (r#"{"txn":[{"get":""}]}"#, "at least one byte"),
            (r#"{"txn":[{"set":"a","value_base64":"*"}]}"#, "is base64"),
        ] {
            let error = parsed(body).unwrap_err();
            assert!(
                matches!(error, Error::Invalid(_)) && error.to_string().contains(told),
                "{error}"
            );
        }
        let long = format!(r#"{{"txn":[{{"set":"a","value":"{}"}}]}}"#, "x".repeat(101));
        assert!(matches!(parsed(&long), Err(Error::TooLarge { .. })));
        let many = format!(r#"{{"txn":[{}]}}"#, vec![r#"{"get":"a"}"#; 1001].join(","));
        assert!(parsed(&many).is_err());
    }

    #[test]
    fn a_byte_order_mark_and_whole_floats_are_taken() {
        let steps = parsed("\u{feff}{\"txn\":[{\"incr\":\"a\",\"ttl\":60.0}]}").unwrap();
        let lifetime = Lifetime::Seconds(60);
        let key = Key::parse("a").unwrap();
        assert_eq!(steps, [BatchOperation::Increment { key, by: Number::Int(1), lifetime }]);
    }

    proptest! {
        #[test]
        fn parsing_never_panics(body: String) {
            let _ = parsed(&body);
            let _ = parsed(&format!(r#"{{"txn":[{body}]}}"#));
        }

        #[test]
        fn removing_blanks_keeps_the_meaning(text: String, number: i64) {
            let json = serde_json::json!({ &text: [number, text, null] });
            let pretty = serde_json::to_string_pretty(&json).unwrap();
            prop_assert_eq!(without_blanks(&pretty), json.to_string());
        }
    }
}
