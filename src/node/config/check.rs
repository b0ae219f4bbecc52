//! Checks the options of a node against each other and against their ranges.
//!
//! Each mistake is one line that names the flag and says what to write instead.

use std::path::{Component, Path, PathBuf};

use kvdb_engine::values::limits::{TRANSACTION_BYTES_MAX, TTL_SECONDS_MAX};
use kvdb_replica::tls::has_private_key;
use kvdb_rows::error::{Error, Result};
use tracing_subscriber::filter::{ParseError, Targets};

use super::memory::available_memory;
use super::options::{Config, Options};
use super::values::{CreateBuckets, OwnId, TlsMode, is_unspecified};

/// Minimum of `election-ms`, in heartbeats: the loss of one heartbeat must not depose a leader.
const HEARTBEATS_PER_ELECTION: u64 = 3;
/// Minimum of `clock-skew-max-ms`: equal clocks can seem this far apart, because the answers that carry them
/// take time.
const CLOCK_SKEW_MIN: u64 = 500;
/// Maximum of `executor-threads`.
const THREADS_MAX: usize = 1024;
/// Minimum of `write-buffer-bytes`, which is RocksDB's own.
const WRITE_BUFFER_MIN: u64 = 64 << 10;
/// Minimum of `state-memory-bytes`: with less, the cache evicts rows right after they were read.
const STATE_MEMORY_MIN: u64 = 8 << 20;
/// Minimum of `snapshot-bytes-per-second`: a receiver gives up a sender that pauses for long.
const SNAPSHOT_PACE_MIN: u64 = 1 << 20;
/// Minimum of `log-bytes-max`: the log is deleted by whole files, and a follower that needs a deleted entry
/// needs a snapshot.
const LOG_BYTES_MIN: u64 = 1 << 20;
/// Minimum of `script-memory-bytes`: a script cannot start with less.
const SCRIPT_MEMORY_MIN: u64 = 1 << 20;

impl Config {
    /// Warns of a valid option that may get the node killed.
    pub fn caution(&self) -> Option<&'static str> {
        let exceeds = self
            .state_memory_bytes
            .zip(available_memory())
            .is_some_and(|(state, all)| state as u64 >= all);
        exceeds.then_some(
            "--state-memory-bytes exceeds the memory of this machine or cgroup: the node may be killed as its cache fills",
        )
    }

    /// Merges the flags (and the environment) with the file and checks the result. An error lists all
    /// mistakes, one per line.
    pub fn settle(flags: Options, file: Options) -> Result<Self> {
        let mut config = Config::from(flags.over(file));
        // A secret from a file ends with a newline, which no header can carry.
        for key in [&mut config.admin_key, &mut config.previous_admin_key] {
            *key = key.take().and_then(|key| key.expose().trim().parse().ok());
        }
        config.log = normal_filter(&config.log);
        let mistakes = config.mistakes();
        if mistakes.is_empty() {
            return Ok(config);
        }
        Err(Error::Invalid(mistakes.join("\n")))
    }

    fn mistakes(&self) -> Vec<String> {
        let mut mistakes = Vec::new();
        self.check_texts(&mut mistakes);
        self.check_addresses(&mut mistakes);
        self.check_membership(&mut mistakes);
        self.check_previous_admin_key(&mut mistakes);
        self.check_tls(&mut mistakes);
        self.check_limits(&mut mistakes);
        if self.data.as_ref().is_none_or(|data| data.as_os_str().is_empty()) {
            mistakes.push("--data is missing: name the directory to keep data in".to_owned());
        } else if self.backup_to.as_ref().is_some_and(|store| {
            !store.contains("://") && resolved(store.as_ref()).starts_with(resolved(self.data()))
        }) {
            mistakes.push("--backup-to is inside --data, so both would be lost together: choose another place".to_owned());
        }
        if let Err(error) = log_filter(&self.log) {
            mistakes.push(format!("--log `{}`: {error}", self.log));
        } else if let Some(word) = self.log.split(',').find(|directive| is_unknown_level(directive))
        {
            mistakes.push(format!("--log `{word}`: the levels are error, warn, info, debug and trace; for one module, write MODULE=LEVEL"));
        }
        mistakes
    }

    /// Finds values that were pasted wrongly, as happens in files of environment variables.
    fn check_texts(&self, mistakes: &mut Vec<String>) {
        for (name, value) in toml::Table::try_from(self).unwrap_or_default() {
            let Some(text) = value.as_str() else { continue };
            let is_quoted = ['"', '\'']
                .into_iter()
                .any(|quote| text.starts_with(quote) && text.ends_with(quote));
            if has_private_key(text) {
                mistakes.push(format!("--{name} takes the name of a file, not its contents"));
            // A release may have stored data under such a name.
            } else if is_quoted && !std::path::Path::new(text).exists() {
                mistakes.push(format!(
                    "--{name} {text}: the quotes are part of the value; remove them"
                ));
            }
        }
        if self.admin_key.as_ref().is_some_and(|key| key.expose().contains(char::is_control)) {
            mistakes.push("--admin-key has a line break or another control character, which no header can carry".to_owned());
        }
    }

    fn check_previous_admin_key(&self, mistakes: &mut Vec<String>) {
        mistakes.extend(self.previous_admin_key_until().err().map(|error| error.to_string()));
        let mistake = match (&self.previous_admin_key, &self.previous_admin_key_until) {
            (None, None) => return,
            (None, Some(_)) => "--previous-admin-key-until needs --previous-admin-key",
            (Some(_), None) => {
                "--previous-admin-key needs --previous-admin-key-until, so that it ends by itself"
            }
            _ if self.admin_key.is_none() || self.admin_key == self.previous_admin_key => {
                "--previous-admin-key needs another key as --admin-key: write the new one there"
            }
            _ => return,
        };
        mistakes.push(mistake.to_owned());
    }

    fn check_addresses(&self, mistakes: &mut Vec<String>) {
        let mut listens = vec![("--listen", &self.listen), ("--peer-listen", &self.peer_listen)];
        listens.extend(self.peer_advertise.as_ref().map(|a| ("--peer-advertise", a)));
        listens.extend(self.join().iter().map(|address| ("--join", address)));
        for (flag, address) in listens {
            if !is_address(address) {
                mistakes.push(format!("{flag} `{address}`: write HOST:PORT"));
            }
        }
        mistakes.extend(self.trusted_proxies().err().map(|error| error.to_string()));
        mistakes.extend(self.outbound_allow().err().map(|error| error.to_string()));
        if self.listen == self.peer_listen && !self.listen.ends_with(":0") {
            mistakes.push("--listen and --peer-listen are the same: choose two ports".to_owned());
        }
        if let Some(url) = self.advertise.as_ref().filter(|url| !is_base_url(url)) {
            mistakes.push(format!(
                "--advertise `{url}`: write http://HOST:PORT, without a path or slash at the end"
            ));
        }
    }

    fn check_membership(&self, mistakes: &mut Vec<String>) {
        if self.node_id == OwnId::Given(0) {
            mistakes.push("--node-id 0: node ids begin with 1".to_owned());
        }
        mistakes.extend(self.intervals().err().map(|error| error.to_string()));
        if self.create_buckets == CreateBuckets::Admin && self.admin_key.is_none() {
            mistakes.push("--create-buckets admin needs --admin-key".to_owned());
        }
        for (flag, secret) in [
            ("--cluster-secret", &self.cluster_secret),
            ("--other-cluster-secret", &self.other_cluster_secret),
            ("--admin-key", &self.admin_key),
            ("--previous-admin-key", &self.previous_admin_key),
        ] {
            if secret.as_ref().is_some_and(|secret| secret.expose().is_empty()) {
                mistakes.push(format!("{flag} is empty: leave it out, or give it a value"));
            }
        }
        let is_other = self.other_cluster_secret.is_some();
        if is_other && self.cluster_secret.is_none() {
            let remedy = "write the one that all nodes have there";
            mistakes.push(format!("--other-cluster-secret needs --cluster-secret: {remedy}"));
        } else if is_other && self.other_cluster_secret == self.cluster_secret {
            let remedy = "write the new one there, or leave it out";
            mistakes.push(format!("--other-cluster-secret equals --cluster-secret: {remedy}"));
        }
        if !self.join().is_empty() {
            self.check_join(mistakes);
        }
    }

    fn check_join(&self, mistakes: &mut Vec<String>) {
        if self.cluster_secret.is_none() {
            mistakes.push("--join needs --cluster-secret, the same on every node".to_owned());
        }
        let own_address = self.peer_advertise();
        if !self.join().iter().any(|address| address == own_address) {
            mistakes.push(format!(
                "--join does not name this node: add its own peer address `{own_address}`, or set \
                 --peer-advertise to how the others reach it"
            ));
        }
        if is_unspecified(own_address) {
            mistakes.push(format!("peers cannot reach `{own_address}`: set --peer-advertise"));
        }
        if self.advertise.is_none() && is_unspecified(&self.listen) {
            mistakes.push(format!(
                "clients cannot be redirected to `{}`: set --advertise",
                self.listen
            ));
        }
    }

    fn check_tls(&self, mistakes: &mut Vec<String>) {
        let (cert, key) = (self.tls_cert.is_some(), self.tls_key.is_some());
        let (peer_cert, peer_key) = (self.peer_tls_cert.is_some(), self.peer_tls_key.is_some());
        let peer_ca = self.peer_tls_ca.is_some();
        let url = self.advertise.as_deref().unwrap_or_default();
        for (is_wrong, mistake) in [
            (
                self.tls == Some(TlsMode::Require) && !cert,
                "--tls require needs --tls-cert: set that, or remove the option",
            ),
            (
                self.peer_tls == Some(TlsMode::Require) && !peer_ca,
                "--peer-tls require needs --peer-tls-ca: set that, or remove the option",
            ),
            (cert && !key, "--tls-cert needs --tls-key"),
            (key && !cert, "--tls-key needs --tls-cert"),
            (self.tls_client_ca.is_some() && !cert, "--tls-client-ca needs --tls-cert"),
            (
                self.tls == Some(TlsMode::Allow) && self.tls_client_ca.is_some(),
                "--tls allow lets clients in without a certificate: leave --tls-client-ca out until you require TLS",
            ),
            (peer_cert && !peer_key, "--peer-tls-cert needs --peer-tls-key"),
            (peer_key && !peer_cert, "--peer-tls-key needs --peer-tls-cert"),
            (peer_cert && !peer_ca, "--peer-tls-cert needs --peer-tls-ca"),
            (
                peer_ca && !peer_cert && !cert,
                "--peer-tls-ca needs a certificate: --peer-tls-cert and --peer-tls-key",
            ),
            (
                self.requires_tls() && url.starts_with("http://"),
                "--advertise begins with http://, but clients must speak TLS: write https://",
            ),
        ] {
            if is_wrong {
                mistakes.push(mistake.to_owned());
            }
        }
    }

    fn check_limits(&self, mistakes: &mut Vec<String>) {
        let mut check = |flag: &str, value: u64, min: u64, max: u64| {
            if value < min || value > max {
                mistakes.push(format!("{flag} {value}: choose from {min} to {max}"));
            }
        };
        check("--default-ttl", self.default_ttl, 0, TTL_SECONDS_MAX);
        check("--idempotency-seconds", self.idempotency_seconds, 1, TTL_SECONDS_MAX);
        check("--idempotency-records-max", self.idempotency_records_max, 1, u64::MAX);
        check("--idempotency-bytes-max", self.idempotency_bytes_max, 1024, u64::MAX);
        for (flag, watches) in
            [("--watches-max", self.watches_max), ("--bucket-watches-max", self.bucket_watches_max)]
        {
            check(flag, watches.unwrap_or(1) as u64, 1, 10_000_000);
        }
        // A transaction must hold the value, its key and some overhead.
        check(
            "--value-bytes-max",
            self.value_bytes_max as u64,
            1,
            (TRANSACTION_BYTES_MAX / 2) as u64,
        );
        check("--script-fuel", self.script_fuel, 1, u64::MAX);
        check("--script-time-ms", self.script_time_ms, 1, 60_000);
        let memory = self.script_memory_bytes as u64;
        check("--script-memory-bytes", memory, SCRIPT_MEMORY_MIN, 1 << 40);
        check("--script-output-bytes", self.script_output_bytes as u64, 1, 1 << 30);
        check("--executor-threads", self.executor_threads as u64, 1, THREADS_MAX as u64);
        check("--heartbeat-ms", self.heartbeat_ms, 1, 60_000);
        let shortest = self.heartbeat_ms.saturating_mul(HEARTBEATS_PER_ELECTION);
        check("--election-ms", self.election_ms, shortest, 600_000);
        check("--clock-skew-max-ms", self.clock_skew_max_ms, CLOCK_SKEW_MIN, 86_400_000);
        // A node that stops does not look for its own failures any more.
        check("--drain-seconds", self.drain_seconds, 0, 300);
        check("--snapshot-entries", self.snapshot_entries, 1, u64::MAX);
        if self.log_bytes_max > 0 {
            check("--log-bytes-max", self.log_bytes_max, LOG_BYTES_MIN, u64::MAX);
        }
        let write_buffer = self.write_buffer_bytes() as u64;
        check("--write-buffer-bytes", write_buffer, WRITE_BUFFER_MIN, 1 << 40);
        check("--state-memory-bytes", self.state_memory_bytes() as u64, STATE_MEMORY_MIN, 1 << 40);
        let pace = self.snapshot_bytes_per_second;
        if pace > 0 {
            check("--snapshot-bytes-per-second", pace, SNAPSHOT_PACE_MIN, u64::MAX);
        }
    }
}

/// Follows the links and `..` of a path whose end need not exist yet.
fn resolved(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute.components().fold(PathBuf::new(), |mut path, part| {
        match part {
            Component::ParentDir => _ = path.pop(),
            part => path.push(part),
        }
        path.canonicalize().unwrap_or(path)
    })
}

/// Accepts the usual spellings in a log filter. An empty one would log nothing.
fn normal_filter(filter: &str) -> String {
    if filter.trim().is_empty() {
        return Config::from(Options::default()).log;
    }
    let directive = |text: &str| {
        let (target, level) = text.trim().split_at(text.trim().find('=').map_or(0, |at| at + 1));
        format!("{target}{}", if level.eq_ignore_ascii_case("warning") { "warn" } else { level })
    };
    filter.split(',').map(directive).collect::<Vec<_>>().join(",")
}

/// Parses the value of `--log`.
pub fn log_filter(log: &str) -> std::result::Result<Targets, ParseError> {
    // The library would read an empty directive as the level `error`.
    let directives: Vec<_> =
        log.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
    directives.join(",").parse()
}

/// Returns true for a lone word that is neither a level nor a target. The filter would take it for a target, and log nothing.
fn is_unknown_level(directive: &str) -> bool {
    const TARGETS: [&str; 9] = [
        "kvdb",
        "requests",
        "openraft",
        "object_store",
        "h2",
        "hyper",
        "reqwest",
        "rustls",
        "axum",
    ];
    !directive.contains(['=', ':', '['])
        && directive.parse::<tracing::level_filters::LevelFilter>().is_err()
        && !TARGETS.iter().any(|target| directive.starts_with(target))
}

/// Returns true for `HOST:PORT`.
fn is_address(address: &str) -> bool {
    match address.rsplit_once(':') {
        Some((host, port)) => !host.is_empty() && port.parse::<u16>().is_ok(),
        None => false,
    }
}

/// Returns true for a URL of scheme, host and port only.
pub(super) fn is_base_url(url: &str) -> bool {
    let Ok(uri) = url.parse::<http::Uri>() else { return false };
    let scheme = matches!(uri.scheme_str(), Some("http" | "https"));
    let authority = uri.authority().is_some_and(|authority| !authority.as_str().contains('@'));
    // The parser makes `/` of an absent path: only the text shows a slash at the end.
    scheme && authority && uri.path() == "/" && uri.query().is_none() && !url.ends_with(['/', '?'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_cluster_secret_comes_beside_another_one() {
        let mistakes = |secret: Option<&str>, other: &str| {
            let parse = |text: &str| text.parse().expect("any text is a secret");
            let options = Options {
                data: Some("/d".into()),
                cluster_secret: secret.map(parse),
                other_cluster_secret: Some(parse(other)),
                ..Options::default()
            };
            Config::settle(options, Options::default()).err().map(|error| error.to_string())
        };
        assert_eq!(mistakes(Some("old"), "new"), None);
        for (secret, other, remedy) in [
            (None, "new", "needs --cluster-secret: write the one that all nodes have"),
            (Some("old"), "old", "equals --cluster-secret: write the new one there"),
            (Some("old"), "", "--other-cluster-secret is empty: leave it out"),
        ] {
            let found = mistakes(secret, other).unwrap_or_default();
            assert!(found.contains(remedy) && found.lines().count() == 1, "{found}");
        }
    }

    #[test]
    fn pasted_values_are_understood_or_rejected_by_name() {
        let settle = |options| {
            Config::settle(options, Options { data: Some("/d".into()), ..Options::default() })
        };
        let log = |filter: &str| Options { log: Some(filter.to_owned()), ..Options::default() };
        for (filter, meant) in [
            ("WARNING", "warn"),
            ("info, kvdb=warning", "info,kvdb=warn"),
            ("", "error,kvdb=info"),
            ("kvdb", "kvdb"),
        ] {
            assert_eq!(settle(log(filter)).unwrap().log, meant);
        }
        let admin = |key: &str| Options { admin_key: key.parse().ok(), ..Options::default() };
        assert_eq!(settle(admin("A\n")).unwrap().admin_key.unwrap().expose(), "A");
        let previous = |old: &str, until: Option<&str>| Options {
            previous_admin_key: old.parse().ok(),
            previous_admin_key_until: until.map(str::to_owned),
            ..admin("hunter2")
        };
        let key = Some("-----BEGIN PRIVATE KEY-----\nhunter2".into());
        for (options, flag) in [
            (log("verbose"), "--log `verbose`"),
            (admin("hunter2\nB"), "--admin-key has"),
            (previous("B", None), "so that it ends by itself"),
            (previous("B", Some("2027-01-31 18:00")), "a time with its zone"),
            (previous("hunter2", Some("2027-01-31T18:00:00Z")), "needs another key"),
            (
                Options { data: Some("\"/vol\"".into()), ..Options::default() },
                "--data \"/vol\": the quotes",
            ),
            (Options { tls_key: key, ..Options::default() }, "--tls-key takes the name of a file"),
        ] {
            let error = settle(options).unwrap_err().to_string();
            assert!(error.contains(flag) && !error.contains("hunter2"), "{error}");
        }
    }
}
