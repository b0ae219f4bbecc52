//! Finds the static files of an app, and responds with them: whole, in part, or compressed.

use axum::body::Body;
use axum::response::Response;
use http::header::{
    ACCEPT_RANGES, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_RANGE, CONTENT_TYPE, ETAG, IF_MATCH,
    IF_RANGE, RANGE, VARY,
};
use http::{HeaderName, HeaderValue, Method, StatusCode};
use kvdb_engine::features::apps::file::{File, FilePath, is_guessed_type};
use kvdb_engine::features::apps::web::Web;
use kvdb_engine::features::apps::{App, retired};
use kvdb_engine::transaction::Transaction;
use kvdb_engine::values::headers::Sender;
use kvdb_rows::error::{Error, Result};
use sha2::{Digest, Sha256};

use super::compress;
use crate::http::request::head::RequestHead;
use crate::http::request::path::percent_decode;
use crate::http::response::etag;

const INDEX: &str = "index.html";
const IMMUTABLE: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");
pub(super) const REVALIDATE: HeaderValue = HeaderValue::from_static("no-cache");

/// A file, and the settings of its app.
#[derive(Clone)]
pub(super) struct Found {
    path: FilePath,
    file: File,
    web: Web,
    is_immutable: bool,
}

/// Finds the file at a request's path.
pub(super) fn find(txn: &mut Transaction, app: &App, raw_path: &str) -> Result<Option<Found>> {
    let parse = || {
        let decoded = percent_decode(raw_path.strip_prefix('/')?).ok()?;
        let index = if raw_path.ends_with('/') { INDEX } else { "" };
        FilePath::parse(&format!("{}{index}", std::str::from_utf8(&decoded).ok()?)).ok()
    };
    let found = parse().map_or(Ok(None), |path| read(txn, app, path))?;
    Ok(found.map(|found| Found { is_immutable: app.is_immutable(raw_path), ..found }))
}

/// Reads a file that is sent for another path, and so must be revalidated.
pub(super) fn read(txn: &mut Transaction, app: &App, path: FilePath) -> Result<Option<Found>> {
    let Some(file) = File::read(txn, path.as_str())? else { return Ok(None) };
    if app.is_immutable_file(path.as_str()) && retired::has_expired(txn, path.as_str())? {
        return Ok(None);
    }
    Ok(Some(Found { path, file, web: Web::read(txn)?, is_immutable: false }))
}

impl Found {
    /// Responds with the part or the encoding that the request asks for.
    pub(super) async fn respond(self, head: &RequestHead) -> Result<Response> {
        let mut response = self.whole(head)?;
        etag::check_match(head, &response)?;
        response.headers_mut().insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
        let media_type = response.headers().get(CONTENT_TYPE).and_then(|media| media.to_str().ok());
        let may_compress = compress::is_worthwhile(media_type.unwrap_or_default(), &self.file)
            && !response.headers().contains_key(CONTENT_ENCODING);
        if may_compress {
            response.headers_mut().append(VARY, HeaderValue::from_static("Accept-Encoding"));
        }
        if let Some(range) = head.header(&RANGE).filter(|_| head.method == Method::GET) {
            // The client's other parts may be of an earlier version.
            let is_current = head
                .headers
                .get(IF_RANGE)
                .is_none_or(|tag| Some(tag) == response.headers().get(ETAG));
            // A range of the plain file does not continue a compressed part.
            let is_compressed = head.header(&IF_MATCH).is_some_and(|tags| tags.contains('-'));
            if is_current && !is_compressed && !etag::is_known(head, &response) {
                self.keep_range(range, &mut response)?;
            }
        } else if may_compress && let Some(compressed) = compress::gzip(head, &self.file).await {
            let gzip = HeaderValue::from_static("gzip");
            response.headers_mut().insert(ETAG, self.tag("-gzip")?);
            response.headers_mut().insert(CONTENT_ENCODING, gzip);
            *response.body_mut() = Body::from(compressed);
        }
        Ok(response)
    }

    /// The response with all of the file.
    pub(super) fn whole(&self, head: &RequestHead) -> Result<Response> {
        let mut response = Response::new(Body::from(self.file.content.clone()));
        let headers = response.headers_mut();
        headers.reserve(10);
        headers.extend([
            (
                CONTENT_TYPE,
                HeaderValue::from_maybe_shared(self.file.content_type.clone()).map_err(invalid)?,
            ),
            (ETAG, self.tag("")?),
            (CACHE_CONTROL, if self.is_immutable { IMMUTABLE } else { REVALIDATE }),
        ]);
        let is_on_host = head.site.as_ref().is_some_and(|site| site.is_on_host());
        for (name, value) in self.web.headers_of(self.path.as_str()) {
            let name = HeaderName::try_from(name).map_err(invalid)?;
            if is_on_host || name == CONTENT_ENCODING || Sender::App.check(name.as_str()).is_ok() {
                headers.insert(name, HeaderValue::from_bytes(value.as_bytes()).map_err(invalid)?);
            }
        }
        Ok(response)
    }

    /// A 304 cannot remove or correct what a browser has stored, so the tag also covers what the app has configured.
    fn tag(&self, encoding: &str) -> Result<HeaderValue> {
        let (path, media) = (self.path.as_str(), String::from_utf8_lossy(&self.file.content_type));
        let own_type = (!is_guessed_type(path, &media)).then(|| format!("content-type:{media}"));
        let headers = self.web.headers_of(path).map(|(name, value)| format!("{name}:{value}"));
        let add = |hash: [u8; 32], header: String| {
            Sha256::new_with_prefix(hash).chain_update(header).finalize().into()
        };
        let hash = hex::encode(headers.chain(own_type).fold(self.file.sha256, add).split_at(16).0);
        HeaderValue::from_bytes(format!("\"{hash}{encoding}\"").as_bytes()).map_err(invalid)
    }

    /// Leaves the response whole for a malformed header and for several ranges, as RFC 9110 allows.
    fn keep_range(&self, header: &str, response: &mut Response) -> Result<()> {
        let (content, size) = (&self.file.content, self.file.content.len());
        let Ok(parsed) = http_range_header::parse_range_header(header) else { return Ok(()) };
        let is_satisfiable = |range: &str| {
            http_range_header::parse_range_header(&format!("bytes={}", range.trim()))
                .is_ok_and(|one| one.validate(size as u64).is_ok())
        };
        let (status, range, part) = match parsed.validate(size as u64).as_deref() {
            Ok([range]) => {
                let (first, last) = (*range.start() as usize, *range.end() as usize);
                (
                    StatusCode::PARTIAL_CONTENT,
                    format!("{first}-{last}"),
                    content.slice(first..=last),
                )
            }
            Ok(_) => return Ok(()),
            Err(_) if header.trim_start_matches("bytes=").split(',').any(is_satisfiable) => {
                return Ok(());
            }
            Err(_) => {
                response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
                (StatusCode::RANGE_NOT_SATISFIABLE, "*".to_owned(), content.slice(..0))
            }
        };
        let range =
            HeaderValue::from_bytes(format!("bytes {range}/{size}").as_bytes()).map_err(invalid)?;
        response.headers_mut().insert(CONTENT_RANGE, range);
        (*response.status_mut(), *response.body_mut()) = (status, Body::from(part));
        Ok(())
    }
}

fn invalid(error: impl std::fmt::Display) -> Error {
    Error::Internal(format!("a file's header: {error}"))
}
