//! Keys on the command line. They may hold any bytes, and an argument any but NUL. With `--encoded`, keys are
//! written as in URLs, which says everything in letters.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Args;
use kvdb_engine::api::paths;
use kvdb_rows::error::Error;
use kvdb_rows::kv::BucketName;
use percent_encoding::percent_decode;

use crate::cli::client::Entry;

/// The form of keys.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct KeyForm {
    /// Write keys percent-encoded, as in URLs: `a%00b`.
    #[arg(long)]
    pub(crate) encoded: bool,
}

impl KeyForm {
    /// Returns the bytes of an argument.
    pub(crate) fn read(self, argument: OsString) -> Vec<u8> {
        let bytes = argument.into_vec();
        if self.encoded { percent_decode(&bytes).collect() } else { bytes }
    }
}

/// Checks a bucket's name, so that swapped arguments are named in the error.
pub(crate) fn bucket_name(text: &str) -> Result<String, Error> {
    BucketName::parse(text).map(|_| text.to_owned())
}

/// Writes an entry as `KEY` or `KEY=VALUE` on one line. If encoded, no byte is lost, and neither part has a
/// `=`; otherwise each newline is `\n`.
pub(crate) fn push_line(text: &mut Vec<u8>, entry: &Entry, encoded: bool) {
    push_part(text, &entry.key, encoded);
    if let Some(value) = &entry.value {
        text.push(b'=');
        push_part(text, value, encoded);
    }
    text.push(b'\n');
}

fn push_part(text: &mut Vec<u8>, bytes: &[u8], encoded: bool) {
    if encoded {
        text.extend_from_slice(paths::encode(bytes).as_bytes());
        return;
    }
    for byte in bytes {
        match byte {
            b'\n' => text.extend_from_slice(b"\\n"),
            byte => text.push(*byte),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn an_encoded_key_comes_back_as_it_was() {
        let key = b"user:1/a b\n=%\0\xff";
        let entry = Entry { key: Bytes::from_static(key), value: Some(Bytes::from_static(b"=")) };
        let shown = |encoded| {
            let mut text = Vec::new();
            push_line(&mut text, &entry, encoded);
            text
        };
        assert_eq!(shown(false), b"user:1/a b\\n=%\0\xff==\n");
        let line = String::from_utf8(shown(true)).unwrap();
        assert_eq!(line, "user:1/a%20b%0A%3D%25%00%FF=%3D\n");
        let (argument, _) = line.split_once('=').unwrap();
        assert_eq!(KeyForm { encoded: true }.read(argument.into()), key);
        assert_eq!(KeyForm { encoded: false }.read("a%20".into()), b"a%20");
    }
}
