//! `kvdb bucket import` and the last step of `kvdb restore --bucket`: creates a bucket from an export, all or nothing.
//!
//! The bucket is filled under a temporary key, and gets its final keys in one step. A bucket that still has the temporary key
//! was never usable, so the next run may delete it.

use std::io::ErrorKind;

use kvdb_backup::PolicyLine;
use kvdb_engine::api::{NewBucket, PolicyChange};
use kvdb_engine::clock::random_name;
use serde::{Deserialize, Serialize};

use super::export::{Lines, cut, fill, read_head};
use super::journal::Journal;
use crate::cli::client::{Client, ClientError, retry};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, unless_stopped};
use crate::cli::terminal::table::print_record;

type Result<T> = std::result::Result<T, CliError>;

const DELETED: &str = "the new bucket is deleted again: it was not whole";

/// One run, as the journal has it.
#[derive(Serialize, Deserialize)]
struct Attempt {
    /// The bucket and the revision of the export.
    source: (Option<String>, Option<u64>),
    temporary_key: String,
    /// The final secret key, unless the user has chosen one.
    generated_key: String,
    /// The number of keys, once all are written.
    keys: Option<u64>,
    #[serde(skip)]
    is_created: bool,
}

pub(crate) struct Import<'i> {
    client: &'i Client,
    bucket: &'i str,
    policy: NewBucket,
    /// True for a restored copy, which serves only its owner until it is enabled.
    is_disabled: bool,
    journal: Option<Journal>,
    /// An earlier run that was killed just before it could print its result.
    finished: Option<Attempt>,
}

impl<'i> Import<'i> {
    /// Deletes what an interrupted import into this bucket has left.
    pub(crate) async fn prepare(
        client: &'i Client,
        bucket: &'i str,
        policy: NewBucket,
        is_disabled: bool,
    ) -> Result<Self> {
        let target = format!("{}/{bucket}", client.cluster_name().await?);
        let journal = match Journal::open(&format!(
            "import-{:x}",
            xxhash_rust::xxh3::xxh3_128(target.as_bytes())
        )) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                return Err(CliError::Other(format!("another import into `{bucket}` is running")));
            }
            opened => opened.ok(),
        };
        let earlier: Option<Attempt> = journal.as_ref().and_then(Journal::last);
        let mut import = Import { client, bucket, policy, is_disabled, journal, finished: None };
        match earlier {
            Some(earlier) if import.is_finished(&earlier).await? => import.finished = Some(earlier),
            Some(earlier) => {
                import
                    .clean_up(&earlier, "deleted the partial bucket of an interrupted import")
                    .await?;
            }
            None => {}
        }
        Ok(import)
    }

    /// Returns true if another bucket has the name.
    pub(crate) async fn is_taken(&self) -> Result<bool> {
        Ok(self.finished.is_none() && self.accepts(&random_name()).await?.is_some())
    }

    pub(crate) async fn run(self, mut lines: Lines) -> Result<()> {
        // Before there is a bucket: most mistakes show here.
        let first = lines.recv().await.unwrap_or_else(|| Err(cut()))?;
        let source = read_head(&first).map(|head| (head.bucket, head.revision))?;
        match &self.finished {
            Some(earlier) if earlier.source == source => return self.report(earlier).await,
            Some(earlier) => {
                self.report(earlier).await?;
                return Err(CliError::Other(
                    "an earlier run created this bucket from another revision: delete it first"
                        .to_owned(),
                ));
            }
            None => {}
        }
        let mut attempt = Attempt {
            source,
            temporary_key: random_name(),
            generated_key: random_name(),
            keys: None,
            is_created: false,
        };
        if !self.record(&attempt) {
            note(&format!(
                "if this command is killed, delete the partial bucket with --key {}",
                attempt.temporary_key
            ));
        }
        if let Err(failure) = unless_stopped(self.create(&mut attempt, &first, &mut lines)).await
            && !self.is_finished(&attempt).await.unwrap_or(false)
        {
            return Err(self.abandon(&attempt, failure).await);
        }
        self.report(&attempt).await
    }

    /// Deletes the partial bucket, and returns the error to report.
    async fn abandon(&self, attempt: &Attempt, failure: CliError) -> CliError {
        match unless_stopped(self.clean_up(attempt, DELETED)).await {
            Ok(true) => return failure,
            Ok(false) if attempt.is_created => {}
            Ok(false) => {
                // A request with an unknown outcome may still create the bucket, and only the journal has its key.
                if !failure.is_unknown() {
                    self.journal.iter().for_each(Journal::clear);
                }
                return failure;
            }
            Err(error) => note(&format!(
                "a partial bucket may remain, which the same command replaces: {error}"
            )),
        }
        match attempt.keys {
            Some(_) => CliError::Unknown(format!(
                "{failure}. The import may be complete: run the same command again to find out"
            )),
            None => failure,
        }
    }

    fn record(&self, attempt: &Attempt) -> bool {
        self.journal.as_ref().is_some_and(|journal| journal.append(attempt).is_ok())
    }

    async fn create(&self, attempt: &mut Attempt, first: &[u8], lines: &mut Lines) -> Result<()> {
        // Keys that nobody has close the bucket, whichever release the leader runs.
        let closed = NewBucket {
            id: Some(self.bucket.to_owned()),
            secret_key: Some(attempt.temporary_key.clone()),
            write_key: Some(random_name()),
            read_key: Some(random_name()),
            default_ttl: Some(0),
            ..NewBucket::default()
        };
        self.client.create_bucket(&closed).await?;
        attempt.is_created = true;
        let owner = self.client.with_key(&attempt.temporary_key);
        if self.is_disabled {
            let disable = PolicyChange { disabled: Some(true), ..PolicyChange::default() };
            retry(async || owner.change_bucket(self.bucket, &disable).await).await?;
        }
        self.pass_revision(&owner, attempt.source.1.unwrap_or(0)).await?;
        let (exported, keys) = fill(&owner, self.bucket, first, lines).await?;
        attempt.keys = Some(keys);
        self.record(attempt);
        let change = PolicyChange {
            policy: self.final_policy(attempt, exported),
            ..PolicyChange::default()
        };
        retry(async || owner.change_bucket(self.bucket, &change).await).await?;
        if let Some(quota) = change.policy.max_keys.filter(|quota| (1..keys).contains(quota)) {
            note(&format!(
                "warning: the bucket has {keys} keys, more than its quota of {quota}, so it accepts no new keys"
            ));
        }
        Ok(())
    }

    /// Otherwise the copy would give out versions and fencing tokens that its source has used.
    async fn pass_revision(&self, owner: &Client, source: u64) -> Result<()> {
        if retry(async || owner.bucket(self.bucket).await).await?.revision >= source {
            return Ok(());
        }
        Ok(retry(async || owner.raise_revision(self.bucket, source).await).await?)
    }

    fn final_key<'k>(&'k self, attempt: &'k Attempt) -> &'k str {
        self.policy.secret_key.as_deref().unwrap_or(&attempt.generated_key)
    }

    fn final_policy(&self, attempt: &Attempt, exported: PolicyLine) -> NewBucket {
        let (chosen, secret) = (self.policy.clone(), self.final_key(attempt));
        let strict = chosen.strict.or(exported.strict.map(|_| true));
        let open_writes = chosen.open_writes.filter(|is_open| *is_open);
        let with_writes = open_writes.filter(|_| chosen.read_key.is_none());
        let open_reads = chosen.open_reads.or(with_writes).filter(|is_open| *is_open);
        NewBucket {
            id: None,
            secret_key: Some(secret.to_owned()),
            write_key: chosen.write_key.or(open_writes.map(|_| String::new())),
            read_key: chosen.read_key.or(open_reads.map(|_| String::new())),
            signing_key: chosen.signing_key,
            default_ttl: chosen.default_ttl.or(Some(exported.default_ttl)),
            max_keys: chosen.max_keys.or(Some(exported.max_keys)),
            max_bytes: chosen.max_bytes.or(Some(exported.max_bytes)),
            email: chosen.email.or(exported.email),
            strict,
            open_reads,
            open_writes,
        }
    }

    /// Returns true if a key has the owner's rights; `None` if there is no bucket.
    async fn accepts(&self, key: &str) -> Result<Option<bool>> {
        match retry(async || self.client.with_key(key).bucket(self.bucket).await)
            .await
            .map_err(CliError::from)
        {
            Ok(_) => Ok(Some(true)),
            Err(CliError::Client(ClientError::Refused { status: 401 | 403, .. })) => {
                Ok(Some(false))
            }
            Err(CliError::Client(ClientError::Refused { status: 400 | 404, .. })) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    /// Somebody else's open bucket accepts any key, and is not ours to delete.
    async fn has_secret(&self, key: &str) -> Result<bool> {
        Ok(self.accepts(key).await? == Some(true)
            && self.accepts(&random_name()).await? == Some(false))
    }

    async fn is_finished(&self, attempt: &Attempt) -> Result<bool> {
        Ok(attempt.keys.is_some() && self.has_secret(self.final_key(attempt)).await?)
    }

    /// Returns true if there was a partial bucket to delete.
    async fn clean_up(&self, attempt: &Attempt, message: &str) -> Result<bool> {
        let is_partial = self.has_secret(&attempt.temporary_key).await?;
        if is_partial {
            let owner = self.client.with_key(&attempt.temporary_key);
            retry(async || owner.delete_bucket(self.bucket).await).await?;
            note(message);
            self.journal.iter().for_each(Journal::clear);
        }
        Ok(is_partial)
    }

    async fn report(&self, attempt: &Attempt) -> Result<()> {
        let owner = self.client.with_key(self.final_key(attempt));
        if self.is_disabled && retry(async || owner.bucket(self.bucket).await).await?.disabled {
            note(&format!(
                "the copy serves only its owner until you run `kvdb bucket change {} --enable` with its secret key",
                self.bucket
            ));
        } else {
            self.note_public_parts(&owner).await?;
        }
        self.print_result(attempt)
    }

    async fn note_public_parts(&self, owner: &Client) -> Result<()> {
        let scripts = retry(async || owner.scripts(self.bucket).await).await?;
        let public: Vec<_> = scripts
            .into_iter()
            .filter(|script| script.run_as == "owner")
            .map(|script| script.name)
            .collect();
        if !public.is_empty() {
            note(&format!(
                "warning: anyone can call these scripts, which run as the owner: {}",
                public.join(", ")
            ));
        }
        if retry(async || owner.app(self.bucket).await)
            .await?
            .is_some_and(|app| app.config.main.is_some() || !app.files.is_empty())
        {
            note(&format!(
                "warning: the bucket's app is public at {}, where its `main` runs as the owner on the copied data. If \
                 the bucket is a temporary copy, push another app, or delete it when you are done",
                owner.app_url(self.bucket)
            ));
        }
        Ok(())
    }

    fn print_result(&self, attempt: &Attempt) -> Result<()> {
        let mut fields = vec![
            ("bucket", self.bucket.to_owned()),
            ("keys", attempt.keys.unwrap_or(0).to_string()),
        ];
        if self.policy.secret_key.is_none() {
            fields.push(("secret key", attempt.generated_key.clone()));
        }
        print_record(&fields).map_err(|failure| match self.policy.secret_key {
            Some(_) => failure,
            None => CliError::Other(format!(
                "`{}` is complete, but its secret key was not printed ({failure}): run the command again",
                self.bucket
            )),
        })?;
        self.journal.iter().for_each(Journal::clear);
        Ok(())
    }
}
