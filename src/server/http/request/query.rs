//! Parses query strings and forms into pairs of a name and a value. Any bytes can be parsed as a query.

use std::borrow::Cow;
use std::convert::Infallible;

use bytes::Bytes;
use futures::{FutureExt, stream};
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use kvdb_engine::api::paths::{CREDENTIALS, TICKET};
use kvdb_engine::script::{Field, REMOTE_ADDR, Upload};
use kvdb_engine::values::headers::BINARY;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::record::is_media_type;
use kvdb_rows::text::without_bom;
use multer::Multipart;
use smallvec::SmallVec;
use smol_str::SmolStr;

use super::text::{is_off, parse_whole};

/// Maximum fields of a form.
const FORM_FIELDS_MAX: usize = 1000;

/// The pairs of a query or a form, in the order in which they were sent.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Query(Vec<Field>);

impl Query {
    /// Parses `a=1&b=2`, with `+` for a space and `%XX` for a byte. An invalid escape is kept as it is.
    pub(crate) fn parse(raw: &[u8]) -> Self {
        if raw.is_empty() {
            Query::default()
        } else {
            Self::parse_shared(&encoding::shared_copy(raw))
        }
    }

    /// Values without escapes share the memory of `raw`.
    fn parse_shared(raw: &Bytes) -> Self {
        let has_escapes = memchr::memchr2(b'+', b'%', raw).is_some();
        let pairs = without_bom(raw).split(|byte| *byte == b'&').filter(|pair| !pair.is_empty());
        Query(pairs.map(|pair| parse_pair(raw, pair, has_escapes)).collect())
    }

    /// Parses a form, and limits the number of its fields. A form can be as large as a body, and in memory
    /// each field takes many times its bytes.
    pub(crate) fn parse_form(raw: &Bytes) -> Result<Self> {
        if raw.len() >= FORM_FIELDS_MAX && memchr::memchr_iter(b'&', raw).count() >= FORM_FIELDS_MAX
        {
            return Err(too_many_fields());
        }
        Ok(Self::parse_shared(raw))
    }

    /// Parses a form that `curl -F` or a browser's `FormData` has made. Files are fields too.
    pub(crate) fn parse_multipart(content_type: &str, body: &Bytes) -> Result<Self> {
        // The whole body is there, so the parser never waits.
        let fields = read_multipart(content_type, body.clone()).now_or_never();
        let fields = fields.unwrap_or(Err(multer::Error::IncompleteStream.into())).map_err(|error| {
            Error::invalid(format!(
                "the body is not a multipart form: {error}; let your client set the Content-Type"
            ))
        })?;
        if fields.len() > FORM_FIELDS_MAX {
            return Err(too_many_fields());
        }
        Ok(Query(fields))
    }

    /// The value of a parameter; the last one if it was sent more than once.
    pub(crate) fn get(&self, name: &str) -> Option<&Bytes> {
        self.0.iter().rev().find(|field| field.name == name).map(|field| &field.value)
    }

    /// The value of a parameter as text.
    pub(crate) fn text(&self, name: &str) -> Option<Cow<'_, str>> {
        self.get(name).map(|value| String::from_utf8_lossy(value))
    }

    /// Returns true if a parameter is present and not `0`, `false`, `no` or `off`.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| !is_off(value))
    }

    /// The value of a parameter as a number.
    pub(crate) fn count(&self, name: &str, default: usize) -> Result<usize> {
        match self.text(name) {
            None => Ok(default),
            Some(text) => {
                let number = parse_whole(&text).and_then(|number| number.try_into().ok());
                number.ok_or_else(|| {
                    Error::invalid(format!("`{name}` is a whole number, 0 or more, not `{text}`"))
                })
            }
        }
    }

    /// The caller's key or token, if a parameter has it.
    pub(crate) fn credential(&self) -> Option<Cow<'_, str>> {
        CREDENTIALS.iter().find_map(|name| self.text(name).filter(|text| !text.is_empty()))
    }

    /// All pairs without tickets.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        let fields = self.0.iter().filter(|field| field.name != TICKET);
        fields.map(|field| (field.name.as_str(), &field.value))
    }

    /// The fields of this query and of a form that one value for each name cannot hold: all of a name that is repeated or
    /// has a file. `hidden` names parameters of the query that scripts must not see.
    pub(crate) fn beyond_vars(&self, form: &Query, hidden: &[&str]) -> Vec<Field> {
        let fields = self.0.iter().filter(|field| !hidden.contains(&&*field.name)).chain(&form.0);
        let fields = fields.filter(|field| field.name != TICKET && field.name != REMOTE_ADDR);
        // Listing a file twice makes its name a repeated one. Sorting a few names costs less than hashing them.
        let files = fields.clone().filter(|field| field.file.is_some());
        let mut names: SmallVec<_, 16> =
            fields.clone().chain(files).map(|field| &field.name).collect();
        names.sort_unstable();
        let runs = names.chunk_by(|a, b| a == b);
        let repeated: Vec<_> = runs.filter_map(|run| run.get(1).copied()).collect();
        if repeated.is_empty() {
            return Vec::new();
        }
        fields.filter(|field| repeated.binary_search(&&field.name).is_ok()).cloned().collect()
    }

    /// All pairs as texts, without tickets.
    pub(crate) fn texts(&self) -> impl Iterator<Item = (&str, String)> {
        self.pairs().map(|(name, value)| (name, String::from_utf8_lossy(value).into_owned()))
    }
}

fn too_many_fields() -> Error {
    Error::invalid(format!("a form has at most {FORM_FIELDS_MAX} fields"))
}

/// Reads the fields of a multipart form; one more than a form may have at most.
async fn read_multipart(
    content_type: &str,
    body: Bytes,
) -> std::result::Result<Vec<Field>, Box<dyn std::error::Error>> {
    let boundary = multer::parse_boundary(content_type)?;
    let mut form = Multipart::new(stream::iter([Ok::<_, Infallible>(body)]), boundary);
    let mut fields = Vec::new();
    while fields.len() <= FORM_FIELDS_MAX
        && let Some(field) = form.next_field().await?
    {
        let header = |name| {
            let value = field.headers().get(name);
            value
                .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
                .unwrap_or_default()
        };
        let (disposition, media_type) = (header(CONTENT_DISPOSITION), header(CONTENT_TYPE));
        let name = parameter(&disposition, "name").ok_or("a part has no name")?;
        // A file input that was left empty is sent with an empty file name.
        let file = extended_file_name(&disposition)
            .or_else(|| parameter(&disposition, "filename"))
            .filter(|name| !name.is_empty())
            .map(|name| {
                let media_type =
                    if is_media_type(&media_type) { media_type } else { BINARY.to_owned() };
                Box::new(Upload { name: file_name(&name), media_type })
            });
        fields.push(Field { name: name.into(), value: field.bytes().await?, file });
    }
    Ok(fields)
}

/// The `filename*` of RFC 8187. .NET sends it beside a `filename` that is encoded as in an email.
fn extended_file_name(disposition: &str) -> Option<String> {
    let value = parameter(disposition, "filename*")?;
    let (_, rest) =
        value.split_once('\'').filter(|(charset, _)| charset.eq_ignore_ascii_case("utf-8"))?;
    let name = percent_encoding::percent_decode_str(rest.split_once('\'')?.1).decode_utf8().ok()?;
    Some(name.into_owned()).filter(|name| !name.contains(char::is_control))
}

/// Undoes the escape that browsers use for quotes, and drops the folder that some clients send.
fn file_name(sent: &str) -> String {
    sent.rsplit(['/', '\\']).next().unwrap_or_default().replace("%22", "\"")
}

/// A parameter of a `Content-Disposition`. multer would also find its name within a file's name.
fn parameter(disposition: &str, wanted: &str) -> Option<String> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let mut parameters = disposition.split(|c| {
        is_quoted ^= c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        c == ';' && !is_quoted
    });
    parameters.find_map(|parameter| {
        let (_, value) = parameter
            .split_once('=')
            .filter(|(name, _)| name.trim().eq_ignore_ascii_case(wanted))?;
        let quoted = value.trim().strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        Some(quoted.map_or(value.trim().to_owned(), |text| text.replace("\\\"", "\"")))
    })
}

/// Parses a pair that is a part of `raw`.
fn parse_pair(raw: &Bytes, pair: &[u8], has_escapes: bool) -> Field {
    let decode = |text| if has_escapes { decode(text) } else { Cow::Borrowed(text) };
    let mut halves = pair.splitn(2, |byte| *byte == b'=');
    let name = decode(halves.next().unwrap_or_default());
    let value = match decode(halves.next().unwrap_or_default()) {
        Cow::Borrowed(plain) => raw.slice_ref(plain),
        Cow::Owned(decoded) => decoded.into(),
    };
    Field { name: short_text(&name), value, file: None }
}

fn decode(text: &[u8]) -> Cow<'_, [u8]> {
    if memchr::memchr2(b'+', b'%', text).is_none() {
        return Cow::Borrowed(text);
    }
    let spaced: Vec<u8> = text.iter().map(|b| if *b == b'+' { b' ' } else { *b }).collect();
    percent_encoding::percent_decode(&spaced).collect()
}

/// Converts bytes to text. The lossy conversion is several times slower, even for valid text.
pub(crate) fn short_text(bytes: &[u8]) -> SmolStr {
    str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes).into(), SmolStr::new)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn names_and_values_are_decoded() {
        let query = Query::parse(b"a=1&b=x+y%21&&c&a=2&=v&d=%ff&e=%zz&f=a=b");
        assert_eq!(query.text("a").unwrap(), "2");
        assert_eq!(query.text("b").unwrap(), "x y!");
        assert_eq!(query.text("c").unwrap(), "");
        assert_eq!(query.text("").unwrap(), "v");
        assert_eq!(query.get("d").unwrap(), &b"\xff"[..]);
        assert_eq!(query.text("e").unwrap(), "%zz");
        assert_eq!(query.text("f").unwrap(), "a=b");
        assert_eq!(query.get("g"), None);
    }

    #[test]
    fn the_fields_of_a_form_are_limited() {
        let form = |fields: usize| Query::parse_form(&"a=1&".repeat(fields - 1).into());
        assert!(form(FORM_FIELDS_MAX).is_ok());
        assert!(matches!(form(FORM_FIELDS_MAX + 1), Err(Error::Invalid(_))));
    }

    #[test]
    fn parameters_can_be_flags_and_numbers() {
        let query = Query::parse(b"on&yes=1&off=0&no=false&n=12&bad=x&minus=-1");
        assert!(query.flag("on") && query.flag("yes"));
        assert!(!query.flag("off") && !query.flag("no") && !query.flag("absent"));
        assert_eq!(query.count("n", 5).unwrap(), 12);
        assert_eq!(query.count("absent", 5).unwrap(), 5);
        assert!(query.count("bad", 5).is_err() && query.count("minus", 5).is_err());
    }

    #[test]
    fn the_first_parameter_with_a_credential_counts() {
        assert_eq!(Query::parse(b"key=k").credential().unwrap(), "k");
        assert_eq!(Query::parse(b"key=k&access_token=t").credential().unwrap(), "t");
        assert_eq!(Query::parse(b"key=&x=1").credential(), None);
    }

    #[test]
    fn scripts_see_no_ticket_however_it_is_spelled() {
        let spelled = Query::parse(b"kvdb%5Fticket=n&a=1");
        assert_eq!(spelled.texts().collect::<Vec<_>>(), [("a", "1".to_owned())]);
    }

    proptest! {
        #[test]
        fn fields_beyond_vars_are_those_of_repeated_names_and_of_files(
            sent in prop::collection::vec(("[a-f]", prop::bool::weighted(0.2)), 0..8),
        ) {
            let upload = || Box::new(Upload { name: "f".into(), media_type: BINARY.into() });
            let field = |(name, is_file): &(String, bool)| {
                Field { name: name.into(), value: Bytes::new(), file: is_file.then(upload) }
            };
            let is_special = |(name, is_file): &&(String, bool)| {
                *is_file || sent.iter().filter(|(other, _)| other == name).count() > 1
            };
            let expected: Vec<_> = sent.iter().filter(is_special).map(field).collect();
            let form = Query(sent.iter().map(field).collect());
            prop_assert_eq!(Query::default().beyond_vars(&form, &[]), expected);
        }

        #[test]
        fn parsing_never_panics(raw: Vec<u8>) {
            let query = Query::parse(&raw);
            let _ = (query.credential(), query.flag("a"), query.count("a", 0));
        }
    }

    #[tokio::test]
    async fn the_extended_name_of_a_file_is_preferred() {
        for (names, expected) in [
            ("filename=x; filename*=utf-8''R%C3%A9.pdf", "Ré.pdf"),
            ("filename*=UTF-8'de'a%2Fb", "b"),
            ("filename=x; filename*=utf-8''a%0Ab", "x"),
        ] {
            let body =
                format!("--b\r\nContent-Disposition: form-data; name=f; {names}\r\n\r\n1\r\n--b--");
            let fields =
                read_multipart("multipart/form-data; boundary=b", body.into()).await.unwrap();
            assert_eq!(fields[0].file.as_ref().unwrap().name, expected);
        }
    }
}
