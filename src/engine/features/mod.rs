//! The list of features. Each has its rows, rules and Lua functions in a folder here.
//!
//! The rest of the engine reaches them through the methods below, which are plain calls. What they keep between those calls is in
//! [`state`]. Their requests are variants of [`Operation`](crate::operations::operation::Operation) and
//! [`BucketRequest`](crate::eval::BucketRequest).
//!
//! Every write of a key passes through [`Transaction::write_key`], which updates all rows that are derived from keys. A new kind of
//! derived row needs one call there, and a new cluster version, because an older leader would not keep the row up to date. If its
//! rows need a table of their own, add that to [`Table`].

pub mod apps;
pub mod coordination;
pub mod indexes;
pub mod jobs;
mod live;
pub mod moves;
pub mod triggers;

pub mod state;

use std::rc::Rc;

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::{BucketId, Key, ScriptName, View, store};
use mlua::Lua;

use self::coordination::queue_counts;
use super::transaction::Transaction;
use crate::api::parameters::{self, Parameter};
use crate::eval::Context;
use crate::script::host::Host;
use crate::script::{JobContext, Report, ScriptCall};

impl Transaction {
    /// Writes the row of a key, whose present value is `old`, together with the rows that are derived from it.
    #[inline]
    pub(super) fn write_key(
        &mut self,
        row: Row,
        old: Option<&Bytes>,
        value: Option<Bytes>,
    ) -> Result<()> {
        if self.features.triggers_passed > 0 {
            self.check_not_passed(&row.name)?;
        }
        if value.is_some() {
            self.note_job_key(&row.name);
        }
        indexes::maintain(self, &row.name, old, value.as_ref())?;
        self.key_writes += 1;
        // Add further derived rows here: the function has two ends.
        if let (Some(notes), Some(old)) = (&mut self.features.coordinated, old)
            && self.writes.contains_key(&row)
        {
            notes.note_rewrite(&row.name, old, value.as_ref());
        }
        if old.is_some() != value.is_some() && queue_counts::is_counted(&row.name) {
            self.write_row(row.clone(), old, value.clone())?;
            return self.count_queue_key(&row.name, value.as_ref());
        }
        self.write_row(row, old, value)
    }

    /// Returns true for the counts of work queues. They are exempt so that they do not lower the number of keys that a call may write.
    #[inline]
    pub(super) fn is_exempt_from_row_limit(row: &Row) -> bool {
        queue_counts::is_count(row)
    }

    /// Returns true if only the last value of a row counts against the limit on bytes. Each entry of a counted index rewrites the same
    /// few rows.
    #[inline]
    pub(super) fn is_charged_once(row: &Row) -> bool {
        row.table == Table::Index
    }

    /// The growth of the bucket to which its quotas do not apply.
    pub(crate) fn quota_exemptions(&mut self) -> Result<coordination::Exemptions> {
        coordination::Exemptions::of(self)
    }

    /// Begins one step of a deletion by prefix, whose size the triggers limit.
    pub(crate) fn bulk_deletion(&mut self) -> Result<triggers::Page> {
        triggers::Page::new(self, triggers::Event::Delete)
    }

    /// The same for a sweep.
    pub(crate) fn bulk_expiry(&mut self) -> Result<triggers::Page> {
        triggers::Page::new(self, triggers::Event::Expire)
    }

    /// Notes that the owner has chosen `strict` in the policy, so that no push takes it back.
    pub(crate) fn note_strict_choice(&mut self) -> Result<()> {
        apps::strict::note_owners_choice(self)
    }

    /// Fails if a migration would change the expiry of a key without saying so.
    pub(crate) fn check_expiry_kept(&mut self, key: &Key) -> Result<()> {
        indexes::migration::check_expiry_kept(self, key)
    }

    /// Moves up to `rows` rows to the time of a reset. Returns true if there are more.
    pub(crate) fn reset_feature_times(&mut self, rows: usize) -> Result<bool> {
        Ok(coordination::queue_keys::reset_times(self, rows)?
            || coordination::refill_limits(self, rows)?
            || jobs::reset_times(self, rows)?)
    }
}

impl Context<'_> {
    /// Runs the bucket's triggers after the request's own work. Returns true if any has run.
    #[inline]
    pub(crate) fn fire_triggers(
        &mut self,
        txn: &mut Transaction,
        script: Option<&ScriptName>,
    ) -> Result<bool> {
        triggers::eval::fire(self, txn, script)
    }

    /// Counts a failed call against the jobs that it has taken, once its writes are discarded.
    pub(crate) fn count_failure(&self, txn: &mut Transaction) -> Result<()> {
        coordination::eval::count_failure(txn, &**self.view, self.stats)
    }
}

impl Report {
    /// Decides if the end of a call counts against the jobs that it has taken from work queues.
    #[inline]
    pub(crate) fn note_failed_takes(
        &mut self,
        call: &ScriptCall,
        is_by_trigger: bool,
    ) -> Result<()> {
        coordination::eval::note_failed_takes(call, self, is_by_trigger)
    }
}

impl Host {
    /// The names of the modules that `require` has built in.
    pub(crate) const BUILTIN_MODULES: [&str; 3] = coordination::lua::BUILTIN_MODULES;
    /// The name under which Lua's registry has the metatable of indexes.
    pub(crate) const INDEX_METATABLE: &str = indexes::lua::INDEX_METATABLE;

    /// Adds the functions of the features to `kvdb`.
    pub(crate) fn register_features(
        self: &Rc<Self>,
        lua: &Lua,
        kvdb: &mlua::Table,
        array_mt: &mlua::Table,
    ) -> mlua::Result<()> {
        apps::lua::register(lua, self, kvdb, array_mt)?;
        indexes::lua::register(lua, self, kvdb, array_mt)?;
        jobs::lua::register(lua, self, kvdb, array_mt)?;
        live::lua::register(lua, self, kvdb)?;
        triggers::lua::register(lua, self, kvdb)
    }

    /// Makes the built-in modules, in the order of their names.
    pub(crate) fn builtin_modules(self: &Rc<Self>, lua: &Lua) -> mlua::Result<Vec<mlua::Table>> {
        coordination::lua::builtin_modules(lua, self)
    }

    /// Makes `kvdb.job`.
    pub(crate) fn job_table(
        &self,
        lua: &Lua,
        array_mt: &mlua::Table,
        job: &JobContext,
    ) -> mlua::Result<mlua::Table> {
        jobs::lua::context(self, lua, array_mt, job)
    }

    /// Fails if the call is on a cached path whose rule does not list a header or a cookie.
    pub(crate) fn check_listed(&self, lua: &Lua, kind: &str, name: &str) -> mlua::Result<()> {
        apps::lua::cached::check_listed(self, lua, kind, name)
    }

    /// Fails if the call is on a cached path, which does not receive the client's address.
    pub(crate) fn check_address(&self, lua: &Lua) -> mlua::Result<()> {
        apps::lua::cached::check_address(self, lua)
    }
}

/// The parameters of all endpoints, with those of the features.
pub fn all_parameters() -> impl Iterator<Item = &'static Parameter> {
    [
        parameters::ALL,
        apps::parameters::ALL,
        coordination::parameters::ALL,
        indexes::parameters::ALL,
        jobs::parameters::ALL,
    ]
    .into_iter()
    .flatten()
}

/// Describes a contradiction between a bucket's jobs and the rows that are derived from them.
pub fn find_inconsistency(view: &dyn View, bucket: BucketId) -> Result<Option<&'static str>> {
    jobs::find_inconsistency(view, bucket)
}

/// The work of a bucket that needs an operator.
pub struct Backlog {
    pub dead_letters: u64,
    /// The time at which the oldest job of its work queues is due.
    pub first_due: Option<u64>,
    /// Its scheduled jobs that have no attempt left.
    pub failed_jobs: u64,
}

impl Backlog {
    pub fn of(view: &dyn View, bucket: BucketId) -> Result<Self> {
        let scheduler = store::row(view, bucket, &jobs::Scheduler::row())?;
        let scheduler: Option<jobs::Scheduler> =
            scheduler.map(|row| encoding::decode("scheduler", &row)).transpose()?;
        Ok(Backlog {
            dead_letters: queue_counts::dead_letters(view, bucket)?,
            first_due: queue_counts::first_due(view, bucket)?,
            failed_jobs: scheduler.map_or(0, |scheduler| scheduler.failed),
        })
    }
}
