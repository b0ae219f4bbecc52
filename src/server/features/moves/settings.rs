//! The options of this node that a move compares with those of the other cluster.

use kvdb_engine::features::moves::api::MoveSettings;
use kvdb_node::config::{Config, Toggle};

pub(crate) fn move_settings(config: &Config) -> MoveSettings {
    let limits = [
        ("--value-bytes-max", config.value_bytes_max as u64),
        ("--bucket-keys-max", config.bucket_keys_max),
        ("--bucket-bytes-max", config.bucket_bytes_max),
        ("--idempotency-seconds", config.idempotency_seconds),
        ("--idempotency-records-max", config.idempotency_records_max),
        ("--idempotency-bytes-max", config.idempotency_bytes_max),
    ];
    MoveSettings {
        limits: limits.map(|(option, limit)| (option.to_owned(), limit)).into(),
        outbound_allow: config.outbound_allow.iter().flat_map(|list| list.0.clone()).collect(),
        runs_jobs: config.jobs == Toggle::On,
        trusts_proxies: !config.trusted_proxies().unwrap_or_default().is_empty(),
        clock_skew_max_ms: config.clock_skew_max_ms,
        backup_to: config.backup_to.as_deref().map(absolute_store),
    }
}

/// Makes the path of a backup absolute, because the commands that get it run in other directories.
fn absolute_store(store: &str) -> String {
    let path = std::path::absolute(store).ok().filter(|_| !store.contains("://"));
    path.map_or_else(|| store.to_owned(), |path| path.to_string_lossy().into_owned())
}
