//! The commands for single keys: `get`, `set`, `incr`, `delete`, and `txn` for several at once.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use clap::Args;
use http::Method;
use serde_json::json;

use super::prefix::Deletion;
use crate::cli::client::{Client, Condition, Value, WriteOptions};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{print_json, print_line, print_value, read};
use crate::cli::terminal::key_encoding::KeyForm;
use crate::cli::terminal::table::print_record;
use crate::cli::terminal::time;

type Result<T> = std::result::Result<T, CliError>;

#[derive(Debug, Args)]
pub(crate) struct Get {
    /// Name of the bucket.
    bucket: String,
    /// The key.
    key: OsString,
    #[command(flatten)]
    form: KeyForm,
    /// Show version, time to live, type and size, not the value.
    #[arg(long)]
    info: bool,
    /// With --info: print one JSON object.
    #[arg(long, requires = "info")]
    json: bool,
    /// Read from this node, not the leader: faster, maybe stale.
    #[arg(long)]
    stale: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Set {
    /// Name of the bucket.
    bucket: String,
    /// The key.
    key: OsString,
    /// The value; `-` reads it from standard input.
    #[arg(allow_hyphen_values = true)]
    pub(crate) value: OsString,
    #[command(flatten)]
    form: KeyForm,
    /// Media type that HTTP clients get with the value.
    #[arg(long, value_name = "TYPE")]
    content_type: Option<String>,
    #[command(flatten)]
    lifetime: Lifetime,
    #[command(flatten)]
    condition: OnlyIf,
    #[command(flatten)]
    once: IdempotencyArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Incr {
    /// Name of the bucket.
    bucket: String,
    /// The key; a key that does not exist counts as 0.
    key: OsString,
    /// Number to add; a negative one subtracts.
    #[arg(default_value = "1", allow_hyphen_values = true)]
    pub(crate) by: String,
    #[command(flatten)]
    form: KeyForm,
    #[command(flatten)]
    lifetime: Lifetime,
    #[command(flatten)]
    condition: OnlyIf,
    #[command(flatten)]
    once: IdempotencyArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Delete {
    /// Name of the bucket.
    bucket: String,
    /// The keys, deleted one after the other.
    #[arg(required_unless_present = "prefix", value_name = "KEY")]
    keys: Vec<OsString>,
    /// Delete all keys that begin with this, up to 1000 in each transaction, and print their number.
    #[arg(long, conflicts_with_all = ["keys", "OnlyIf", "idempotency_key"])]
    prefix: Option<OsString>,
    /// With --prefix: only count the keys.
    #[arg(long, requires = "prefix", conflicts_with = "keys")]
    dry_run: bool,
    /// With --prefix: do not ask.
    #[arg(long, requires = "prefix", conflicts_with = "keys")]
    yes: bool,
    #[command(flatten)]
    form: KeyForm,
    #[command(flatten)]
    condition: OnlyIf,
    #[command(flatten)]
    once: IdempotencyArgs,
}

#[derive(Debug, Args)]
pub(crate) struct Txn {
    /// Name of the bucket.
    bucket: String,
    /// File with the operations, `{"txn":[…]}`; `-` reads standard input.
    #[arg(default_value = "-")]
    file: String,
    #[command(flatten)]
    once: IdempotencyArgs,
}

/// The time that a key lives.
#[derive(Debug, Args)]
struct Lifetime {
    /// Time until the key expires: seconds, or with a unit as in 90s, 30m, 7d; 0: never.
    #[arg(long, value_name = "TIME", value_parser = time::lifetime)]
    ttl: Option<f64>,
}

/// The condition of a write.
#[derive(Debug, Args)]
#[group(multiple = false)]
struct OnlyIf {
    /// Write only if there is no such key.
    #[arg(long)]
    if_absent: bool,
    /// Write only if there is such a key.
    #[arg(long)]
    if_present: bool,
    /// Write only if the key has this version; `kvdb get --info` shows it.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
}

/// The option of calls that must happen only once.
#[derive(Debug, Args)]
pub(crate) struct IdempotencyArgs {
    /// Apply the request once, however often it is retried with this id within a day.
    #[arg(long, value_name = "ID")]
    idempotency_key: Option<String>,
}

impl IdempotencyArgs {
    pub(crate) fn client(self, client: &Client) -> Client {
        client.with_idempotency_key(self.idempotency_key)
    }
}

impl OnlyIf {
    fn condition(&self) -> Option<Condition> {
        let absent = self.if_absent.then_some(Condition::Absent);
        let present = self.if_present.then_some(Condition::Present);
        absent.or(present).or(self.if_version.map(Condition::Version))
    }
}

impl Get {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        let value = client.get(&self.bucket, &self.form.read(self.key), self.stale).await?;
        match (self.info, self.json) {
            (false, _) => print_value(&value.bytes),
            (true, false) => print_info(&value),
            (true, true) => print_json(&json!({
                "version": value.version,
                "expires_at": value.expires_at,
                "ttl": value.expires_at.map(time::seconds_until),
                "content_type": value.content_type,
                "bytes": value.bytes.len(),
            })),
        }
    }
}

fn print_info(value: &Value) -> Result<()> {
    let ttl = value.expires_at.map(time::seconds_until);
    print_record(&[
        ("version", value.version.map(|version| version.to_string()).unwrap_or_default()),
        ("expires", value.expires_at.map_or("never".to_owned(), kvdb_engine::api::time::show)),
        ("ttl", ttl.map_or("-".to_owned(), |ttl| ttl.to_string())),
        ("type", value.content_type.clone().unwrap_or_default()),
        ("bytes", value.bytes.len().to_string()),
    ])
}

impl Set {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        let value = if self.value == "-" { read("-")? } else { self.value.into_vec().into() };
        let options = WriteOptions {
            ttl: None,
            condition: self.condition.condition(),
            content_type: self.content_type,
        };
        let client = self.once.client(client);
        let key = self.form.read(self.key);
        Ok(client
            .write_key(Method::PUT, (&self.bucket, &key), value, &options, self.lifetime.ttl)
            .await
            .map(drop)?)
    }
}

impl Incr {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        let options =
            WriteOptions { ttl: None, condition: self.condition.condition(), content_type: None };
        let client = self.once.client(client);
        let key = self.form.read(self.key);
        print_line(
            &client
                .write_key(
                    Method::PATCH,
                    (&self.bucket, &key),
                    self.by.into(),
                    &options,
                    self.lifetime.ttl,
                )
                .await?,
        )
    }
}

impl Delete {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        if let Some(prefix) = self.prefix {
            let prefix = &self.form.read(prefix);
            return Deletion { client, bucket: &self.bucket, prefix }
                .run(self.dry_run, self.yes)
                .await;
        }
        let condition = self.condition.condition();
        let options = WriteOptions { condition, ..WriteOptions::default() };
        if self.once.idempotency_key.is_some() && self.keys.len() > 1 {
            let message = "each key is deleted by a call of its own: --idempotency-key takes one";
            return Err(CliError::Usage(message.to_owned()));
        }
        let client = self.once.client(client);
        for key in self.keys {
            client.delete(&self.bucket, &self.form.read(key), &options).await?;
        }
        Ok(())
    }
}

impl Txn {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        let client = self.once.client(client);
        print_line(&client.transaction(&self.bucket, read(&self.file)?).await?)
    }
}
