//! The operations campaign: an oracle for backups, restores and recovery procedures.
//!
//! A seed draws a set-up and a sequence of [`Step`]s. One client records each write that the cluster acknowledges
//! (`record.rs`). After each step, everything that KVdb claims about its backup is compared with that record
//! (`oracle.rs`).

mod jobs;
mod oracle;
mod plan;
mod record;
mod recovery;
mod store_faults;
mod world;

use std::path::Path;

pub use plan::{MUTANTS, Plan, Setup, Step};
pub use record::{Invariant, Violation};
use world::World;

/// Runs a plan in a directory, and returns the number of restores that were compared with the record.
pub async fn run(plan: &Plan, dir: &Path) -> Result<u64, Violation> {
    let mut world = World::start(plan, dir).await;
    world.write(3).await?;
    world.back_up(&[]).await?;
    for step in &plan.steps {
        world.note(&format!("== {step:?}"));
        let done = async {
            take(&mut world, *step).await?;
            world.check().await
        };
        done.await.map_err(|found| Violation {
            detail: format!("{step:?}: {}", found.detail),
            ..found
        })?;
    }
    Ok(world.restores)
}

async fn take(world: &mut World, step: Step) -> Result<(), Violation> {
    world.write(2).await?;
    match step {
        Step::Backup => world.back_up(&[]).await,
        Step::FullBackup => world.back_up(&["--full"]).await,
        Step::Away => world.store_away().await,
        Step::Swap => world.store_swapped().await,
        Step::Full => world.store_full().await,
        Step::Slow => world.store_slow().await,
        Step::Lose => world.corrupt("", false).await,
        Step::LoseNewestLog => world.corrupt("/log/", false).await,
        Step::Corrupt => world.corrupt("", true).await,
        Step::CorruptAndPrune => world.corrupt_and_prune().await,
        Step::Prune => world.prune().await,
        Step::KillCatchUp => world.kill_catch_up().await,
        Step::KillCommand => world.kill_command().await,
        Step::KillRestore => world.kill_restore().await,
        Step::KillLeader => world.kill_leader().await,
        Step::Rollback => world.roll_back().await,
        Step::OldFollower => world.old_follower().await,
        Step::Force => world.force_new_cluster().await,
        Step::Restore => world.restore_twice().await,
        Step::CanStop => world.can_stop().await,
        Step::CutMembership => world.cut_membership().await,
    }
}
