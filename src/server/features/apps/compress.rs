//! Compresses static files when they are first requested, and keeps the results.

use std::io::Write;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::ACCEPT_ENCODING;
use kvdb_engine::features::apps::file::File;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::http::frontend::shares::Shares;
use crate::http::frontend::threads::Threads;
use crate::http::request::head::RequestHead;
use crate::http::response::format::accepts;

/// A smaller file fits into one packet anyway.
const FILE_BYTES_MIN: usize = 1024;
/// Maximum size of all compressed files in memory, in bytes.
const CACHE_BYTES_MAX: u64 = 64 << 20;
/// Maximum files that are being compressed or wait for that. Further ones are sent as they are.
const WAITING_MAX: usize = 32;
/// Parts of the media types that compress well.
const COMPRESSIBLE: &[&str] = &[
    "text/",
    "json",
    "javascript",
    "xml",
    "yaml",
    "toml",
    "wasm",
    "font/ttf",
    "font/otf",
    "font-sfnt",
];

#[derive(Clone)]
struct BySize;

impl Weighter<[u8; 32], Bytes> for BySize {
    fn weight(&self, _: &[u8; 32], compressed: &Bytes) -> u64 {
        compressed.len() as u64 + 128
    }
}

/// By the hash of the content, so that a push invalidates nothing.
static CACHE: LazyLock<Cache<[u8; 32], Bytes, BySize>> =
    LazyLock::new(|| Cache::with_weighter(256, CACHE_BYTES_MAX, BySize));
static WAITING: LazyLock<Arc<Shares>> = LazyLock::new(|| Shares::new(WAITING_MAX, 4));
/// One thread, so that compression cannot take all cores.
static THREAD: LazyLock<Threads> = LazyLock::new(|| Threads::new(1, 1));

/// Returns true if the response for a file depends on `Accept-Encoding`.
pub(super) fn is_worthwhile(media_type: &str, file: &File) -> bool {
    file.content.len() >= FILE_BYTES_MIN
        && COMPRESSIBLE.iter().any(|part| media_type.contains(part))
        && !media_type.contains("openxml")
}

/// The file in gzip, if the client accepts that.
pub(super) async fn gzip(head: &RequestHead, file: &File) -> Option<Bytes> {
    head.header(&ACCEPT_ENCODING).filter(|listed| accepts(listed, "gzip"))?;
    let compress = async {
        let (_place, content) =
            (WAITING.try_take(head.tenant(), 1).ok_or(())?, file.content.clone());
        let compressed = THREAD.run(head.tenant(), move || {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(&content).and_then(|()| encoder.finish())
        });
        compressed.await.map_err(drop)?.map(|bytes| bytes.into_boxed_slice().into()).map_err(drop)
    };
    let compressed: Bytes = CACHE.get_or_insert_async(&file.sha256, compress).await.ok()?;
    Some(compressed).filter(|compressed| compressed.len() < file.content.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_files_have_their_registered_type_and_are_compressed_unless_they_are_already() {
        let file =
            File { sha256: [0; 32], content_type: Bytes::new(), content: vec![0; 2000].into() };
        for (path, media, is_compressed) in [
            ("a.html", "text/html", true),
            ("a.css", "text/css", true),
            ("a.js", "text/javascript", true),
            ("a.json", "application/json", true),
            ("a.svg", "image/svg+xml", true),
            ("a.xml", "text/xml", true),
            ("a.wasm", "application/wasm", true),
            ("a.ttf", "font/ttf", true),
            ("a.OTF", "font/otf", true),
            ("a.yaml", "application/yaml", true),
            ("a.woff", "font/woff", false),
            ("a.woff2", "font/woff2", false),
            ("a.m4b", "audio/mp4", false),
            ("a.mp3", "audio/mpeg", false),
        ] {
            let guessed = kvdb_engine::features::apps::file::guess_type(path, &file.content);
            assert_eq!((&*guessed, is_worthwhile(&guessed, &file)), (media, is_compressed));
        }
    }
}
