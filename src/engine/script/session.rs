//! The state of one run of a script.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::Key;
use kvdb_rows::mutant;
use kvdb_rows::mutant::Mutant;
use mlua::Table;
use smol_str::SmolStr;

use super::call::{Handoff, HttpRequest, PreparedCall, Report};
use super::kind::CallKind;
use super::limits::Cost;
use super::log::Log;
use super::modules::Modules;
use super::observed::Observed;
use super::random::Random;
use super::rejected_writes::RejectedWrites;
use super::response::ResponseBuilder;
use super::scope::Scope;
use super::secrets::SeenSecrets;
use super::suspension::Earlier;
use crate::policy::permission::Permission;
use crate::transaction::Transaction;
use crate::values::response::Response;

pub(crate) struct Session {
    pub(crate) txn: Box<Transaction>,
    pub(crate) scope: Scope,
    /// False if the script has the owner's permissions whoever calls it.
    runs_as_caller: bool,
    pub(crate) response: ResponseBuilder,
    pub(super) modules: Modules,
    pub(super) log: Log,
    pub(crate) rejected_writes: RejectedWrites,
    /// The IDs of new tokens derive from it.
    pub(super) seed: u64,
    pub(crate) vars: Arc<BTreeMap<SmolStr, Bytes>>,
    pub(crate) request: Arc<HttpRequest>,
    pub(crate) kind: CallKind,

    pub(crate) earlier: Earlier,
    pub(crate) observed: Observed,
    pub(crate) secrets: SeenSecrets,
    /// The time that the script sees. Only a test file advances it.
    pub(crate) now: u64,
    /// The text of the last table that was raised as an error.
    pub(super) table_error: Option<String>,
    /// True once a string that is not UTF-8 could not be encoded as JSON.
    pub(super) met_invalid_text: bool,
    /// Holds `kvdb.var` and `kvdb.req` once the script has read one of them. It must be empty before the next call.
    pub(super) fields: Option<Table>,
}

impl Session {
    pub(super) fn begin(
        PreparedCall { call, script, grant, seed, is_private }: &PreparedCall,
        txn: Box<Transaction>,
    ) -> Self {
        let earlier = call.resumed.begin();
        Session {
            now: earlier.fetches.time().unwrap_or(txn.now().max(txn.clock())),
            txn,
            scope: Scope::new(grant.clone()),
            runs_as_caller: !is_private && !script.mode.as_owner,
            response: ResponseBuilder::default(),
            modules: Modules::new(call.name.clone(), Arc::clone(script)),
            log: Log::default(),
            rejected_writes: RejectedWrites::default(),
            seed: *seed,
            vars: Arc::clone(&call.vars),
            request: Arc::clone(&call.request),
            kind: call.kind.clone(),

            earlier,
            observed: Observed::begin(call.observe),
            secrets: SeenSecrets::begin(&call.kind),
            table_error: None,
            met_invalid_text: false,
            fields: None,
        }
    }

    /// Keeps or discards the run's writes, and makes its report. `ended` has the error of a script that has failed.
    pub(super) fn finish(
        self: Box<Self>,
        call: &PreparedCall,
        ended: Result<()>,
        cost: Cost,
        random: &Random,
    ) -> Report {
        let Session {
            mut txn,
            mut response,
            mut rejected_writes,
            mut observed,
            log,
            modules,
            secrets,
            ..
        } = *self;
        let handoff = response.handoff.take().filter(|_| ended.is_ok());
        rejected_writes.first.iter_mut().for_each(|write| secrets.values.mask_text(write));
        let result = ended.and_then(|()| {
            if let Some(Handoff::Suspend(_)) = handoff {
                txn.discard();
                return Ok(Response::default());
            }
            let (response, keep) = response.finish();
            if !keep {
                txn.discard();
            } else if call.is_private && rejected_writes.count > 0 {
                return Err(Error::Script { message: rejected_writes.summary(), traceback: None });
            }
            Ok(rejected_writes.add_header(response))
        });
        if result.is_err() && !mutant::is(Mutant::NoRollback) {
            txn.discard();
        }
        observed.finish(random.is_used(), modules.into_scripts());
        Report {
            txn,
            result,
            cost,
            has_logged: log.has_own_lines(),
            log: log.finish(),
            lines: Vec::new(),
            unkept_modules: Vec::new(),
            rejected_writes,
            handoff,
            observed,
            secrets: secrets.values,
        }
    }

    /// Returns true if the inputs that differ between clients must be kept out of plain tables.
    pub(super) fn tracks_inputs(&self) -> bool {
        self.observed.inputs.is_live || self.kind.is_live_rerun()
    }

    /// Returns true if the call may end this run with a suspension. A read-only one may not be on the leader.
    pub(crate) fn may_suspend(&self) -> bool {
        self.kind.may_suspend() && !self.txn.is_readonly()
    }

    /// Notes a key with which the script signs or verifies a message. If that covers the request's body, the key identifies the
    /// sender of a retry that has a fresh signature.
    pub(crate) fn note_signature(
        &mut self,
        key: &[u8],
        message: &[u8],
        is_valid: impl FnOnce(&HttpRequest) -> bool,
    ) {
        let body = &self.request.body;
        if self.observed.records_headers()
            && !body.is_empty()
            && memchr::memmem::find(message, body).is_some()
        {
            self.observed.headers.note_signature(key, is_valid(&self.request));
        }
    }

    /// Parses a key, and checks that the script has this permission for it.
    pub(super) fn key(&self, bytes: Bytes, permission: Permission) -> Result<Key> {
        // A key that is too long is the script's to handle.
        let key = Key::parse(bytes).map_err(|error| Error::invalid(error.to_string()))?;
        self.check_writable(permission)?;
        self.scope.check(permission, key.bytes())?;
        Ok(key)
    }

    /// Returns true if the caller may write a key, and only the script's own `kvdb.scope` is against it.
    pub(super) fn only_own_scope_rejects(&self, name: Bytes, permission: Permission) -> bool {
        self.runs_as_caller
            && self.check_writable(permission).is_ok()
            && Key::parse(name)
                .is_ok_and(|key| self.scope.excludes_on_purpose(permission, key.bytes()))
    }

    /// Fails if the permission is one to write, and the call is read-only.
    pub(crate) fn check_writable(&self, permission: Permission) -> Result<()> {
        if writes(permission) {
            self.txn.check_writable().map_err(|error| match self.request.app {
                Some(_) if self.observed.inputs.is_live => {
                    Error::Forbidden("a live route is read-only: write in a POST route".to_owned())
                }
                Some(_) => Error::Forbidden(format!(
                    "{} is read-only: use POST, or list the path under `get_writes` in app.toml",
                    self.request.method
                )),
                None => error,
            })?;
        }
        Ok(())
    }
}

pub(super) fn writes(permission: Permission) -> bool {
    matches!(permission, Permission::Write | Permission::Delete)
}
