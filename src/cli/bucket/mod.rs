//! `kvdb bucket …`: creates, shows, changes and deletes buckets.

pub(super) mod export;
mod history;
pub(super) mod import;
mod imported_app;
pub(super) mod journal;
mod room;
mod rotate;
pub(super) mod tokens;

use clap::{Args, Subcommand};
use kvdb_engine::api::{BucketInfo, NewBucket, PolicyChange};
use kvdb_engine::clock::random_name;

use self::import::Import;
use super::data::batch::read_lines;
use super::moves;
use super::terminal::error::CliError;
use super::terminal::io::{confirm, note, print, print_json, print_line};
use super::terminal::table::print_record;
use super::terminal::time;
use crate::cli::client::{Client, ListFormat, retry};

type Result<T> = std::result::Result<T, CliError>;

#[derive(Debug, Subcommand)]
pub(super) enum Bucket {
    /// Create a bucket and print its name.
    #[command(after_help = "\
Examples:
  kvdb bucket create
  kvdb bucket create --id shop --private                   generate all keys, and print them
  kvdb bucket create --id shop --secret-key S              only the owner and tokens may read and write
  kvdb bucket create --id site --secret-key S --open-reads
  kvdb bucket create --id sessions --default-ttl 30m --max-bytes 100000000")]
    Create {
        /// Name of the bucket; without it, the node chooses one that nobody can guess.
        #[arg(long, value_name = "NAME")]
        id: Option<String>,
        /// Generate and print every key that is not given, except for a right that is opened.
        #[arg(long)]
        private: bool,
        #[command(flatten)]
        policy: Policy,
    },
    /// List all buckets with their sizes. Needs the admin key, or a token with the role `monitor`.
    #[command(
        after_help = "Examples:\n  kvdb bucket list --admin-key A\n  kvdb bucket list --admin-key A --open"
    )]
    List {
        /// List only buckets whose keys anonymous callers can read or write.
        #[arg(long)]
        open: bool,
        /// List only buckets whose names begin with this.
        #[arg(default_value = "")]
        prefix: String,
        /// Print a JSON object on each line.
        #[arg(long)]
        json: bool,
    },
    /// Show the policy of a bucket, and how much it holds.
    #[command(after_help = "Examples:\n  kvdb bucket show shop --key S")]
    Show {
        /// Name of the bucket.
        bucket: String,
        /// Print one JSON object.
        #[arg(long)]
        json: bool,
    },
    /// Change the policy of a bucket; what no option names stays.
    #[command(after_help = "\
Examples:
  kvdb bucket change shop --key S --max-keys 1000
  kvdb bucket change shop --key S --open-writes=false    anonymous callers may no longer write
  kvdb bucket change shop --key S --read-key '' --open-reads
  kvdb bucket change shop --key S --signing-key NEW --keep-signing-key")]
    Change {
        /// Name of the bucket.
        bucket: String,
        #[command(flatten)]
        policy: Policy,
        /// Accept tokens of the present signing key too, until the next change.
        #[arg(long, requires = "signing_key")]
        keep_signing_key: bool,
        /// Accept only tokens of the newest signing key.
        #[arg(long, conflicts_with = "keep_signing_key")]
        drop_previous_signing_key: bool,
        /// Let a restored copy serve others than its owner: its tokens, its scripts and its app.
        #[arg(long)]
        enable: bool,
    },
    /// Replace an access key, and keep the previous one valid for a while.
    #[command(after_help = rotate::EXAMPLES)]
    Rotate(rotate::Rotate),
    /// Move a bucket to another cluster while it serves. Needs the admin keys of both.
    #[command(after_help = moves::EXAMPLES)]
    Move(moves::MoveBucket),
    /// Print a bucket as lines of JSON, with its scripts. Needs the secret key, or a token with the role `export`.
    #[command(after_help = "\
Examples:
  kvdb bucket export shop --key S >shop.jsonl
  kvdb bucket export shop --key S | kvdb --url http://other:7400 bucket import shop -

The keys of the policy and the tokens are left out.")]
    Export {
        /// Export the data of the quarantined or damaged node at --url, which may differ from the cluster's. The admin key may do that too.
        #[arg(long)]
        quarantined: bool,
        /// Name of the bucket.
        bucket: String,
    },
    /// Make a new bucket out of an export. Without a key, it gets a random secret key, which is printed.
    #[command(after_help = "\
Examples:
  kvdb bucket import shop shop.jsonl
  kvdb bucket import shop shop.jsonl --secret-key S --open      everybody may read and write")]
    Import {
        /// Name of the new bucket.
        bucket: String,
        /// File with the export; `-` reads standard input.
        file: String,
        #[command(flatten)]
        policy: Policy,
        /// Let everybody read and write, as far as there is no key for it.
        #[arg(long)]
        open: bool,
    },
    /// Print the last writes with their times, to choose a restore point.
    #[command(after_help = "\
Examples:
  kvdb bucket history shop
  kvdb bucket history shop user:17 --last 1000")]
    History {
        /// Name of the bucket.
        bucket: String,
        /// Only keys that begin with this.
        #[arg(default_value = "")]
        prefix: String,
        /// Look at this many writes of the bucket. Those that changed no key, such as pushes, count but are not shown.
        #[arg(long, value_name = "N", default_value_t = 100)]
        last: u64,
    },
    /// Delete a bucket with all of its keys, scripts and tokens.
    #[command(after_help = "Examples:\n  kvdb bucket delete shop --key S --yes")]
    Delete {
        /// Name of the bucket.
        bucket: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
}

/// The options that make a bucket's policy.
#[derive(Debug, Args)]
pub(super) struct Policy {
    /// Key that allows everything, for the owner.
    #[arg(long, value_name = "KEY")]
    secret_key: Option<String>,
    /// Key for writing.
    #[arg(long, value_name = "KEY")]
    write_key: Option<String>,
    /// Key for reading.
    #[arg(long, value_name = "KEY")]
    read_key: Option<String>,
    /// Key that signs tokens; `kvdb token` needs it.
    #[arg(long, value_name = "KEY")]
    signing_key: Option<String>,
    /// Default time to live (TTL) of keys: seconds, or as in 30m; 0: for ever.
    #[arg(long, value_name = "TIME", value_parser = time::seconds)]
    default_ttl: Option<u64>,
    /// Maximum number of keys; 0: no limit.
    #[arg(long, value_name = "N")]
    max_keys: Option<u64>,
    /// Maximum size of all keys and values; 0: no limit.
    #[arg(long, value_name = "BYTES", value_parser = kvdb_node::config::parse_size::<u64>)]
    max_bytes: Option<u64>,
    /// Address of the owner, kept with the policy.
    #[arg(long, value_name = "ADDRESS")]
    email: Option<String>,
    /// Raise every rejected read or write of a script, even one that it would handle; --strict=false ends that.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    strict: Option<bool>,
    /// Let anonymous callers read keys; --open-reads=false ends that.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    open_reads: Option<bool>,
    /// Let anonymous callers write keys, and read them unless there is a read key or --open-reads=false.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    open_writes: Option<bool>,
}

impl Policy {
    /// Refuses an empty key, such as that of a variable that is not set.
    fn check_keys(&self) -> Result<()> {
        let keys = [
            ("--secret-key", &self.secret_key),
            ("--write-key", &self.write_key),
            ("--read-key", &self.read_key),
            ("--signing-key", &self.signing_key),
        ];
        match keys.into_iter().find(|(_, key)| key.as_deref() == Some("")) {
            None => Ok(()),
            Some((flag, _)) => {
                Err(CliError::Usage(format!("{flag} is empty: leave it out, or give it a value")))
            }
        }
    }

    fn named(self, id: Option<String>) -> NewBucket {
        NewBucket {
            id,
            secret_key: self.secret_key,
            write_key: self.write_key,
            read_key: self.read_key,
            signing_key: self.signing_key,
            default_ttl: self.default_ttl,
            max_keys: self.max_keys,
            max_bytes: self.max_bytes,
            email: self.email,
            strict: self.strict,
            open_reads: self.open_reads,
            open_writes: self.open_writes,
        }
    }
}

impl Bucket {
    pub(super) async fn run(self, client: &Client) -> Result<()> {
        match self {
            Bucket::Create { id, private, policy } => {
                policy.check_keys()?;
                create(client, policy.named(id), private).await
            }
            Bucket::Move(moving) => moving.run(client).await,
            Bucket::List { prefix, open, json } => list(client, &prefix, open, json).await,
            Bucket::Show { bucket, json } => {
                let info = client.bucket(&bucket).await?;
                if json { print_json(&info) } else { print_info(&info) }
            }
            Bucket::Change {
                bucket,
                policy,
                keep_signing_key,
                drop_previous_signing_key,
                enable,
            } => {
                let previous_signing_key = drop_previous_signing_key.then_some("");
                let policy = policy.named(None);
                let disabled = enable.then_some(false);
                let change =
                    PolicyChange { policy, keep_signing_key, previous_signing_key, disabled };
                for warning in client.change_bucket(&bucket, &change).await? {
                    note(&format!("warning: {warning}"));
                }
                check_closed(client, &bucket, &change.policy).await
            }
            Bucket::Rotate(rotate) => rotate.run(client).await,
            Bucket::Export { bucket, quarantined } => {
                export::export(client, &bucket, quarantined).await
            }
            Bucket::Import { bucket, file, policy, open } => {
                policy.check_keys()?;
                let lines = read_lines(&file)?;
                let mut policy = policy.named(None);
                if open {
                    policy.open_writes =
                        policy.open_writes.or(policy.write_key.is_none().then_some(true));
                    policy.open_reads =
                        policy.open_reads.or(policy.read_key.is_none().then_some(true));
                }
                Import::prepare(client, &bucket, policy, false)
                    .await?
                    .run(export::Lines::new(lines))
                    .await
            }
            Bucket::History { bucket, prefix, last } => {
                history::print(client, &bucket, prefix.as_bytes(), last).await
            }
            Bucket::Delete { bucket, yes } => {
                if !yes {
                    let contents = match client.bucket(&bucket).await {
                        Ok(BucketInfo { keys, scripts, .. }) => {
                            format!("{keys} keys and {scripts} scripts")
                        }
                        // A bucket that is being restored cannot be read, but it can be deleted.
                        Err(error)
                            if error.code() == Some(kvdb_engine::api::ErrorCode::Overloaded) =>
                        {
                            "all its keys".to_owned()
                        }
                        Err(error) => return Err(error.into()),
                    };
                    confirm(&format!("Delete {bucket} with {contents}?"))?;
                }
                Ok(client.delete_bucket(&bucket).await?)
            }
        }
    }
}

async fn create(client: &Client, mut new: NewBucket, private: bool) -> Result<()> {
    let mut generated = Vec::new();
    let has_secret_key = new.secret_key.is_some();
    let NewBucket { secret_key, write_key, read_key, signing_key, open_writes, open_reads, .. } =
        &mut new;
    for (name, key, is_open) in [
        ("secret key", secret_key, None),
        ("write key", write_key, *open_writes),
        ("read key", read_key, *open_reads),
        ("signing key", signing_key, None),
    ] {
        if private && key.is_none() && is_open != Some(true) {
            generated.push((name, key.insert(random_name()).clone()));
        }
    }
    let created = client.create_bucket(&new).await.map_err(CliError::from);
    if private && created.as_ref().is_err_and(CliError::is_unknown) {
        // If the bucket exists, nobody could open it otherwise.
        print_record(&generated)?;
    }
    let id = created?;
    match private {
        true => {
            if let Err(failure) = print_record(&[vec![("bucket", id.clone())], generated].concat())
            {
                if has_secret_key {
                    return Err(CliError::Other(format!(
                        "{failure}; the bucket exists, but its generated keys were not saved"
                    )));
                }
                // Nobody has its keys, so nobody else could delete it.
                client
                    .with_key(new.secret_key.as_deref().unwrap_or_default())
                    .delete_bucket(&id)
                    .await?;
                return Err(CliError::Other(format!(
                    "{failure}; the keys were not saved, so the bucket was deleted again"
                )));
            }
        }
        false => print_line(id.as_bytes())?,
    }
    // Only the node knows what it has stored.
    let owner = client.with_key(new.secret_key.as_deref().unwrap_or_default());
    let closed = match new.secret_key {
        Some(_) => {
            owner.bucket(&id).await.ok().map(|info| [true, info.has_write_key, info.has_read_key])
        }
        None => Some([false, new.write_key.is_some(), new.read_key.is_some()]),
    };
    if let Some(closed) = closed.filter(|closed| closed[1..].contains(&false)) {
        note(&format!("anonymous callers may {}", anonymous_rights(closed)));
    }
    check_closed(client, &id, &new).await
}

/// Fails if the bucket is open although a flag alone should close it. A node of 0.9 accepts such a request, and closes nothing.
async fn check_closed(client: &Client, bucket: &str, asked: &NewBucket) -> Result<()> {
    let closes = |flag: Option<bool>, key: &Option<String>| {
        flag == Some(false) && key.as_deref().is_none_or(str::is_empty)
    };
    let reads = closes(asked.open_reads, &asked.read_key);
    let writes = closes(asked.open_writes, &asked.write_key);
    if !reads && !writes {
        return Ok(());
    }
    let owner = asked.secret_key.as_deref().map(|key| client.with_key(key));
    let info = retry(async || owner.as_ref().unwrap_or(client).bucket(bucket).await).await?;
    if reads && !info.has_read_key || writes && !info.has_write_key {
        return Err(CliError::Other(format!(
            "`{bucket}` is still open, because the nodes run an earlier release: upgrade them, or set --read-key and --write-key"
        )));
    }
    Ok(())
}

/// Says what callers without a credential may do, by whether owning, writing and reading need one.
fn anonymous_rights([secret, write, read]: [bool; 3]) -> &'static str {
    match (secret, write, read) {
        (false, false, false) => "do everything, even delete the bucket",
        (true, false, false) => "read, write and delete keys, and run scripts",
        (_, false, true) => "write and delete keys, and run scripts",
        (false, true, false) => "read and list keys, and run scripts",
        (true, true, false) => "read keys and run scripts",
        (_, true, true) => "only run scripts",
    }
}

async fn list(client: &Client, prefix: &str, only_open: bool, json: bool) -> Result<()> {
    let format = if json { ListFormat::JsonLines } else { ListFormat::Text };
    let mut cursor = None;
    loop {
        let (lines, more) = client.buckets(prefix, only_open, format, cursor.as_deref()).await?;
        print(&lines)?;
        if more.is_none() {
            return Ok(());
        }
        cursor = more;
    }
}

fn print_info(info: &BucketInfo) -> Result<()> {
    let limit = |limit: u64| if limit == 0 { String::new() } else { format!(" of {limit}") };
    let access = |has_key: bool| if has_key { "with a key" } else { "everybody" }.to_owned();
    let owner = if info.has_secret_key { "with a key" } else { "no secret key" };
    let ttl =
        if info.default_ttl == 0 { "never".to_owned() } else { format!("{} s", info.default_ttl) };
    let mut fields = vec![
        ("bucket", info.id.clone()),
        ("revision", info.revision.to_string()),
        ("keys", format!("{}{}", info.keys, limit(info.max_keys))),
        ("bytes", format!("{}{}", info.bytes, limit(info.max_bytes))),
        ("scripts", info.scripts.to_string()),
        ("tokens", info.tokens.to_string()),
        ("expiry", ttl),
        ("owner", owner.to_owned()),
        ("writing", access(info.has_write_key)),
        ("reading", access(info.has_read_key)),
        (
            "anyone",
            match info.disabled {
                true => "may do nothing until `kvdb bucket change --enable`".to_owned(),
                false => format!(
                    "may {}",
                    anonymous_rights([info.has_secret_key, info.has_write_key, info.has_read_key])
                ),
            },
        ),
        ("signing", format!("{} keys", info.signing_keys)),
        ("email", info.email.clone().unwrap_or_default()),
    ];
    fields.extend(info.strict.then(|| ("strict", "yes".to_owned())));
    print_record(&fields)
}
