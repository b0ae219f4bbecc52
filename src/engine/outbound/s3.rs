//! Endpoints that are buckets of an object store with the S3 API.

use std::collections::BTreeMap;

use jiff::Timestamp;
use kvdb_rows::error::{Error, Result};
use percent_encoding::{percent_decode_str, percent_encode, utf8_percent_encode};
use rusty_s3::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use url::Url;

use crate::values::percent::URL_ESCAPED;

/// S3 accepts no signature that lasts longer than a week.
pub const SIGNATURE_SECONDS_MAX: u32 = 7 * 86_400;
/// Maximum length of an object's key in S3, in bytes.
const KEY_BYTES_MAX: usize = 1024;

/// The credentials for an object store. In its texts, `${NAME}` stands for a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct S3 {
    /// The region, such as `us-east-1`.
    pub region: String,
    /// The access key ID.
    pub access_key: String,
    /// The secret access key.
    pub secret_key: String,
}

impl S3 {
    /// Fails if the store would reject every signature. The texts are expanded, and `headers` are those of the endpoint.
    pub(super) fn check(&self, headers: &BTreeMap<String, String>) -> Result<()> {
        let is_word = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic());
        let why = if !is_word(&self.region) || self.region.contains('/') {
            "`s3.region` is a name such as \"us-east-1\""
        } else if !is_word(&self.access_key) || !is_word(&self.secret_key) {
            "the keys under `s3` cannot be empty, or have spaces or line breaks"
        } else if headers.keys().any(|name| name.eq_ignore_ascii_case("authorization")) {
            "an endpoint with `s3` is signed, and cannot have an `authorization` header"
        } else {
            return Ok(());
        };
        Err(Error::invalid(why))
    }

    /// Adds a signature to the query of a URL. A request must have exactly these headers, whose names are in lower case.
    pub fn sign(
        &self,
        method: &str,
        mut url: Url,
        headers: &[(&str, &str)],
        (now_ms, seconds): (u64, u32),
    ) -> Result<Url> {
        let methods = [Method::Get, Method::Head, Method::Put, Method::Post, Method::Delete];
        let method = methods.into_iter().find(|candidate| candidate.to_str() == method);
        let method = method.ok_or_else(|| Error::invalid("S3 has no such method"))?;
        let time = Timestamp::from_millisecond(now_ms.try_into().unwrap_or(i64::MAX))
            .map_err(|error| Error::Internal(format!("the clock: {error}")))?;
        // The store computes the signature over this one spelling of the path.
        let respell = |part: &str| {
            percent_encode(&percent_decode_str(part).collect::<Vec<_>>(), &URL_ESCAPED).to_string()
        };
        url.set_path(&url.path().split('/').map(respell).collect::<Vec<_>>().join("/"));
        let mut query: Vec<_> = url.query_pairs().into_owned().collect();
        let mut headers = headers.to_vec();
        query.sort();
        headers.sort_unstable();
        Ok(rusty_s3::signing::sign(
            &time,
            method,
            url,
            &self.access_key,
            &self.secret_key,
            None,
            &self.region,
            seconds.into(),
            query.iter().map(|(name, value)| (&**name, &**value)),
            headers.into_iter(),
        ))
    }
}

/// The path of an object below its bucket's URL.
pub fn object_path(key: &str) -> Result<String> {
    // Clients would shorten such a path, and reach another object.
    if key.len() > KEY_BYTES_MAX || key.split('/').any(|part| matches!(part, "" | "." | "..")) {
        return Err(Error::invalid(format!(
            "an object's `key` is 1 to {KEY_BYTES_MAX} bytes, with no empty part, `.` or `..` between slashes"
        )));
    }
    Ok(key.split('/').map(|part| format!("/{}", utf8_percent_encode(part, &URL_ESCAPED))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_signed_as_that_of_its_key_however_it_is_spelled() {
        let s3 = S3 { region: "r".into(), access_key: "a".into(), secret_key: "s".into() };
        let sign = |path: &str| {
            let url = format!("https://s3.test/b{path}").parse().unwrap();
            s3.sign("HEAD", url, &[], (0, 60)).unwrap()
        };
        let signed = sign(&object_path("t:1/a=b+é").unwrap());
        assert_eq!(signed.path(), "/b/t%3A1/a%3Db%2B%C3%A9");
        assert_eq!(sign("/t:1/a=b+%c3%a9"), signed);
    }
}
