//! The static files of an app.

use std::fmt;

use bytes::Bytes;
use icu_normalizer::ComposingNormalizerBorrowed;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::keyspace::{Row, Table};
use serde::{Deserialize, Serialize};

use crate::transaction::Transaction;
use crate::values::headers::BINARY;
use crate::values::limits::FILE_PATH_BYTES_MAX;

/// The path of a file below `public/`. Accents are composed (NFC), as browsers send them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FilePath(String);

impl FilePath {
    /// Parses a relative path that cannot leave its folder.
    pub fn parse(path: &str) -> Result<Self> {
        let path = if path.is_ascii() {
            path.into()
        } else {
            ComposingNormalizerBorrowed::new_nfc().normalize(path)
        };
        if path.len() > FILE_PATH_BYTES_MAX
            || path.contains(|c: char| c.is_control() || c == '\\')
            || path.split('/').any(|part| matches!(part, "" | "." | ".."))
        {
            return Err(Error::invalid(format!(
                "a file's path is relative, has at most {FILE_PATH_BYTES_MAX} bytes, and has no `.`, `..`, backslash or \
                 control character"
            )));
        }
        Ok(FilePath(path.into_owned()))
    }

    /// The path as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for FilePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

const UTF_8: &str = "; charset=utf-8";
/// The types that mime_guess lacks or has in an obsolete form, by the end of the path.
const TYPES: &[(&str, &str)] = &[
    (".cjs", "text/javascript"),
    (".m3u8", "application/vnd.apple.mpegurl"),
    (".m4a", "audio/mp4"),
    (".m4b", "audio/mp4"),
    (".m4v", "video/mp4"),
    (".otf", "font/otf"),
    (".toml", "application/toml"),
    (".woff", "font/woff"),
    (".yaml", "application/yaml"),
    (".yml", "application/yaml"),
    ("apple-app-site-association", "application/json"),
];

fn own_type(path: &str) -> Option<&'static str> {
    TYPES.iter().find(|(end, _)| path.to_ascii_lowercase().ends_with(end)).map(|(_, media)| *media)
}

/// Guesses a file's media type. Names the charset only for UTF-8: a page in another encoding declares its own.
pub fn guess_type(path: &str, content: &[u8]) -> String {
    let is_text = std::str::from_utf8(content).is_ok_and(|text| !text.contains('\0'));
    let known = own_type(path).or_else(|| mime_guess::from_path(path).first_raw());
    match known.unwrap_or(if is_text { "text/plain" } else { BINARY }) {
        media if is_text && media.starts_with("text/") => format!("{media}{UTF_8}"),
        media => media.to_owned(),
    }
}

/// Returns true if this version or an earlier one could have guessed a type, for some content.
pub fn is_guessed_type(path: &str, media: &str) -> bool {
    let media = media.strip_suffix(UTF_8).unwrap_or(media);
    let by_library = mime_guess::from_path(path).first_raw();
    own_type(path) == Some(media)
        || by_library.map_or(["text/plain", BINARY].contains(&media), |guessed| guessed == media)
}

/// A static file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct File {
    /// The SHA-256 of the content.
    pub sha256: [u8; 32],
    /// The media type.
    pub content_type: Bytes,
    pub content: Bytes,
}

#[derive(Deserialize)]
struct BorrowedFile<'r> {
    sha256: [u8; 32],
    content_type: &'r [u8],
    content: &'r [u8],
}

impl File {
    /// Reads a file of the bucket's app.
    pub fn read(txn: &mut Transaction, path: &str) -> Result<Option<Self>> {
        let Some(row) = txn.row(&Row::named(Table::File, path))? else { return Ok(None) };
        let BorrowedFile { sha256, content_type, content } =
            encoding::decode_borrowed("file", &row)?;
        Ok(Some(File {
            sha256,
            content_type: row.slice_ref(content_type),
            content: row.slice_ref(content),
        }))
    }
}
