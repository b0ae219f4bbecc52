//! The fixed limits of the data model, each with its unit and reason. Limits that a deployment may change are
//! in `Config`.

/// Default maximum size of a value, in bytes (the hosted service: 16 KB).
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// Maximum bytes that one transaction writes: it becomes one log entry and one message to each follower.
pub const TRANSACTION_BYTES_MAX: usize = 8 << 20;
/// Maximum rows that one transaction writes.
pub const TRANSACTION_WRITES_MAX: usize = 50_000;
/// Maximum keys that one transaction reads or steps over.
pub const TRANSACTION_READS_MAX: usize = 200_000;
/// Keys in a list if the caller gives no limit.
pub const LIST_LIMIT_DEFAULT: usize = 10_000;
/// Maximum length of a secret, write, read or signing key, in bytes.
pub const POLICY_KEY_BYTES_MAX: usize = 256;
/// Maximum length of a policy's email address, in bytes.
pub const POLICY_EMAIL_BYTES_MAX: usize = 256;
/// Maximum time to live, in seconds: ten years. A key that should live longer can have no time to live.
pub const TTL_SECONDS_MAX: u64 = 10 * 365 * 86_400;
/// Expired rows that one sweep removes, unless it has to catch up. The bucket's other commands wait for it.
pub const SWEEP_ROWS_MIN: usize = 500;
/// Maximum rows of a sweep.
pub const SWEEP_ROWS_MAX: usize = 8000;
/// Maximum bytes of the names in a sweep.
pub const SWEEP_BYTES_MAX: usize = 1 << 20;
/// Maximum operations in one `POST /BUCKET`.
pub const BATCH_OPERATIONS_MAX: usize = 1000;
/// Maximum bytes in the results of one `POST /BUCKET`.
pub const BATCH_ANSWER_BYTES_MAX: usize = 8 << 20;
/// Maximum scripts in a bucket.
pub const SCRIPTS_MAX: u64 = 1000;
/// Maximum bytes of a bucket's scripts, all stored versions included.
pub const SCRIPTS_BYTES_MAX: u64 = 64 << 20;
/// Stored versions of a script; a new upload removes the oldest.
pub const SCRIPT_VERSIONS_MAX: usize = 32;
/// Maximum tokens in a bucket: one command must be able to delete them all when the signing key changes.
pub const TOKENS_MAX: u64 = 20_000;
/// Room beyond [`TOKENS_MAX`] for named tokens and previous keys, so that an app's sessions cannot block a rotation.
pub const TOKENS_RESERVED: u64 = 1000;
/// Maximum length of a token's name, in bytes.
pub const TOKEN_NAME_BYTES_MAX: usize = 64;
/// Pushes in the history of an app.
pub const PUSHES_KEPT: usize = 50;
/// Seconds that a token is valid if its creator does not say: a day.
pub const TOKEN_TTL_DEFAULT: u64 = 86_400;
/// Maximum words in a token's permissions.
pub const TOKEN_PERMISSIONS_MAX: usize = 32;
/// Maximum length of an `Idempotency-Key`, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// Maximum size of a static file, in bytes.
pub const FILE_BYTES_MAX: usize = 4 << 20;
/// Maximum length of a static file's path, in bytes.
pub const FILE_PATH_BYTES_MAX: usize = 1024;
/// Maximum files of an app: each push rewrites their index.
pub const FILES_MAX: usize = 10_000;
/// Maximum size of all files of an app, in bytes.
pub const FILES_BYTES_MAX: u64 = 256 << 20;
/// Maximum secrets in a bucket.
pub const SECRETS_MAX: usize = 1000;
/// Maximum size of a secret, in bytes: enough for a private key with its certificates.
pub const SECRET_BYTES_MAX: usize = 16 << 10;
/// Maximum bound hosts of a cluster.
pub const HOSTS_MAX: usize = 10_000;

/// Maximum jobs of a bucket, and maximum bytes of them.
pub const JOBS_MAX: u64 = 200_000;
/// See [`JOBS_MAX`].
pub const JOBS_BYTES_MAX: u64 = 256 << 20;
/// Maximum bytes of a job's arguments, of its request, and of the body of its response.
pub const JOB_PAYLOAD_BYTES_MAX: usize = 64 << 10;
/// Maximum length of a job's ID, of a queue's name and of a send's idempotency key, in bytes.
pub const JOB_NAME_BYTES_MAX: usize = 255;
/// Maximum endpoints of an app, and maximum jobs that it declares.
pub const DECLARED_MAX: usize = 100;
/// Maximum open requests of a bucket, and so of an endpoint.
pub const BUCKET_SENDS_MAX: u32 = 32;
/// Maximum depth of arrays and objects in JSON that a script decodes or an index reads.
pub const JSON_DEPTH_MAX: usize = 100;
/// Maximum indexes of a bucket.
pub const INDEXES_MAX: usize = 32;
/// Maximum fields of an index.
pub const INDEX_FIELDS_MAX: usize = 8;
/// Maximum size of the encoded fields of an index entry, in bytes.
pub const ENTRY_BYTES_MAX: usize = 1024;
/// Maximum length of an indexed word, in bytes. Longer ones are usually encoded data.
pub const WORD_BYTES_MAX: usize = 64;
/// Maximum distinct words of a search. Each needs an iterator.
pub const QUERY_WORDS_MAX: usize = 64;
/// Maximum entries of one record in all indexes, and their bytes. A rebuild doubles them, and half a transaction must be
/// enough to delete those.
pub const RECORD_ENTRIES_MAX: usize = 5000;
/// See [`RECORD_ENTRIES_MAX`].
pub const RECORD_ENTRIES_BYTES_MAX: usize = 1 << 20;
/// Records in a page of an index if the caller gives no limit.
pub const INDEX_LIMIT_DEFAULT: usize = 100;
/// Maximum migrations that a bucket remembers.
pub const MIGRATIONS_MAX: usize = 1000;
