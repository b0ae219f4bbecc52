//! Interrupted writes and damaged files.

use super::*;

/// A log of three batches as a crash leaves it, and its bytes up to its end.
async fn small_log() -> (TempDir, Vec<u8>) {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    for batch in [0..2, 2..4, 4..5] {
        append(&mut store, entries(batch)).await;
    }
    settle(&store);
    let image = crash_image(dir.path());
    let mut bytes = fs::read(segment(image.path())).unwrap();
    bytes.truncate(store.disk_bytes().unwrap() as usize);
    (image, bytes)
}

/// Offsets at which the frames of a segment begin, and the end of the last.
fn frames(bytes: &[u8]) -> Vec<usize> {
    let nonce = u64::from_be_bytes(bytes.get(16..24).unwrap().try_into().unwrap());
    let start = u64::from_be_bytes(bytes.get(8..16).unwrap().try_into().unwrap());
    let (mut at, mut found) = (32, vec![32]);
    while let Some(records) = frame::open(bytes.get(at..).unwrap(), nonce, start + at as u64) {
        at += frame::FRAME_HEADER_BYTES + records.len();
        found.push(at);
    }
    found
}

/// Offset of the last frame of the small log.
fn last_frame(bytes: &[u8]) -> usize {
    let frames = frames(bytes);
    assert_eq!((frames.len(), frames.last()), (5, Some(&bytes.len())), "head, three, end");
    *frames.get(3).unwrap()
}

#[tokio::test]
async fn interrupted_write_of_any_bytes_is_cut_off() {
    let (image, bytes) = small_log().await;
    let path = segment(image.path());
    let noise: Vec<u8> =
        (0..5_000u32).map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    // Nothing, zeros, noise, a frame that names more bytes than there are, the log's own frames at another
    // position.
    let position = (bytes.len() as u64).to_be_bytes();
    let short = [[9; 8].as_slice(), &position, &[0, 0, 1, 0], &[1; 50]].concat();
    let own = bytes.get(32..).unwrap();
    for tail in [&[], [0; 4_096].as_slice(), &noise, &short, own] {
        fs::write(&path, [&bytes, tail].concat()).unwrap();
        forget_note(image.path());
        let mut store = LogStore::open(image.path()).unwrap();
        assert_eq!(all(&mut store).await, entries(0..5));
        append(&mut store, entries(5..6)).await;
        drop(store);
        let mut store = LogStore::open(image.path()).unwrap();
        assert_eq!(all(&mut store).await, entries(0..6), "the log goes on after the cut");
    }
}

/// The blocks of one write reach the disk in any order, so any part of the last frame may be missing. It was
/// never synced, so the log must open.
#[tokio::test]
async fn interrupted_write_with_missing_blocks_is_cut_off() {
    let (image, before) = small_log().await;
    let mut store = LogStore::open(image.path()).unwrap();
    append(&mut store, entries(5..9)).await;
    let end = store.disk_bytes().unwrap() as usize;
    let last = crash_image(image.path());
    drop(store);
    let path = segment(last.path());
    let whole = fs::read(&path).unwrap();
    for hole in before.len()..end - 4 {
        let mut torn = whole.clone();
        torn.get_mut(hole..hole + 4).unwrap().iter_mut().for_each(|byte| *byte ^= 0x5a);
        fs::write(&path, &torn).unwrap();
        forget_note(last.path());
        let mut store = LogStore::open(last.path()).unwrap();
        assert_eq!(all(&mut store).await, entries(0..5), "at {hole}");
    }
}

/// Flips bits of a log that is synced and noted as such. It refuses to open, and its files are not changed.
#[tokio::test]
async fn flipped_bit_is_refused() {
    let (image, bytes) = small_log().await;
    let path = segment(image.path());
    for bit in (0..bytes.len() * 8).step_by(5) {
        let mut damaged = bytes.clone();
        *damaged.get_mut(bit / 8).unwrap() ^= 1 << (bit % 8);
        fs::write(&path, &damaged).unwrap();
        SyncedPosition::open(&SystemDisk, image.path())
            .unwrap()
            .0
            .note(bytes.len() as u64)
            .unwrap();
        assert!(is_corrupt(LogStore::open(image.path())), "bit {bit}");
        assert_eq!(fs::read(&path).unwrap(), damaged, "bit {bit}: refused and not changed");
    }
}

/// The same after the note was lost in a power failure: each frame but the last is proved synced by the next
/// one.
#[tokio::test]
async fn flipped_bit_is_refused_without_the_note_but_in_the_last_frame() {
    let (image, bytes) = small_log().await;
    let path = segment(image.path());
    let last = last_frame(&bytes);
    for bit in (0..bytes.len() * 8).step_by(3) {
        let mut damaged = bytes.clone();
        *damaged.get_mut(bit / 8).unwrap() ^= 1 << (bit % 8);
        fs::write(&path, &damaged).unwrap();
        forget_note(image.path());
        let opened = LogStore::open(image.path());
        if bit / 8 < last {
            assert!(is_corrupt(opened), "bit {bit}");
        } else {
            assert_eq!(all(&mut opened.unwrap()).await, entries(0..4), "bit {bit}");
        }
    }
}

#[tokio::test]
async fn file_cut_at_any_length_holds_the_first_entries() {
    let (image, bytes) = small_log().await;
    let path = segment(image.path());
    let head = *frames(&bytes).get(1).unwrap();
    for length in (0..bytes.len()).step_by(7) {
        fs::write(&path, bytes.get(..length).unwrap()).unwrap();
        forget_note(image.path());
        let opened = LogStore::open(image.path());
        if length < head {
            assert!(is_corrupt(opened), "length {length}: every segment has a head");
            continue;
        }
        let left = all(&mut opened.unwrap()).await;
        assert_eq!(left, entries(0..left.len() as u64), "length {length}");
    }
}

#[tokio::test]
async fn damage_in_an_older_file_and_a_missing_file_are_refused() {
    let dir = dir();
    drop(log_of_many_files(dir.path()).await);
    forget_note(dir.path());
    let files = segments(dir.path());
    let middle = files.get(files.len() / 2).unwrap();
    let bytes = fs::read(middle).unwrap();
    let end = *frames(&bytes).last().unwrap();
    let mut damaged = bytes.clone();
    *damaged.get_mut(end - 1).unwrap() ^= 1;
    fs::write(middle, &damaged).unwrap();
    assert!(is_corrupt(LogStore::open_with(dir.path(), small_segments())));
    fs::write(middle, bytes.get(..end - 3).unwrap()).unwrap();
    assert!(is_corrupt(LogStore::open_with(dir.path(), small_segments())));
    fs::write(middle, bytes).unwrap();
    for missing in [middle, files.first().unwrap()] {
        let moved = dir.path().join("moved");
        fs::rename(missing, &moved).unwrap();
        assert!(is_corrupt(LogStore::open_with(dir.path(), small_segments())));
        fs::rename(&moved, missing).unwrap();
    }
    let mut store = LogStore::open_with(dir.path(), small_segments()).unwrap();
    assert_eq!(all(&mut store).await, entries(0..40));
}

/// If no entry follows the missing ones, only the head of the newest segment shows that there were some.
#[tokio::test]
async fn missing_entries_are_noticed_even_if_none_follow() {
    let dir = dir();
    let mut store = LogStore::open_with(dir.path(), small_segments()).unwrap();
    append(&mut store, entries(0..1)).await;
    let mut term = 1;
    while segments(dir.path()).len() < 2 {
        term += 1;
        store.save_vote(&Vote::new(term, 1)).await.unwrap();
    }
    drop(store);
    let oldest = segments(dir.path()).into_iter().next().unwrap();
    let moved = dir.path().join("moved");
    fs::rename(&oldest, &moved).unwrap();
    assert!(is_corrupt(LogStore::open_with(dir.path(), small_segments())));
    fs::rename(&moved, &oldest).unwrap();
    let mut store = LogStore::open_with(dir.path(), small_segments()).unwrap();
    assert_eq!(all(&mut store).await, entries(0..1));
}

/// The log itself cannot tell that its end is missing, if it was cut between two frames.
#[tokio::test]
async fn log_that_ends_before_its_synced_position_is_refused() {
    let (image, bytes) = small_log().await;
    let path = segment(image.path());
    let (synced, _) = SyncedPosition::open(&SystemDisk, image.path()).unwrap();
    for length in 0..=bytes.len() {
        synced.note(bytes.len() as u64).unwrap();
        let cut = bytes.get(..length).unwrap();
        fs::write(&path, cut).unwrap();
        let opened = LogStore::open(image.path());
        if length < bytes.len() {
            assert!(is_corrupt(opened), "length {length}");
            assert_eq!(fs::read(&path).unwrap(), cut, "length {length}: refused and not changed");
        } else {
            assert_eq!(all(&mut opened.unwrap()).await, entries(0..5));
        }
    }
    fs::remove_file(&path).unwrap();
    assert!(is_corrupt(LogStore::open(image.path())), "no file at all");
}

/// When a callback reports a sync, the position is already noted.
#[tokio::test]
async fn synced_position_is_noted_before_the_callbacks_run() {
    let dir = dir();
    let options = small_segments();
    let mut store = LogStore::open_with(dir.path(), options).unwrap();
    for index in 0..40 {
        append(&mut store, entries(index..index + 1)).await;
        let (_, noted) = SyncedPosition::open(&SystemDisk, dir.path()).unwrap();
        assert_eq!(noted, store.read(|log| Ok(log.end())).unwrap());
        let image = crash_image(dir.path());
        SyncedPosition::open(&SystemDisk, image.path()).unwrap().0.note(noted).unwrap();
        let mut survivor = LogStore::open_with(image.path(), options).unwrap();
        assert_eq!(all(&mut survivor).await, entries(0..index + 1));
    }
    store.save_vote(&Vote::new_committed(1, 7)).await.unwrap();
    drop(store);
    fs::remove_file(segments(dir.path()).last().unwrap()).unwrap();
    assert!(is_corrupt(LogStore::open_with(dir.path(), options)), "the newest file is gone");
}

#[tokio::test]
async fn lost_or_damaged_note_is_refused() {
    let dir = dir();
    let mut store = LogStore::open(dir.path()).unwrap();
    append(&mut store, entries(0..5)).await;
    drop(store);
    let path = dir.path().join("SYNCED");
    let note = fs::read(&path).unwrap();
    for bit in 0..note.len() * 8 {
        let mut damaged = note.clone();
        *damaged.get_mut(bit / 8).unwrap() ^= 1 << (bit % 8);
        fs::write(&path, damaged).unwrap();
        assert!(is_corrupt(LogStore::open(dir.path())), "bit {bit}");
    }
    fs::remove_file(&path).unwrap();
    assert!(is_corrupt(LogStore::open(dir.path())));
    assert!(!path.exists(), "not created again");
    fs::write(&path, note).unwrap();
    assert_eq!(all(&mut LogStore::open(dir.path()).unwrap()).await, entries(0..5));
}

/// A crash during the creation of a segment leaves its file under the name of a spare, whatever is in it.
#[tokio::test]
async fn half_created_segment_is_a_spare() {
    let dir = dir();
    let mut store = LogStore::open_with(dir.path(), small_segments()).unwrap();
    append(&mut store, entries(0..3)).await;
    drop(store);
    let files = dir.path().join(SEGMENTS);
    fs::copy(segment(dir.path()), files.join("spare-new")).unwrap();
    fs::write(files.join("spare-00000000000000000007"), [7; 2000]).unwrap();
    fs::create_dir(files.join("spare-directory")).unwrap();
    let mut store = LogStore::open_with(dir.path(), small_segments()).unwrap();
    for index in 3..40 {
        append(&mut store, entries(index..index + 1)).await;
    }
    assert_eq!(spares(dir.path()), [files.join("spare-directory")], "both files were used");
    drop(store);
    let mut store = LogStore::open_with(dir.path(), small_segments()).unwrap();
    assert_eq!(all(&mut store).await, entries(0..40));
}

/// Damage that happens while the log is open is found when the entry is read.
#[tokio::test]
async fn entry_that_was_damaged_after_its_sync_is_not_returned() {
    let dir = dir();
    let options = Options { cache_bytes: 0, ..Options::default() };
    let mut store = LogStore::open_with(dir.path(), options).unwrap();
    append(&mut store, entries(0..3)).await;
    append(&mut store, entries(3..4)).await;
    settle(&store);
    assert_eq!(all(&mut store).await, entries(0..4));
    let path = segment(dir.path());
    let mut bytes = fs::read(&path).unwrap();
    let second = *frames(&bytes).get(1).unwrap();
    *bytes.get_mut(second + frame::FRAME_HEADER_BYTES + 25).unwrap() ^= 1;
    fs::write(&path, bytes).unwrap();
    let refused = store.try_get_log_entries(..).await.unwrap_err().to_string();
    assert!(refused.contains("checksum"), "{refused}");
    assert_eq!(store.try_get_log_entries(3..).await.unwrap(), entries(3..4));
}

#[tokio::test]
async fn damage_before_a_whole_frame_is_refused_in_a_later_segment_too() {
    let dir = dir();
    let mut store = LogStore::open_with(dir.path(), small_segments()).unwrap();
    let newest = || fs::read(segments(dir.path()).pop().unwrap()).unwrap();
    for index in 0.. {
        append(&mut store, entries(index..index + 1)).await;
        settle(&store);
        if segments(dir.path()).len() > 1 && frames(&newest()).len() > 4 {
            break;
        }
    }
    let (image, mut bytes) = (crash_image(dir.path()), newest());
    let second = frames(&bytes)[1];
    bytes[second + frame::FRAME_HEADER_BYTES] ^= 1;
    fs::write(segments(image.path()).pop().unwrap(), bytes).unwrap();
    assert!(is_corrupt(LogStore::open(image.path())));
}

/// The files come from two copies of a log, of which one has begun a new segment where the other has continued.
#[tokio::test]
async fn segments_that_overlap_are_refused() {
    let ((long, _), mut index) = (small_log().await, 5);
    let rolled = crash_image(long.path());
    let mut stores =
        [LogStore::open(long.path()), LogStore::open_with(rolled.path(), small_segments())]
            .map(Result::unwrap);
    while segments(rolled.path()).len() < 2 {
        for store in &mut stores {
            append(store, entries(index..index + 1)).await;
        }
        index += 1;
    }
    drop(stores);
    let second = segments(rolled.path()).pop().unwrap();
    fs::copy(&second, long.path().join(SEGMENTS).join(second.file_name().unwrap())).unwrap();
    let error = LogStore::open(long.path()).map(drop).unwrap_err().to_string();
    assert!(error.contains("the segment before it ends at"), "{error}");
}

#[tokio::test]
async fn a_missing_file_after_the_purged_entries_is_refused() {
    let dir = dir();
    let mut store = log_of_many_files(dir.path()).await;
    store.purge(log_id(1, 1)).await.unwrap();
    drop(store);
    fs::remove_file(&segments(dir.path())[0]).unwrap();
    assert!(is_corrupt(LogStore::open_with(dir.path(), small_segments())));
}

#[tokio::test]
async fn a_scrub_finds_each_changed_byte_of_the_synced_log_and_no_other() {
    let dir = dir();
    let store = log_of_many_files(dir.path()).await;
    settle(&store);
    let start = |path: &PathBuf| path.file_stem().unwrap().to_str().unwrap().parse().unwrap();
    let (files, synced) = (segments(dir.path()), store.disk_bytes().unwrap());
    let ends = files.iter().skip(1).map(start).chain([synced]);
    for (path, end) in files.iter().zip(ends) {
        let (whole, used) = (fs::read(path).unwrap(), (end - start(path)) as usize);
        for at in 0..whole.len() {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            for changed in [&bytes[..], &whole[..at]] {
                fs::write(path, changed).unwrap();
                let found = store.scrub(|_| Ok(()));
                assert_eq!(matches!(found, Err(Error::Corrupt { .. })), at < used, "{path:?} {at}");
            }
        }
        fs::write(path, whole).unwrap();
    }
}

#[tokio::test]
async fn a_scrub_spares_a_log_that_is_purged_and_written_meanwhile() {
    let dir = dir();
    let store = log_of_many_files(dir.path()).await;
    let (mut writing, mut next) = (store.clone(), 40);
    let reuse_files = |_| {
        futures::executor::block_on(async {
            writing.purge(log_id(1, next - 1)).await.unwrap();
            for index in next..next + 40 {
                append(&mut writing, entries(index..index + 1)).await;
            }
        });
        next += 40;
        Ok(())
    };
    assert_eq!(tokio::task::unconstrained(async { store.scrub(reuse_files) }).await, Ok(()));
    assert!(next > 120);
}
