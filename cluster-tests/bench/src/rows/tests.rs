//! The targets, stated a second time.

use std::collections::BTreeSet;

use super::*;

const TARGETS: &[(&str, char, f64)] = &[
    ("transfer-etcd", '≥', 12.0),
    ("transfer-valkey", '≥', 1.1),
    ("transfer-postgres", '≥', 3.0),
    ("put-grpc", '≥', 3.5),
    ("get-leader", '≥', 5.0),
    ("get-spread", '≥', 5.0),
    ("tls", '≥', 0.85),
    ("get-nginx", '≥', 0.85),
    ("app-transfer", '≥', 0.8),
    ("app-file", '≥', 0.8),
    ("login-flood", '≤', 1.5),
    ("put-released", '≥', 1.0),
    ("transfer-released", '≥', 1.0),
    ("get-released", '≥', 1.0),
    ("transfer-stream", '≥', 2.5),
    ("stream-valkey", '≥', 1.0),
    ("library-valkey", '≥', 1.0),
    ("record-valkey", '≥', 1.0),
    ("reads-valkey", '≥', 1.0),
    ("loop-valkey", '≥', 1.0),
    ("put-64-kib", '≥', 1.5),
    ("put-p50", '≤', 0.7),
    ("put-p99", '≤', 0.5),
    ("watch-10000", '≥', 0.9),
    ("watch-fanout", '≤', 1.0),
    ("watch-memory", '≤', 1.0),
    ("live-10000", '≥', 0.9),
    ("live-fanout", '≤', 1.0),
    ("live-reruns", '≤', 1.0),
    ("live-distinct", '≤', 1.0),
    ("live-memory", '≤', 1.0),
    ("transfer-spread", '≥', 0.8),
    ("put-idempotent", '≥', 0.7),
    ("load-memory", '≤', 1.2),
    ("article-node", '≥', 1.0),
    ("page-node", '≥', 1.0),
    ("page-cached", '≥', 3.0),
    ("cache-miss", '≥', 0.95),
    ("deep-page", '≥', 0.5),
    ("put-indexed", '≥', 0.5),
    ("rank-valkey", '≥', 0.5),
    ("index-build", '≥', 0.8),
    ("lock-etcd", '≥', 2.5),
    ("queue-postgres", '≥', 1.8),
    ("queue-valkey", '≥', 0.9),
    ("one-node-released", '≥', 1.0),
    ("hot-postgres", '≥', 50.0),
    ("hot-released", '≥', 1.0),
    ("tpcc-postgres", '≥', 1.5),
    ("tpcc-10-postgres", '≥', 1.0),
    ("tpcc-load", '-', 0.0),
    ("aged-issues", '≤', 5.0),
    ("aged-queue", '≤', 5.0),
    ("aged-leaders", '≤', 5.0),
    ("aged-sessions", '≤', 5.0),
    ("outage", '≤', 0.7),
    ("memory", '≤', 0.25),
    ("restart", '≤', 0.25),
    ("overload", '≥', 0.7),
    ("overload-quiet", '≤', 3.0),
    ("five-million", '≥', 0.85),
    ("five-million-get", '-', 0.0),
    ("five-million-script", '-', 0.0),
    ("delayed-put", '≥', 0.55),
    ("delayed-get", '≥', 0.4),
    ("delayed-script", '-', 0.0),
    ("delayed-released", '≥', 1.0),
    ("nvme-get", '-', 0.0),
    ("nvme-script", '-', 0.0),
    ("nvme-released", '≥', 1.0),
    ("nvme-alone-released", '≥', 0.95),
    ("put-2-ms", '-', 0.0),
    ("put-100-ms", '-', 0.0),
    ("get-100-ms", '-', 0.0),
    ("writers-2-ms", '≤', 1.08),
    ("writers-100-ms", '≤', 1.08),
    ("follower-100-ms", '-', 0.0),
    ("snapshot-80-ms", '≥', 0.7),
];

#[test]
fn every_target_has_its_row() {
    let targets: Vec<_> =
        ROWS.iter().map(|row| (row.name, row.direction.sign(), row.target)).collect();
    assert_eq!(targets, TARGETS);
}

#[test]
fn row_names_need_no_quotes_in_a_shell() {
    let names: BTreeSet<_> = ROWS.iter().map(|row| row.name).collect();
    assert_eq!(names.len(), ROWS.len());
    let plain =
        |name: &str| name.chars().all(|c| c.is_ascii_lowercase() || c == '-' || c.is_ascii_digit());
    assert!(names.iter().all(|name| plain(name)));
}

#[test]
fn rows_are_selected_by_name_in_table_order() {
    let names = ["restart".to_owned(), "put-grpc".to_owned()];
    let chosen_names: Vec<_> = select(&names).unwrap().iter().map(|row| row.name).collect();
    assert_eq!(chosen_names, ["put-grpc", "restart"]);
    assert_eq!(select(&[]).unwrap().len(), ROWS.len());
    let refused = select(&["put".to_owned()]).err().unwrap();
    assert!(refused.contains("put-grpc"), "{refused}");
}

#[test]
fn failed_row_is_marked_and_explained() {
    let failed = ROWS[0].result(Err("no etcd".to_owned()));
    assert_eq!((failed.verdict(), failed.note.as_str()), ("failed", "failed: no etcd"));
    assert!(failed.line().ends_with(" failed"));
}
