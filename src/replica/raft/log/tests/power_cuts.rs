//! A crash at every step of the disk, while the log is created, written, purged and recovered.

use fastrand::Rng;
use futures::FutureExt;
use kvdb_rows::mutant::{Mutant, PLANTED};

use super::*;
use crate::raft::log::lossy_disk::LossyDisk;
use crate::raft::log::shared::Step;
use crate::raft::log::writer::Writer;

/// The vote's term, the purged entry, and the entries after it.
type Model = (u64, Option<u64>, Vec<Entry>);

fn open(disk: &LossyDisk) -> Result<(LogStore, Writer, Model)> {
    let (mut store, writer) =
        LogStore::open_on(Arc::new(disk.clone()), Path::new("/log"), small_segments())?;
    let purged = store.read(|log| Ok(log.head.purged.map(|id| id.index)))?;
    let model = (store.term()?, purged, all(&mut store).now_or_never().unwrap());
    Ok((store, writer, model))
}

/// Makes a random change in the log and in the model. The future ends when the log acknowledges it.
async fn change(
    store: &mut LogStore,
    (term, purged, entries): &mut Model,
    random: &mut Rng,
) -> bool {
    let (kind, place) = (random.u8(..8), random.usize(..entries.len().max(1)));
    match (kind, entries.get(place).map(|entry| entry.log_id)) {
        (0, _) => {
            *term += 1;
            return store.save_vote(&Vote::new(*term, 1)).await.is_ok();
        }
        (1 | 2, Some(id)) => {
            *purged = entries.drain(..=place).next_back().map(|last| last.log_id.index);
            store.purge(id).await.unwrap();
        }
        (3, Some(id)) => {
            entries.truncate(place + 1);
            store.truncate_after(Some(id)).await.unwrap();
            if random.bool() {
                return store.begin_erasure(random.u64(..=id.index)).await.is_ok();
            }
        }
        _ => {}
    }
    let next = purged.map_or(0, |last| last + 1) + entries.len() as u64;
    let new = Vec::from_iter(
        (next..next + random.u64(1..4))
            .map(|index| command(*term, index, vec![random.u8(..); random.usize(..300)])),
    );
    entries.extend(new.clone());
    matches!(start(store, new).await.await, Ok(Ok(())))
}

/// Opens the log, which must be in an allowed state, and changes it until the disk stops. Returns false if it never does.
fn run(disk: &LossyDisk, allowed: &mut Vec<Model>, random: &mut Rng, changes: usize) -> bool {
    let (mut store, mut writer, mut model) = match open(disk) {
        Err(Error::Io(why)) if why.contains("broken pipe") => return true,
        opened => opened.unwrap(),
    };
    assert!(allowed.contains(&model), "found {model:?}, expected one of {allowed:?}");
    *allowed = vec![model.clone()];
    (0..changes).any(|_| {
        let mut done = Box::pin(change(&mut store, &mut model, random));
        let early = done.as_mut().now_or_never();
        let has_stopped = writer.take().is_some_and(|batch| writer.commit(batch).is_err());
        if early.or_else(|| done.now_or_never()) == Some(true) {
            allowed.clear();
        }
        allowed.push(model.clone());
        has_stopped
    })
}

fn crash_at_every_step(seed: u64) {
    for step in 0.. {
        let (disk, mut allowed) = (LossyDisk::default(), vec![Model::default()]);
        disk.stop_after(Some(step));
        if !run(&disk, &mut allowed, &mut Rng::with_seed(seed), 16) {
            return assert!(step > 50);
        }
        // If only the process ends, the next one finds unsynced bytes, and the power may fail while it recovers.
        let mut random = Rng::with_seed(seed << 32 | step as u64);
        for steps in [Some(random.usize(..8)), Some(random.usize(..30)), None] {
            if random.bool() {
                disk.cut_power(&mut random);
            }
            disk.stop_after(steps);
            run(&disk, &mut allowed, &mut random, 2);
        }
    }
}

#[test]
fn a_new_log_opens_after_a_kill_and_then_a_power_cut() {
    for case in 0..12 * 12 * 20 {
        let disk = LossyDisk::default();
        for steps in [case % 12, case / 12 % 12] {
            disk.stop_after(Some(steps));
            drop(open(&disk));
        }
        disk.cut_power(&mut Rng::with_seed(case as u64));
        disk.stop_after(None);
        assert_eq!(open(&disk).unwrap().2, Model::default());
    }
}

/// Nobody waits for the last batch of an orderly stop, but the note of the synced position names it.
#[test]
fn a_log_opens_after_an_orderly_stop_and_then_a_power_cut() {
    for seed in 0..100 {
        let disk = LossyDisk::default();
        let (mut store, mut writer, _) = open(&disk).unwrap();
        drop(start(&mut store, entries(0..3)).now_or_never());
        writer.commit(writer.take().unwrap()).unwrap();
        store.save_committed(Some(log_id(1, 2))).now_or_never().unwrap().unwrap();
        writer.shared.begin_closing();
        let Step::Write(batch) = writer.shared.next_step() else { panic!("no last batch") };
        writer.commit(*batch).unwrap();
        disk.cut_power(&mut Rng::with_seed(seed));
        let (mut store, ..) = open(&disk).unwrap();
        assert_eq!(store.read_committed().now_or_never().unwrap().unwrap(), Some(log_id(1, 2)));
    }
}

mod ci {
    use super::*;

    #[test]
    fn the_log_keeps_what_it_has_acknowledged_wherever_the_power_fails() {
        (0..40).for_each(crash_at_every_step);
        for mutant in [Mutant::AckBeforeFsync, Mutant::VoteUnsynced] {
            PLANTED.set(Some(mutant));
            assert!(
                std::panic::catch_unwind(|| (0..5).for_each(crash_at_every_step)).is_err(),
                "{mutant:?}"
            );
        }
    }
}
