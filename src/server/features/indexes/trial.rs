//! The dry run of a migration. It tries each key on the unchanged data, with the rules of the real one.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvdb_engine::eval::is_node_failure;
use kvdb_engine::features::indexes::api::{EXAMPLES_MAX, TriedCounts, TryMigration};
use kvdb_engine::features::indexes::eval::{check_migrated, prepare_migration};
use kvdb_engine::features::indexes::migration::{Migration, MigrationState};
use kvdb_engine::features::triggers::eval::Origin;
use kvdb_engine::script::{CallKind, Entropy, HttpRequest, ScriptCall};
use kvdb_engine::transaction::Transaction;
use kvdb_node::database::{Database, DryRun};
use kvdb_rows::error::Result;
use kvdb_rows::kv::ScriptName;

/// A page ends after this time, so that no client or proxy gives up, and no view is held for long.
const PAGE_TIME: Duration = Duration::from_millis(250);

/// One page of a migration's dry run.
#[derive(Default)]
pub(super) struct Trial {
    pub counts: TriedCounts,
    /// The first keys of each kind, with their runs and their errors.
    pub examples: Vec<(Bytes, DryRun, Option<String>)>,
    /// The cursor of the next page, if there is one.
    pub cursor: Option<String>,
}

impl Trial {
    fn add(&mut self, key: Bytes, run: DryRun, error: Option<String>) {
        let expiry_changes = run.expiries.iter().filter(|(_, is_changed)| *is_changed).count();
        let added = TriedCounts {
            tried: 1,
            writing: (!run.writes.is_empty()).into(),
            failing: error.is_some().into(),
            expiry_changes: expiry_changes as u64,
        };
        let kinds = |counts: TriedCounts| [counts.writing, counts.failing, counts.expiry_changes];
        let mut kinds = kinds(added).into_iter().zip(kinds(self.counts));
        if kinds.any(|(new, earlier)| new > 0 && earlier < EXAMPLES_MAX) {
            self.examples.push((key, run, error));
        }
        self.counts += added;
    }
}

/// Tries the next keys on a view, whose permissions the caller has checked.
pub(super) async fn run(
    database: &Database,
    mut txn: Transaction,
    script: &ScriptName,
    TryMigration { prefix, cursor }: TryMigration,
) -> Result<Trial> {
    let mut migration = Migration::trial(&mut txn, script, prefix, cursor)?;
    let call = ScriptCall::new(script.clone(), Default::default(), HttpRequest::default());
    let (mut call, clock) = (call.of_kind(CallKind::Migration), &database.host().clock);
    let origin = Origin { credential: None, cause: None, script: Some(script), is_sweep: false };
    let (mut trial, begun) = (Trial::default(), Instant::now());
    while trial.cursor.is_none() && migration.state == MigrationState::Running {
        txn = txn.restart();
        if let Some(key) = migration.take_key(&mut txn)? {
            call.entropy = Entropy(clock.bytes());
            let (prepared, _) = prepare_migration(&migration, &call, &key, clock.seed(), &mut txn)?;
            let (report, took) = database.run_unlogged(prepared, txn).await?;
            let mut report = database.try_commit(report, origin).await?;
            let verdict =
                report.result.as_mut().map_err(|error| error.clone()).and_then(|response| {
                    response.body = report.secrets.mask(&response.body).into_owned().into();
                    check_migrated(&migration, response, &report.txn)
                });
            let error = match verdict {
                Ok(()) => None,
                Err(error) if is_node_failure(&error) => return Err(error),
                Err(error) => {
                    report.txn.discard();
                    let mut text = error.to_string();
                    report.secrets.mask_text(&mut text);
                    Some(text)
                }
            };
            let run;
            (run, txn) = DryRun::of(report, took)?;
            trial.add(key, run, error);
        }
        if begun.elapsed() >= PAGE_TIME && migration.state == MigrationState::Running {
            trial.cursor = Some(migration.cursor.clone());
        }
    }
    Ok(trial)
}
