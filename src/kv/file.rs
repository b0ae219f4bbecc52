//! The static files of an app.

use std::fmt;

use bytes::Bytes;
use icu_normalizer::ComposingNormalizerBorrowed;
use serde::{Deserialize, Serialize};

use super::keyspace::{Row, Table};
use super::limits::FILE_PATH_BYTES_MAX;
use super::transaction::Transaction;
use crate::encoding;
use crate::error::{Error, Result};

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
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for FilePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A static file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct File {
    /// The SHA-256 of the content.
    pub sha256: [u8; 32],
    /// The media type.
    pub content_type: Bytes,
    /// The content.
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
