use super::*;
use crate::clock::STEP_MS;

const HOUR: i64 = 3_600_000;
const BOUND: i64 = 5_000;

/// A clock whose time is its wall clock.
fn at(ms: i64) -> Clocks {
    Clocks { time: ms, wall: ms }
}

fn compare(own: Clocks, others: &[Clocks], voters: usize) -> ComparisonResult {
    Comparison { own, votes: voters > 0, others, voters, bound_ms: BOUND }.result()
}

#[test]
fn medians() {
    for (clocks, expected) in [
        (&[7][..], 7),
        (&[9, 1], 1),
        (&[5, 1, 9], 5),
        (&[4, 3, 2, 1], 2),
        (&[0, 0, HOUR, HOUR, 1], 1),
    ] {
        assert_eq!(median(clocks.iter().copied()), expected, "{clocks:?}");
    }
}

#[test]
fn who_is_skewed() {
    // Own time, the others', how many vote; the offset, and whether it is too much.
    for (own, others, voters, offset, skewed) in [
        (0, &[0, 0][..], 3, 0, Some(false)),
        (BOUND, &[0, 0], 3, BOUND, Some(false)),
        (BOUND + 1, &[0, 0], 3, BOUND + 1, Some(true)),
        (-BOUND - 1, &[0, 0], 3, -BOUND - 1, Some(true)),
        (0, &[0, HOUR], 3, 0, Some(false)),
        (0, &[HOUR, HOUR], 3, -HOUR, Some(true)),
        (HOUR, &[0, 0, HOUR, 0], 5, HOUR, Some(true)),
        // One of three is silent, and the two differ: the earlier is believed.
        (HOUR, &[0], 3, HOUR, Some(true)),
        (0, &[HOUR], 3, 0, Some(false)),
        (HOUR, &[0], 2, HOUR, Some(true)),
        // No majority is known.
        (HOUR, &[], 3, 0, None),
        (HOUR, &[0], 5, 0, None),
        (HOUR, &[], 2, 0, None),
        // Nobody else votes.
        (HOUR, &[], 1, 0, Some(false)),
        // Not founded.
        (HOUR, &[], 0, 0, None),
    ] {
        let others: Vec<_> = others.iter().copied().map(at).collect();
        let expected = skewed.map(|is_skewed| Skew { offset_ms: offset, is_skewed });
        assert_eq!(compare(at(own), &others, voters).skew, expected, "{own} {others:?} {voters}");
    }
}

#[test]
fn a_learner_is_judged_and_does_not_count() {
    let learner = |others: &[Clocks], voters| {
        Comparison { own: at(HOUR), votes: false, others, voters, bound_ms: BOUND }
            .result()
            .skew
            .unwrap_or_default()
    };
    assert!(learner(&[at(0), at(0)], 3).is_skewed);
    assert!(!learner(&[at(0)], 3).is_skewed, "one of three is no majority");
    assert!(learner(&[at(0)], 1).is_skewed);
}

#[test]
fn whose_step_is_followed() {
    let moved = |time, wall| Clocks { time, wall };
    // Each row: the event, the own clocks, the others' clocks, the number of voters, and true if the step is followed.
    for (what, own, others, voters, follow) in [
        ("none", at(0), &[at(0), at(0)][..], 3, false),
        ("one alone", moved(0, HOUR), &[at(0), at(0)], 3, false),
        ("one alone, within the bound", moved(0, 3000), &[at(0), at(0)], 3, false),
        ("all", moved(0, HOUR), &[moved(0, HOUR), moved(0, HOUR)], 3, true),
        ("all, back", moved(0, -HOUR), &[moved(0, -HOUR), at(-HOUR)], 3, true),
        ("set right", moved(HOUR, 0), &[at(0), at(0)], 3, true),
        ("set right, roughly", moved(HOUR, 3000), &[at(0), at(100)], 3, true),
        ("slept", moved(-HOUR, 0), &[at(0), at(0)], 3, true),
        ("a small difference", moved(STEP_MS - 1, 0), &[at(0), at(0)], 3, false),
        ("back, and one of the others is silent", moved(0, -HOUR), &[at(0)], 3, false),
        ("set right, and one is silent", moved(HOUR, 0), &[at(0)], 3, true),
        ("the others are silent", moved(0, HOUR), &[], 3, false),
        ("there are no others", moved(0, HOUR), &[], 1, true),
        ("there are no others, back", moved(0, -HOUR), &[], 1, true),
        ("not founded", moved(0, HOUR), &[], 0, true),
    ] {
        assert_eq!(compare(own, others, voters).follow, follow, "{what}");
    }
}

/// All clocks are set at once, and this node follows a moment before the others.
#[test]
fn the_first_to_follow_is_not_skewed() {
    let late = Clocks { time: 0, wall: HOUR };
    let verdict = compare(at(HOUR), &[late, late], 3);
    assert_eq!(verdict.skew, Some(Skew { offset_ms: HOUR, is_skewed: false }));
    assert!(compare(late, &[at(HOUR), at(HOUR)], 3).follow, "nor is the last, which then follows");
}
