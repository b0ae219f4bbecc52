use super::*;

/// Returns the indexes at which a node takes snapshots while it applies entries of one byte each.
fn snapshots(rules: Rules, from: u64, to: u64) -> Vec<u64> {
    let mut plan = Plan::new(rules, 0, 0, 0);
    plan.snapshot_taken(from);
    let mut taken = Vec::new();
    for index in from + 1..=to {
        plan.applied(index, 1);
        if plan.is_due() {
            taken.push(index);
            plan.snapshot_taken(index);
        }
    }
    taken
}

#[test]
fn replicas_take_snapshots_at_different_indexes() {
    let entries = 1_000;
    for (ids, apart) in [(1..=3, 230), (1..=5, 140), (4..=6, 230)] {
        let taken = ids.clone().map(|id| snapshots(Rules::new(id, entries, 0), 0, 10 * entries));
        let mut all = Vec::new();
        for taken in taken {
            assert!(taken[0] <= entries && taken.len() == 10, "{taken:?}");
            assert!(taken.windows(2).all(|pair| pair[1] - pair[0] == entries), "{taken:?}");
            all.extend(taken);
        }
        all.sort_unstable();
        assert!(all.windows(2).all(|pair| pair[1] - pair[0] >= apart), "{ids:?}: {all:?}");
    }
}

/// A node also takes a snapshot when it starts, at whatever index it stopped.
#[test]
fn restart_does_not_change_the_indexes() {
    let rules = Rules::new(2, 1_000, 0);
    let expected = snapshots(rules, 0, 10_000);
    for stopped_at in [1, 235, 236, 237, 999, 4_444] {
        let after: Vec<_> = expected.iter().copied().filter(|index| *index > stopped_at).collect();
        assert_eq!(snapshots(rules, stopped_at, 10_000), after, "{stopped_at}");
    }
}

#[test]
fn extreme_intervals_do_not_overflow() {
    assert_eq!(snapshots(Rules::new(7, 1, 0), 0, 3), [1, 2, 3]);
    let never = Rules::new(7, u64::MAX, 0);
    assert!(never.next_index(0) > 1 << 60);
    assert!(never.next_index(u64::MAX - 1) == u64::MAX);
}

const MAX: u64 = 1 << 20;

/// Applies entries until a snapshot is due because of the log's size, and returns the next index.
fn fill(plan: &mut Plan, mut index: u64, bytes: u64) -> u64 {
    for _ in 0..MAX {
        if plan.is_due() {
            return index;
        }
        plan.applied(index, bytes);
        index += 1;
    }
    panic!("never due");
}

#[test]
fn log_beyond_its_size_limit_is_purged_to_half_of_it() {
    let mut plan = Plan::new(Rules::new(2, u64::MAX, MAX), 0, 0, 0);
    let (mut next, mut held) = (1, VecDeque::new());
    for size in [100, 5_000, 70_000, 100] {
        let last = next;
        next = fill(&mut plan, next, size);
        held.extend((last..next).map(|index| (index, size)));
        let bytes = |held: &VecDeque<(u64, u64)>| held.iter().map(|(_, size)| size).sum::<u64>();
        assert_eq!(plan.bytes, bytes(&held), "counted");
        assert!(plan.bytes <= MAX + size, "{}", plan.bytes);
        assert!(plan.parts.len() < 3 * PARTS as usize, "{}", plan.parts.len());
        let upto = plan.purge_to().unwrap();
        held.retain(|(index, _)| *index > upto);
        let (least, most) = (MAX / 2 - MAX / 16 - size, MAX / 2 + MAX / 16 + size);
        assert!((least..=most).contains(&bytes(&held)), "{size}: {} left", bytes(&held));
        plan.purged(upto);
        assert_eq!(plan.purge_to(), None, "once");
        let (counted, real) = (plan.bytes, bytes(&held));
        assert!(counted.abs_diff(real) <= MAX / 16 + size, "{size}: {counted} for {real}");
        plan.bytes = real;
    }
}

#[test]
fn purged_entries_do_not_count_towards_the_size_limit() {
    let mut plan = Plan::new(Rules::new(2, u64::MAX, MAX), 0, 0, 0);
    for index in 1..=1_000_000 {
        plan.applied(index, 100);
        plan.purged(index.saturating_sub(5_000));
        assert!(!plan.is_due(), "{index}: {} bytes", plan.bytes);
        assert!(plan.bytes >= 5_000.min(index) * 100, "{index}: {} bytes", plan.bytes);
    }
}

#[test]
fn entries_from_before_the_start_count_once_and_as_equally_large() {
    let mut plan = Plan::new(Rules::new(2, u64::MAX, MAX), 1_000, 2_000, MAX / 2);
    (1_500..=2_000).for_each(|index| plan.applied(index, 100));
    assert_eq!(plan.bytes, MAX / 2, "replayed");
    plan.purged(500);
    assert_eq!(plan.bytes, MAX / 2, "before the first entry of the log");
    plan.purged(1_500);
    assert_eq!(plan.bytes, MAX / 4);
    fill(&mut plan, 2_001, 1_000);
    let upto = plan.purge_to().unwrap();
    assert!(upto >= 2_000, "the older go first: {upto}");

    let mut plan = Plan::new(Rules::new(2, u64::MAX, MAX), 0, 1_000, 4 * MAX);
    plan.applied(1_000, 100);
    assert!(plan.is_due(), "the limit was lowered");
    assert_eq!(plan.purge_to(), Some(875));
}

#[test]
fn installed_snapshot_replaces_the_log() {
    let mut plan = Plan::new(Rules::new(2, 1_000, MAX), 0, 0, 0);
    fill(&mut plan, 1, 5_000);
    plan.snapshot_installed(5_500);
    assert!(!plan.is_due() && plan.bytes == 0);
    assert!((5_501..=6_500).contains(&plan.next_index), "{}", plan.next_index);
    plan.applied(5_510, 300);
    assert_eq!(plan.parts.front().map(|part| part.first), Some(5_501));
}

#[test]
fn the_log_is_short_while_the_disk_is_nearly_full() {
    let mut plan = Plan::new(Rules::new(1, 1_000_000, 1 << 30), 0, 0, 0);
    (1..=100).for_each(|index| plan.applied(index, 1 << 20));
    assert_eq!((plan.is_due(), plan.purge_to()), (false, None));
    plan.save_space(Some(32 << 20));
    assert!(plan.is_due());
    // The parts are coarse, so their entries count as equally large.
    assert_eq!(plan.purge_to(), Some(84), "16 MiB remain");
    plan.purged(84);
    assert_eq!((plan.is_due(), plan.purge_to()), (false, None));
}

/// A plan whose log has ten times its limit, all of it held for a transfer from entry 10 on.
fn held_plan() -> Plan {
    let mut plan = Plan::new(Rules::new(0, 20, MAX).keeping(5), 0, 0, 0);
    plan.holds.begin(2, 10).unwrap();
    (1..=100).for_each(|index| plan.applied(index, MAX / 10));
    plan
}

#[test]
fn no_purge_passes_a_hold() {
    let mut plan = held_plan();
    assert!(!plan.is_due());
    // A snapshot may be in progress when the transfer begins.
    assert_eq!(plan.begin_purge(0, 100), Some(Purge { upto: 10, is_for_size: false }));
    assert_eq!((plan.begin_purge(10, 100), plan.holds.lost()), (None, None));
    plan.holds.end_transfer(1);
    assert!(plan.is_due());
    assert_eq!(plan.begin_purge(10, 100), Some(Purge { upto: 95, is_for_size: true }));
}

#[test]
fn a_hold_ends_at_the_limits_of_disk_and_memory() {
    type Change = fn(&mut Plan);
    let limits: [(Change, _); 3] = [
        (|plan| plan.free_bytes = 8 * MAX, HoldLimit::Disk),
        (|plan| plan.save_space(Some(MAX)), HoldLimit::Disk),
        (|plan| plan.applied(HELD_ENTRIES_MAX + 11, 0), HoldLimit::Entries),
    ];
    for (reach, limit) in limits {
        let mut plan = held_plan();
        plan.free_bytes = 9 * MAX;
        assert!(!plan.is_due());
        reach(&mut plan);
        assert!(plan.is_due());
        assert!(plan.begin_purge(0, 100).unwrap().upto >= 95);
        assert_eq!(plan.holds.lost(), Some((2, limit)));
    }
}

#[test]
fn at_a_limit_the_backup_loses_its_hold_before_a_newer_transfer() {
    let mut plan = Plan::new(Rules::new(0, 20, MAX).keeping(5), 0, 0, 0);
    plan.holds.hold_for_backup(Some(3));
    plan.holds.begin(2, 80).unwrap();
    (1..=100).for_each(|index| plan.applied(index, MAX / 10));
    assert_eq!(plan.begin_purge(0, 100), Some(Purge { upto: 3, is_for_size: false }));
    plan.free_bytes = 5 * MAX;
    assert!(plan.is_due());
    assert_eq!(plan.begin_purge(3, 100), Some(Purge { upto: 80, is_for_size: true }));
    plan.purged(80);
    assert_eq!((plan.is_due(), plan.holds.oldest(), plan.holds.lost()), (false, Some(80), None));
}
