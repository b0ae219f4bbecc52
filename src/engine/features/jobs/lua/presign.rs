//! `kvdb.presign`: URLs with which a client uploads to an object store, or downloads from it.

use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::record::is_media_type;
use mlua::{Lua, Value};
use percent_encoding::utf8_percent_encode;

use super::outbound::{check_owner, expand, text, whole};
use crate::outbound::endpoint::OutboundEndpoint;
use crate::outbound::request::Request;
use crate::outbound::s3;
use crate::script::arguments::{Options, wrong_type};
use crate::script::functions::encoding::RESERVED;
use crate::script::host::Host;

/// Steps for a signature.
const STEPS: usize = 1024;
const TTL_DEFAULT: u32 = 900;

#[derive(Default)]
struct Grant {
    method: Option<String>,
    key: String,
    size: Option<u64>,
    media_type: Option<String>,
    filename: Option<String>,
    ttl: Option<u32>,
}

pub(super) fn presign(
    host: &Host,
    lua: &Lua,
    (name, options): (Value, Value),
) -> mlua::Result<String> {
    let name = text(&name).map_err(|_| wrong_type(lua, "presign", 1, "name", &name))?;
    check_owner(host, lua, "presign")?;
    let mut grant = Grant::default();
    let names = &["method", "key", "size", "type", "filename", "ttl"];
    Options { lua, function: "presign", names }.for_each(2, &options, |name, value| {
        match name {
            "method" => grant.method = Some(text(value)?.to_ascii_uppercase()),
            "key" => grant.key = text(value)?,
            "size" => grant.size = whole(value, "a whole number of bytes")?,
            "type" => grant.media_type = Some(text(value)?),
            "filename" => grant.filename = Some(text(value)?),
            _ => grant.ttl = whole(value, "a whole number of seconds")?,
        }
        Ok(())
    })?;
    host.budget.charge(STEPS)?;
    let (now, endpoint) = (host.now()?, expand(&mut *host.session()?, &name));
    host.or_raise(lua, "presign", endpoint.and_then(|endpoint| grant.url(&endpoint, now)))
}

impl Grant {
    fn url(&self, endpoint: &OutboundEndpoint, now: u64) -> Result<String> {
        let Some(credentials) = &endpoint.s3 else {
            return Err(Error::invalid("the endpoint has no `s3` settings in app.toml"));
        };
        let ttl = self.ttl.unwrap_or(TTL_DEFAULT);
        if !(1..=s3::SIGNATURE_SECONDS_MAX).contains(&ttl) {
            return Err(Error::invalid(format!(
                "`ttl` is 1 to {} seconds",
                s3::SIGNATURE_SECONDS_MAX
            )));
        } else if self.media_type.as_deref().is_some_and(|media| !is_media_type(media)) {
            return Err(Error::invalid("`type` is a media type, such as image/png"));
        }
        let path = s3::object_path(&self.key)?;
        let mut url = endpoint.url_of(&Request { path, ..Request::default() })?;
        let (method, size) =
            (self.method.as_deref().unwrap_or("GET"), self.size.map(|size| size.to_string()));
        let mut headers = Vec::new();
        match (method, &size, &self.filename) {
            ("PUT", Some(size), None) => {
                headers.push(("content-length", &**size));
                headers.extend(self.media_type.as_deref().map(|media| ("content-type", media)));
            }
            ("GET" | "HEAD", None, filename) => {
                let disposition = filename.as_deref().map(|name| {
                    format!("attachment; filename*=UTF-8''{}", utf8_percent_encode(name, RESERVED))
                });
                let overrides = [("disposition", &disposition), ("type", &self.media_type)];
                for (name, value) in overrides {
                    if let Some(value) = value {
                        url.query_pairs_mut()
                            .append_pair(&format!("response-content-{name}"), value);
                    }
                }
            }
            _ => {
                return Err(Error::invalid(
                    "an upload has `method = \"PUT\"` and its exact `size`; a download has GET or HEAD, and may have a `filename`",
                ));
            }
        }
        // Temporary credentials are valid only with their token, and the client has nothing but the URL.
        if let Some((_, token)) = endpoint
            .headers
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case("x-amz-security-token"))
        {
            url.query_pairs_mut().append_pair("X-Amz-Security-Token", token);
        }
        Ok(credentials.sign(method, url, &headers, (now, ttl))?.into())
    }
}
