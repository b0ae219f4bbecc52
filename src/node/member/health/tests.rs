//! The verdict on made-up clusters.

use kvdb_engine::api::{BackupStatus, DataState};

use super::verdict::{Facts, KINDS, Member};
use crate::database::{DISKS_FULL, NoWrites};

type Trouble = fn(&mut Member);

fn cluster(voters: u64) -> Facts {
    let members = (1..=voters).map(|id| Member { id, is_voter: true, ..Member::default() });
    Facts {
        members: members.collect(),
        writes: Ok(()),
        backup: None,
        closed_buckets: Vec::new(),
        now_seconds: 1_000_000,
    }
}

fn stoppable(facts: &Facts) -> Vec<u64> {
    facts
        .members
        .iter()
        .map(|member| member.id)
        .filter(|id| facts.check_stop(*id).is_ok())
        .collect()
}

fn summary(facts: &Facts) -> (String, u64, Vec<u64>) {
    let health = facts.verdict();
    let kinds = health.reasons.iter().map(|reason| reason.kind.as_str());
    assert!(kinds.clone().all(|kind| KINDS.contains(&kind)), "{health:?}");
    let words: Vec<_> = [health.state.as_str()].into_iter().chain(kinds).collect();
    (words.join(" "), health.failure_tolerance, stoppable(facts))
}

#[test]
fn a_healthy_cluster_tolerates_a_minority() {
    for (voters, tolerance) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2), (7, 3)] {
        let all = (1..=voters).filter(|_| tolerance > 0).collect();
        assert_eq!(summary(&cluster(voters)), ("healthy".to_owned(), tolerance, all));
    }
    assert_eq!(cluster(1).check_stop(1), Err("it is the only voter".to_owned()));
}

#[test]
fn only_the_voter_that_cannot_store_entries_may_stop() {
    let troubles: [(&str, Trouble); 9] = [
        ("disk_stalled", |member| member.about.condition.disk_is_stalled = true),
        ("silent", |member| member.is_silent = true),
        ("stopping", |member| member.about.condition.is_stopping = true),
        ("lost_entries", |member| member.has_lost_entries = true),
        ("disk_full", |member| member.about.condition.disk_is_full = true),
        ("resyncing", |member| member.about.data = Some(DataState::Renewing)),
        ("behind", |member| member.about.condition.is_behind = true),
        ("behind", |member| member.lag = Some(1_000_000)),
        ("behind", |member| member.failed_probe = true),
    ];
    for (kind, trouble) in troubles {
        let mut facts = cluster(3);
        trouble(&mut facts.members[2]);
        assert_eq!(summary(&facts), (format!("degraded {kind}"), 0, vec![3]));
        let why = facts.check_stop(1).unwrap_err();
        assert!(why.starts_with("writes need 2 of the 3 voters, and node 3 "), "{why}");

        let mut facts = cluster(4);
        facts.members[3].is_voter = false;
        trouble(&mut facts.members[3]);
        assert_eq!(summary(&facts), (format!("attention {kind}"), 1, vec![1, 2, 3, 4]));
    }
}

#[test]
fn a_voter_with_an_expired_peer_certificate_may_not_stop_because_it_could_not_rejoin() {
    let mut facts = cluster(3);
    facts.members[2].about.condition.peer_certificate_ends = Some(1);
    assert_eq!(summary(&facts), ("degraded certificate".to_owned(), 0, vec![]));
}

#[test]
fn a_voter_that_can_lead_must_remain() {
    let mut facts = cluster(3);
    facts.members[1].about.data = Some(DataState::Damaged);
    assert_eq!(summary(&facts), ("degraded damaged".to_owned(), 1, vec![1, 2, 3]));
    facts.members[2].about.condition.clock_is_off = true;
    assert_eq!(summary(&facts), ("degraded damaged clock".to_owned(), 0, vec![2, 3]));
}

#[test]
fn the_only_link_between_two_voters_must_remain() {
    let mut facts = cluster(3);
    facts.members[2].about.condition.unreachable = vec![2];
    assert_eq!(summary(&facts), ("degraded partition".to_owned(), 0, vec![2, 3]));
}

#[test]
fn full_disks_are_no_loss_of_quorum() {
    for (why, kind) in [(DISKS_FULL, "disks_full"), ("no quorum: …", "no_quorum")] {
        let facts = Facts { writes: Err(NoWrites::of_report(why.to_owned())), ..cluster(3) };
        assert_eq!(summary(&facts), (format!("unavailable {kind}"), 0, vec![]));
    }
}

#[test]
fn problems_that_stop_no_writes_need_attention() {
    let mut facts = cluster(3);
    facts.members[0].about.condition.disk_is_low = true;
    facts.members[1].about.certificate_ends = Some(facts.now_seconds + 86_400);
    facts.members[2].about.certificate_ends = Some(facts.now_seconds + 20 * 86_400);
    facts.members[2].about.condition.renewal_failure = Some("the disk is full".to_owned());
    facts.backup = serde_json::from_str::<BackupStatus>(r#"{"age_seconds":2000}"#).ok();
    let expected = "attention disk_low certificate warning backup".to_owned();
    assert_eq!(summary(&facts), (expected, 1, vec![1, 2, 3]));
}

#[test]
fn a_slow_disk_and_a_long_link_are_named_with_their_times() {
    let mut facts = cluster(3);
    facts.members[0].about.sync_ms = Some(450);
    assert_eq!(summary(&facts).0, "healthy", "no recent write was slow");
    facts.members[0].about.condition.slowest_write_ms = 460;
    facts.members[1].about.condition.too_far = [(3, 420), (9, 900)].into();
    assert_eq!(summary(&facts), ("attention disk_slow distance".to_owned(), 1, vec![1, 2, 3]));
    let reasons = facts.verdict().reasons;
    assert!(reasons[0].message.starts_with("node 1 needs 450 ms"), "{reasons:?}");
    assert!(reasons[1].message.contains("--election-ms to at least 1300"), "{reasons:?}");
}
