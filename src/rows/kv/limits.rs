//! The limits of names and rows. `kvdb-engine` has the other limits of the data model.

/// Maximum length of a key, in bytes: a key is an index entry, not a document (the hosted service: 128).
pub const KEY_BYTES_MAX: usize = 1024;
/// Maximum length of a bucket name, in characters.
pub const BUCKET_NAME_MAX: usize = 64;
/// Maximum length of a script name, in bytes.
pub const SCRIPT_NAME_MAX: usize = 128;
/// Maximum size of a script's source, in bytes.
pub const SCRIPT_SOURCE_BYTES_MAX: usize = 256 << 10;
/// Maximum length of the content type stored with a value, in bytes.
pub const CONTENT_TYPE_BYTES_MAX: usize = 256;
/// Maximum length of a row in the cache of decoded rows. Every script fits; longer rows are decoded each time.
pub const DECODED_ROW_BYTES_MAX: usize = SCRIPT_SOURCE_BYTES_MAX + 1024;
