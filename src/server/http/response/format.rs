//! The formats of lists: text, JSON and JSON lines.

use axum::response::Response;
use http::{HeaderValue, StatusCode};
use kvdb_engine::values::json::end_line;
use kvdb_rows::error::{Error, Result};
use serde::Serialize;

use super::{JSON, JSON_LINES, TEXT, json, respond, to_json};
use crate::http::request::head::RequestHead;

/// The format of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Json,
    JsonLines,
}

impl Format {
    /// The format that a request asks for by `?format`, else by `Accept`, else text.
    pub(crate) fn of(head: &RequestHead) -> Result<Self> {
        match head.query.text("format").as_deref() {
            None | Some("") => Ok(Self::accepted(head.accept())),
            Some("text") => Ok(Format::Text),
            Some("json") => Ok(Format::Json),
            Some("jsonl") => Ok(Format::JsonLines),
            Some(other) => Err(Error::NotAcceptable(format!(
                "there is no format `{other}`: choose text, json or jsonl"
            ))),
        }
    }

    /// The supported format that an `Accept` header prefers; text if it names none. Clients send the header
    /// by default, so other formats in it are not refused.
    pub(crate) fn accepted(accept: &str) -> Self {
        let mut best = (0.0, Format::Text);
        for range in accept.split(',') {
            let mut parts = range.split(';').map(str::trim);
            let format = match parts.next().unwrap_or_default() {
                "application/json" => Format::Json,
                "application/jsonl" | "application/x-ndjson" => Format::JsonLines,
                "text/plain" | "text/*" | "*/*" => Format::Text,
                _ => continue,
            };
            let quality = parts.find_map(|p| p.strip_prefix("q=")).map_or(Ok(1.0), str::parse);
            if let Ok(quality) = quality
                && quality > best.0
            {
                best = (quality, format);
            }
        }
        best.1
    }

    /// The media type.
    pub(crate) fn content_type(self) -> HeaderValue {
        match self {
            Format::Text => TEXT,
            Format::Json => JSON,
            Format::JsonLines => JSON_LINES,
        }
    }
}

/// Answers with a list: a line of text for each row, a JSON array, or a line of JSON for each row.
pub(crate) fn format_rows<T: Serialize>(
    rows: &[T],
    format: Format,
    line: impl Fn(&T) -> String,
) -> Result<Response> {
    let mut body = Vec::new();
    for row in rows {
        let start = body.len();
        match format {
            Format::Json => return json(&rows),
            Format::JsonLines => {
                body.extend_from_slice(&to_json(row)?);
                end_line(&mut body, start);
            }
            Format::Text => body.extend_from_slice((line(row) + "\n").as_bytes()),
        }
    }
    match format {
        Format::Json => json(&rows),
        other => Ok(respond(StatusCode::OK, other.content_type(), body.into())),
    }
}

/// Returns true if `Accept` names a media type. Wildcards do not count.
pub(crate) fn accepts(accept: &str, wanted: &str) -> bool {
    accept.split(',').any(|range| {
        let mut parts = range.split(';').map(str::trim);
        let is_rejection =
            |part: &str| part.strip_prefix("q=").is_some_and(|q| q.parse() == Ok(0.0_f32));
        parts.next().is_some_and(|media| media.eq_ignore_ascii_case(wanted))
            && !parts.any(is_rejection)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::request::head::Origin;

    fn head(uri: &str, accept: &str) -> RequestHead {
        let request = http::Request::builder().uri(uri).header("accept", accept).body(()).unwrap();
        RequestHead::new(request.into_parts().0, Origin::default())
    }

    #[test]
    fn the_query_chooses_the_format_else_accept_else_text() {
        for (accept, expected) in [
            ("", Format::Text),
            ("*/*", Format::Text),
            ("application/json", Format::Json),
            ("application/json, text/plain, */*", Format::Json),
            ("text/html, application/json;q=0.9, */*;q=0.8", Format::Json),
            ("text/plain, application/json;q=0.5", Format::Text),
            ("application/x-ndjson", Format::JsonLines),
            ("application/json;q=0", Format::Text),
            ("application/json;q=x", Format::Text),
            ("image/png", Format::Text),
        ] {
            assert_eq!(Format::accepted(accept), expected, "{accept}");
        }
        let named = |query: &str| Format::of(&head(&format!("/b/?{query}"), "application/json"));
        assert_eq!(named("format=text").unwrap(), Format::Text);
        assert_eq!(named("format=jsonl").unwrap(), Format::JsonLines);
        assert_eq!(named("x=1").unwrap(), Format::Json);
        assert!(matches!(named("format=xml"), Err(Error::NotAcceptable(_))));
    }
}
