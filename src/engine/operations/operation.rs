//! The operations of the database other than script calls: the permissions they need, and what they read and
//! write.
//!
//! An operation runs in a [`Transaction`] on the leader and returns an [`Response`]. Its permissions are
//! checked in the same transaction.

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::name::{Key, ScriptName};
use kvdb_rows::kv::record::{ScriptMode, checked_content_type};
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;

use super::batch::{self, BatchOperation};
use super::prefix::DeletePrefix;
use super::script_versions;
use crate::access::authority::{grant, identify};
use crate::access::named_token::NamedToken;
use crate::access::rotation::Rotation;
use crate::access::token;
use crate::access::token::TokenRequest;
use crate::features::apps::push::Push;
use crate::features::apps::push_history;
use crate::features::indexes::migration;
use crate::features::{apps, indexes, jobs, triggers};
use crate::policy::permission::{Grant, Permission};
use crate::policy::role::Role;
use crate::policy::{Credential, PolicyPatch};
use crate::secrets;
use crate::secrets::SecretName;
use crate::transaction::{Lifetime, Transaction};
use crate::values::number::Number;
use crate::values::response::Response;

/// An operation that changes one bucket.
#[derive(Clone, Debug, PartialEq)]
pub enum Operation {
    /// Sets a key.
    Set {
        key: Key,
        /// The new value.
        value: Bytes,
        /// The content type with which the value is served.
        content_type: Option<String>,
        /// The time to live.
        lifetime: Lifetime,
        /// The condition that the key must meet.
        condition: Condition,
    },
    /// Adds to a number. A missing key counts as 0.
    Increment {
        key: Key,
        /// The number to add.
        by: Number,
        /// The time to live.
        lifetime: Lifetime,
        /// The condition that the key must meet.
        condition: Condition,
    },
    /// Deletes a key.
    Delete {
        key: Key,
        /// The condition that the key must meet.
        condition: Condition,
    },
    /// Runs several operations on keys in one transaction.
    Batch(Vec<BatchOperation>),
    /// Deletes keys that have a prefix.
    DeletePrefix(DeletePrefix),
    /// Uploads a script. The caller has checked that it compiles.
    PutScript {
        /// The script's name.
        name: ScriptName,
        /// Its Luau source.
        source: String,
        /// How calls run it.
        mode: ScriptMode,
        /// The condition on the current version.
        condition: Condition,
    },
    /// Makes calls run an earlier version of a script.
    RollBack {
        /// The script's name.
        name: ScriptName,
        /// The version to run.
        version: u64,
    },
    /// Deletes a script.
    DeleteScript {
        /// The script's name.
        name: ScriptName,
    },
    /// Replaces the app. The caller has checked that its scripts compile.
    Push(Box<Push>),
    /// Sets a secret, or deletes it.
    SetSecret(SecretName, Option<Bytes>),
    /// Changes a job, or pauses or resumes all.
    ChangeJobs(Box<jobs::Change>),
    /// Creates, rebuilds or drops an index.
    ChangeIndex(Box<indexes::Change>),
    /// Starts or resumes the migration of a script, or stops it.
    Migrate(ScriptName, Option<Box<migration::Start>>),
    /// Creates a token.
    MintToken(TokenRequest),
    /// Creates a named token.
    NameToken(Box<NamedToken>),
    /// Replaces an access key, with an overlap.
    Rotate(Box<Rotation>),
    /// Revokes a token.
    RevokeToken {
        /// The token's id.
        id: String,
    },
    /// Changes the policy.
    ChangePolicy(Box<PolicyPatch>),
    /// Deletes the bucket with everything in it.
    DeleteBucket,
}

impl Operation {
    /// The keys that this names.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        let (key, batch) = match self {
            Operation::Set { key, .. }
            | Operation::Increment { key, .. }
            | Operation::Delete { key, .. } => (Some(key), &[][..]),
            Operation::Batch(operations) => (None, operations.as_slice()),
            _ => (None, &[][..]),
        };
        key.into_iter().chain(batch.iter().map(BatchOperation::key))
    }
}

/// A condition on the version of a key or script, checked before it is written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// No condition.
    #[default]
    Any,
    /// `If-Match: "N"`: the key has this version.
    Version(u64),
    /// `If-Match: *`: the key exists.
    Present,
    /// `If-None-Match: *`: the key does not exist.
    Absent,
}

impl Condition {
    /// Fails unless the key meets the condition.
    pub fn check(self, txn: &mut Transaction, key: &Key) -> Result<()> {
        if self == Condition::Any {
            return Ok(());
        }
        self.check_version("key", txn.get(key)?.map(|record| record.version))
    }

    fn check_version(self, kind: &str, version: Option<u64>) -> Result<()> {
        let holds = match self {
            Condition::Any => true,
            Condition::Version(expected) => {
                version == Some(expected) || mutant::strikes(Mutant::CasIgnoresVersion, 4)
            }
            Condition::Present => version.is_some(),
            Condition::Absent => version.is_none() || mutant::strikes(Mutant::AbsentIgnored, 4),
        };
        if holds {
            return Ok(());
        }
        Err(Error::PreconditionFailed(match version {
            Some(version) if self == Condition::Absent => {
                format!("the {kind} exists already: the {kind} has version {version}")
            }
            Some(version) => format!("the {kind} has version {version}"),
            None => format!("the {kind} does not exist"),
        }))
    }
}

impl Operation {
    /// Runs the operation for a caller. `seed` is the source of random ids.
    pub fn run(
        &self,
        txn: &mut Transaction,
        credential: &Credential,
        seed: u64,
    ) -> Result<Response> {
        let grant = grant(txn, credential)?;
        self.check_authority(&grant)?;
        self.execute(txn, credential, seed).map_err(|mut error| {
            if let Error::Duplicate { other, names_other, .. } = &mut error {
                *names_other = grant.check(Permission::Enumerate, other).is_ok();
            }
            error
        })
    }

    fn execute(
        &self,
        txn: &mut Transaction,
        credential: &Credential,
        seed: u64,
    ) -> Result<Response> {
        match self {
            Operation::Set { key, value, content_type, lifetime, condition } => {
                condition.check(txn, key)?;
                let content_type = checked_content_type(content_type.as_deref())?;
                txn.set(key, value.clone(), content_type, *lifetime)?;
                Ok(Response { version: Some(txn.revision()), ..Response::text("") })
            }
            Operation::Increment { key, by, lifetime, condition } => {
                condition.check(txn, key)?;
                let sum = txn.increment(key, *by, *lifetime)?;
                let version = Some(txn.revision());
                Ok(Response { version, ..Response::text(sum.to_string()) })
            }
            Operation::Delete { key, condition } => {
                condition.check(txn, key)?;
                txn.delete(key)?;
                Ok(Response::text(""))
            }
            Operation::Batch(operations) => batch::run(operations, txn),
            Operation::DeletePrefix(deletion) => deletion.run(txn),
            Operation::PutScript { name, source, mode, condition } => {
                condition
                    .check_version("script", txn.script(name)?.map(|script| script.version))?;
                script_versions::upload(txn, name, source, *mode)
            }
            Operation::RollBack { name, version } => {
                script_versions::roll_back(txn, name, *version)
            }
            Operation::DeleteScript { name } => {
                apps::check_not_main(txn, name)?;
                triggers::check_unused(txn, name)?;
                script_versions::delete(txn, name)
            }
            Operation::Push(push) => {
                let response = push.run(txn)?;
                // A push that changes nothing keeps the app's version.
                if response.version == Some(txn.revision()) {
                    let by = identify(txn, credential)?.unwrap_or_default();
                    push_history::add(txn, by, push.message.clone())?;
                }
                Ok(response)
            }
            Operation::SetSecret(name, value) => secrets::set(txn, name, value.clone()),
            Operation::ChangeJobs(change) => change.run(txn, seed),
            Operation::ChangeIndex(change) => change.run(txn),
            Operation::Migrate(script, start) => migration::change(txn, script, start.as_deref()),
            Operation::MintToken(request) => {
                Ok(Response::text(token::mint(txn, request, seed, 0)?))
            }
            Operation::NameToken(token) => token.create(txn, seed),
            Operation::Rotate(rotation) => rotation.run(txn),
            Operation::RevokeToken { id } => {
                token::revoke(txn, id)?;
                Ok(Response::text(""))
            }
            Operation::ChangePolicy(patch) => token::change_policy(txn, patch),
            // No rows are written here: the executor proposes `Effect::DeleteBucket`.
            Operation::DeleteBucket => Ok(Response::text("")),
        }
    }

    /// Fails unless the caller may do this. Checked also if the answer was recorded by an earlier call.
    pub fn check_authority(&self, grant: &Grant) -> Result<()> {
        match self {
            Operation::Set { key, .. } | Operation::Increment { key, .. } => {
                grant.check(Permission::Write, key.bytes())
            }
            Operation::Delete { key, .. } => grant.check(Permission::Delete, key.bytes()),
            Operation::Batch(operations) => batch::check_permissions(operations, grant),
            Operation::DeletePrefix(DeletePrefix { prefix, .. }) => {
                grant.check(Permission::Delete, prefix)?;
                grant.check(Permission::Enumerate, prefix)
            }
            Operation::PutScript { .. }
            | Operation::RollBack { .. }
            | Operation::DeleteScript { .. }
            | Operation::Push(_)
            | Operation::SetSecret(..)
            | Operation::Migrate(..) => grant.check_owner_or(Role::FOR_CODE),
            Operation::ChangeJobs(change) => match **change {
                // A new job runs any private script, with any arguments.
                jobs::Change::Put(..) | jobs::Change::Restore(..) => {
                    grant.check_owner_or(Role::FOR_CODE)
                }
                jobs::Change::Cancel(_)
                | jobs::Change::Run(_)
                | jobs::Change::Pause(..)
                | jobs::Change::Resume(..) => grant.check_owner_or(Role::FOR_JOBS),
            },
            Operation::ChangeIndex(_) => grant.check_owner_or(Role::FOR_INDEXES),
            Operation::MintToken(_)
            | Operation::NameToken(_)
            | Operation::Rotate(_)
            | Operation::RevokeToken { .. }
            | Operation::ChangePolicy(_)
            | Operation::DeleteBucket => grant.check_owner_or(&[]),
        }
    }
}
