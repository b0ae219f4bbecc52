//! The table of options.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ipnet::IpNet;
use kvdb_engine::api::address::is_loopback;
use kvdb_engine::values::limits::VALUE_BYTES_MAX;
use kvdb_replica::tls::{Files, Keys};
use kvdb_rows::error::{Error, Result};
use serde::{Deserialize, Serialize};

use super::memory::{available_memory, state_memory};
use super::tasks::Intervals;
use super::values::{
    Addresses, CreateBuckets, LogFormat, OwnId, ScriptRouting, Secret, TlsMode, Toggle,
    is_unspecified, size,
};
use crate::outbound::Allowed;

/// Makes [`Options`], [`Config`] and [`MEANINGS`] from one table.
///
/// Options under `optional` may stay unset, because "not set" has a meaning of its own. Options under
/// `with_default` always have a value in [`Config`]. `switches` are off by default; the flag needs no value. One that
/// ends with `size` also takes a unit.
macro_rules! table {
    (
        optional { $( $(#[doc = $optional_doc:literal])+ $optional:ident: $optional_type:ty, $optional_env:literal, $optional_value:literal $(, $optional_size:ident)?; )* }
        with_default { $( $(#[doc = $doc:literal])+ $field:ident: $type:ty = $default:expr, $env:literal, $value:literal $(, $size:ident)?; )* }
        switches { $( $(#[doc = $switch_doc:literal])+ $switch:ident, $switch_env:literal; )* }
    ) => {
        /// The options that one source sets: the command line with the environment, or the file.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, clap::Args)]
        #[serde(deny_unknown_fields, rename_all = "kebab-case")]
        pub struct Options {
            $(
                $(#[doc = $optional_doc])+
                #[arg(long, env = $optional_env, value_name = $optional_value, hide_env_values = true)]
                $(
                    #[arg(value_parser = $optional_size::parse::<$optional_type>)]
                    #[serde(default, deserialize_with = "size::deserialize")]
                )?
                pub $optional: Option<$optional_type>,
            )*
            $(
                $(#[doc = $doc])+
                #[arg(long, env = $env, value_name = $value, hide_env_values = true)]
                $(
                    #[arg(value_parser = $size::parse::<$type>)]
                    #[serde(default, deserialize_with = "size::deserialize")]
                )?
                pub $field: Option<$type>,
            )*
            $(
                $(#[doc = $switch_doc])+
                #[arg(long, env = $switch_env, value_name = "true|false", hide_env_values = true)]
                #[arg(num_args = 0..=1, default_missing_value = "true")]
                #[arg(value_parser = clap::builder::BoolishValueParser::new())]
                pub $switch: Option<bool>,
            )*
        }

        impl Options {
            /// Fills the options that are not set here from `other`.
            pub fn over(self, other: Options) -> Options {
                Options {
                    $( $optional: self.$optional.or(other.$optional), )*
                    $( $field: self.$field.or(other.$field), )*
                    $( $switch: self.$switch.or(other.$switch), )*
                }
            }
        }

        /// The configuration of a node.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize)]
        #[serde(rename_all = "kebab-case")]
        pub struct Config {
            $( $(#[doc = $optional_doc])+ pub $optional: Option<$optional_type>, )*
            $( $(#[doc = $doc])+ pub $field: $type, )*
            $( $(#[doc = $switch_doc])+ pub $switch: bool, )*
        }

        impl From<Options> for Config {
            fn from(options: Options) -> Self {
                Config {
                    $( $optional: options.$optional, )*
                    $( $field: options.$field.unwrap_or_else(|| $default), )*
                    $( $switch: options.$switch.unwrap_or_default(), )*
                }
            }
        }

        /// Name, environment variable and meaning of each option, in the order of the table.
        pub(super) const MEANINGS: &[(&str, &str, &str)] = &[
            $( (stringify!($optional), $optional_env, concat!($($optional_doc, "\n"),+)), )*
            $( (stringify!($field), $env, concat!($($doc, "\n"),+)), )*
            $( (stringify!($switch), $switch_env, concat!($($switch_doc, "\n"),+)), )*
        ];
    };
}

table! {
    optional {
        /// Directory for the log, the state and the snapshots. Required.
        data: PathBuf, "KVDB_DATA", "DIR";
        /// Base URL at which clients reach this node, without a slash at the end, for example
        /// http://db1.example.com:7400. Followers redirect clients to the leader's URL.
        /// Default: `listen`, with https:// if clients must speak TLS, else http://.
        advertise: String, "KVDB_ADVERTISE", "URL";
        /// Address at which the other nodes reach this node. Default: `peer-listen`.
        peer_advertise: String, "KVDB_PEER_ADVERTISE", "ADDR";
        /// Peer addresses of the nodes of the cluster, including this one, separated by commas. A node that
        /// already belongs to a cluster uses them only to tell the others that it has moved. Default: none,
        /// the node is a cluster of one.
        join: Addresses, "KVDB_JOIN", "ADDR,ADDR,…";
        /// Secret by which the nodes of a cluster recognise each other; the same on every node.
        /// Required with `join`.
        cluster_secret: Secret, "KVDB_CLUSTER_SECRET", "SECRET";
        /// Another cluster secret that this node knows besides `cluster-secret`, while the nodes change from one to
        /// the other. Default: none.
        other_cluster_secret: Secret, "KVDB_OTHER_CLUSTER_SECRET", "SECRET";
        /// Key for administration: membership, hosts, backups and resetting secret keys. It gives access to all data.
        /// Default: none, these operations are disabled.
        admin_key: Secret, "KVDB_ADMIN_KEY", "KEY";
        /// The admin key before a rotation. It stays valid until `previous-admin-key-until`. Default: none.
        previous_admin_key: Secret, "KVDB_PREVIOUS_ADMIN_KEY", "KEY";
        /// Time at which `previous-admin-key` stops working, as in 2027-01-31T18:00:00Z. Required with it.
        previous_admin_key_until: String, "KVDB_PREVIOUS_ADMIN_KEY_UNTIL", "TIME";
        /// Makes TLS mandatory or optional for clients. Default: mandatory if there is a `tls-cert`.
        tls: TlsMode, "KVDB_TLS", "HOW";
        /// Makes TLS mandatory or optional between nodes. Default: mandatory if there is a `peer-tls-ca`.
        peer_tls: TlsMode, "KVDB_PEER_TLS", "HOW";
        /// Addresses or networks of reverse proxies, separated by commas, as in `10.0.0.5,10.1.0.0/16`. Their
        /// X-Forwarded-For gives scripts, rate limits and the audit log the client's address. Default: none, the
        /// header is ignored.
        trusted_proxies: Addresses, "KVDB_TRUSTED_PROXIES", "CIDR,CIDR,…";
        /// Addresses that jobs and `kvdb.fetch` may reach, separated by commas: `public` for the internet, or addresses and
        /// networks, as in `public,10.1.0.0/16`. The same on every node. Default: none, nothing is sent.
        outbound_allow: Addresses, "KVDB_OUTBOUND_ALLOW", "CIDR,CIDR,…";
        /// Memory for the state, in bytes: a cache of rows, indexes, and changes that are not in a
        /// file yet. The changes are written to files when they take half of it. More memory makes reads of a
        /// large state cheaper. Default: an eighth of the memory of the machine or cgroup, from 64 MiB to 8 GiB.
        state_memory_bytes: usize, "KVDB_STATE_MEMORY_BYTES", "N", size;
        /// Size of the changes that the state collects in memory before it writes them to a file, in bytes.
        /// For a while there may be twice as many, and more if transactions are megabytes large.
        /// Default: 1/32 of `state-memory-bytes`, from 32 to 128 MiB.
        write_buffer_bytes: usize, "KVDB_WRITE_BUFFER_BYTES", "N", size;
        /// Maximum number of open watches on this node. Each takes up to 32 KiB, and over HTTP/1 a connection.
        /// Default: 30000, or fewer if the limit on open files is low; the log says how many.
        watches_max: usize, "KVDB_WATCHES_MAX", "N";
        /// Maximum number of open watches of one bucket on this node. Default: three quarters of `watches-max`.
        bucket_watches_max: usize, "KVDB_BUCKET_WATCHES_MAX", "N";
        /// Store for continuous backups, which the leader writes: a directory that all nodes share, or
        /// s3://BUCKET/PREFIX with AWS_REGION, AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in the environment.
        /// The same on every node. Default: none, there is no backup.
        backup_to: String, "KVDB_BACKUP_TO", "STORE";
        /// File with the key that encrypts the backup, from `kvdb backup keygen`. Default: none, the backup is not
        /// encrypted.
        backup_key_file: PathBuf, "KVDB_BACKUP_KEY_FILE", "FILE";
        /// Intervals of the backup's tasks, as in `backup=10s,backup-verify=7d`. Default: none, which means
        /// backup=3s,backup-verify=24h,backup-prune=1h.
        task_intervals: String, "KVDB_TASK_INTERVALS", "LIST";
        /// Certificate of this node for clients, followed by those of intermediate CAs, in PEM format. With it,
        /// clients speak HTTPS. This file and the others below are read again when they change. Default: none,
        /// clients speak HTTP.
        tls_cert: PathBuf, "KVDB_TLS_CERT", "FILE";
        /// Key of `tls-cert`, in PEM format. Required with it.
        tls_key: PathBuf, "KVDB_TLS_KEY", "FILE";
        /// CAs of clients, in PEM format. Enables mTLS: each client must present a certificate that one of them has
        /// signed. Default: none, clients need no certificate.
        tls_client_ca: PathBuf, "KVDB_TLS_CLIENT_CA", "FILE";
        /// CAs of the cluster's nodes, in PEM format. Enables mutual TLS (mTLS) between nodes:
        /// each must present a certificate signed by one of these CAs. Default: none, peer traffic is
        /// unencrypted.
        peer_tls_ca: PathBuf, "KVDB_PEER_TLS_CA", "FILE";
        /// Certificate of this node for the other nodes, in PEM format. `kvdb cert node` makes one.
        /// Default: `tls-cert`.
        peer_tls_cert: PathBuf, "KVDB_PEER_TLS_CERT", "FILE";
        /// Key of `peer-tls-cert`, in PEM format. Default: `tls-key`.
        peer_tls_key: PathBuf, "KVDB_PEER_TLS_KEY", "FILE";
    }
    with_default {
        /// Number of this node in the cluster, 1 or more. A removed node's number cannot be used again.
        /// With `auto`, a new node gets a free number from the cluster, and the first nodes of a cluster have
        /// their positions in `join`. Default: 1.
        node_id: OwnId = OwnId::Given(1), "KVDB_NODE_ID", "N|auto";
        /// Address on which this node serves clients. Default: 127.0.0.1:7400.
        listen: String = "127.0.0.1:7400".to_owned(), "KVDB_LISTEN", "ADDR";
        /// Address on which this node serves the other nodes. Default: 127.0.0.1:7401.
        peer_listen: String = "127.0.0.1:7401".to_owned(), "KVDB_PEER_LISTEN", "ADDR";

        /// Clients that may create buckets. Default: local.
        create_buckets: CreateBuckets = CreateBuckets::Local, "KVDB_CREATE_BUCKETS", "WHO";
        /// Time to live of the keys in a new bucket, in seconds, unless its creator chooses another;
        /// 0: keys do not expire. Default: 0.
        default_ttl: u64 = 0, "KVDB_DEFAULT_TTL", "SECONDS";
        /// Maximum number of keys in a bucket; 0: no limit. Default: 0.
        bucket_keys_max: u64 = 0, "KVDB_BUCKET_KEYS_MAX", "N";
        /// Maximum size of all keys and values in a bucket, in bytes; 0: no limit. Default: 0.
        bucket_bytes_max: u64 = 0, "KVDB_BUCKET_BYTES_MAX", "N", size;
        /// Retention of the response to a request with an Idempotency-Key, in seconds. A retry
        /// gets the same response until then. A request can shorten it with X-Kvdb-Idempotency-Ttl.
        /// Default: 86400 (a day).
        idempotency_seconds: u64 = 86_400, "KVDB_IDEMPOTENCY_SECONDS", "SECONDS";
        /// Maximum number of idempotency records in a bucket. Beyond it, requests with a new key are rejected.
        /// Default: 100000000, enough for 1000 a second for a day.
        idempotency_records_max: u64 = 100_000_000, "KVDB_IDEMPOTENCY_RECORDS_MAX", "N";
        /// Maximum size of a bucket's idempotency records, in bytes; at least 1024. Beyond it, requests with a
        /// new key are rejected. A record takes about 100 bytes plus the response.
        /// Default: 34359738368 (32 GiB).
        idempotency_bytes_max: u64 = 32 << 30, "KVDB_IDEMPOTENCY_BYTES_MAX", "N", size;
        /// How a script call that arrives at a follower gets to the leader. Default: redirect.
        script_routing: ScriptRouting = ScriptRouting::Redirect, "KVDB_SCRIPT_ROUTING", "HOW";
        /// Maximum size of a value and of a request's body, in bytes. Default: 1048576 (1 MiB).
        value_bytes_max: usize = VALUE_BYTES_MAX, "KVDB_VALUE_BYTES_MAX", "N", size;
        /// Maximum number of requests per second that this node accepts from one client address;
        /// 0: no limit. Default: 0.
        client_requests_per_second: u32 = 0, "KVDB_CLIENT_REQUESTS_PER_SECOND", "N";
        /// Maximum number of requests per second that this node accepts for one bucket; 0: no limit.
        /// Default: 0.
        bucket_requests_per_second: u32 = 0, "KVDB_BUCKET_REQUESTS_PER_SECOND", "N";
        /// With `off`, this node starts no job while it leads. Jobs can still be scheduled and cancelled. Default: on.
        jobs: Toggle = Toggle::On, "KVDB_JOBS", "on|off";
        /// Maximum number of jobs that one bucket starts per second; 0: no limit. Further ones wait. Default: 200.
        bucket_jobs_per_second: u32 = 200, "KVDB_BUCKET_JOBS_PER_SECOND", "N";
        /// Maximum number of steps of a script call: function calls, loop iterations and steps of pattern
        /// matching. Default: 100000000.
        script_fuel: u64 = 100_000_000, "KVDB_SCRIPT_FUEL", "N";
        /// Maximum CPU time of a script call, in milliseconds. Default: 1000.
        script_time_ms: u64 = 1000, "KVDB_SCRIPT_TIME_MS", "MS";
        /// Threshold for logging a script call as slow, in milliseconds. Default: 100.
        script_slow_ms: u64 = 100, "KVDB_SCRIPT_SLOW_MS", "MS";
        /// Maximum memory of a script call, in bytes. Default: 33554432 (32 MiB).
        script_memory_bytes: usize = 32 << 20, "KVDB_SCRIPT_MEMORY_BYTES", "N", size;
        /// Maximum size of what a script call prints, in bytes. Default: 8388608 (8 MiB).
        script_output_bytes: usize = 8 << 20, "KVDB_SCRIPT_OUTPUT_BYTES", "N", size;
        /// Number of threads that run scripts and writes. Scripts that are known to compute for long run on
        /// further threads with a lower priority. Default: the number of processors.
        executor_threads: usize = processors(), "KVDB_EXECUTOR_THREADS", "N";
        /// Time between two heartbeats of the leader, in milliseconds. Default: 100.
        heartbeat_ms: u64 = 100, "KVDB_HEARTBEAT_MS", "MS";
        /// Time for which the nodes keep a silent leader, in milliseconds. Nodes start an election at staggered
        /// times, after 1.5 to 2 times this, or at once if the leader's process is gone.
        /// Default: 800.
        election_ms: u64 = 800, "KVDB_ELECTION_MS", "MS";
        /// Maximum difference between a leader's clock and the median of the voters' clocks, in milliseconds.
        /// Beyond it, the leader stops timestamping writes and hands over leadership. Default: 5000.
        clock_skew_max_ms: u64 = 5000, "KVDB_CLOCK_SKEW_MAX_MS", "MS";
        /// Time to drain connections in a graceful shutdown, in seconds. The node keeps serving requests, but
        /// `/readyz` is 503 meanwhile, so a load balancer sends no more. Choose more than the time that your
        /// load balancer takes to notice. Default: 0.
        drain_seconds: u64 = 0, "KVDB_DRAIN_SECONDS", "SECONDS";
        /// Number of log entries between snapshots. The nodes stagger their snapshots. Default: 200000.
        snapshot_entries: u64 = 200_000, "KVDB_SNAPSHOT_ENTRIES", "N";
        /// Number of log entries that are kept although a snapshot contains them, for followers that were
        /// away and for watches that resume. Default: 200000.
        keep_entries: u64 = 200_000, "KVDB_KEEP_ENTRIES", "N";
        /// Maximum size of the log, in bytes; 0: no limit. Beyond it, the node takes a snapshot and purges
        /// the log to half of this size, even if that keeps fewer entries than `keep-entries`. A node
        /// exceeds it while a follower catches up from a snapshot, or the backup is behind.
        /// Default: 1073741824 (1 GiB).
        log_bytes_max: u64 = 1 << 30, "KVDB_LOG_BYTES_MAX", "N", size;
        /// Maximum speed at which a snapshot is sent, and at which its receiver checks it, in bytes per
        /// second. With 0 there is no limit, but a heavy write load slows the transfer. Default: 0.
        snapshot_bytes_per_second: u64 = 0, "KVDB_SNAPSHOT_BYTES_PER_SECOND", "N", size;
        /// Space that writes leave free on the disk of `data`, in bytes. With less, a node rejects writes until
        /// space is freed. Reads and deletions continue. Default: 134217728 (128 MiB).
        disk_reserve_bytes: u64 = 128 << 20, "KVDB_DISK_RESERVE_BYTES", "N", size;
        /// Hours between scrubs, in which the nodes recompute their digests from the rows and compare
        /// them; 0: never. Default: 24.
        check_hours: u64 = 24, "KVDB_CHECK_HOURS", "HOURS";
        /// Retention of `backup-to` for point-in-time restore, in days; 0: forever. Default: 30.
        backup_keep_days: u64 = 30, "KVDB_BACKUP_KEEP_DAYS", "DAYS";
        /// Format of log lines. Default: text.
        log_format: LogFormat = LogFormat::Text, "KVDB_LOG_FORMAT", "HOW";
        /// Log lines to write: error, warn, info, debug or trace, or `module=level` for one module; several
        /// are separated by commas. A release has no debug and trace lines, a binary of `make build` has.
        /// Default: error,kvdb=info.
        log: String = "error,kvdb=info".to_owned(), "KVDB_LOG", "FILTER";
    }
    switches {
        /// Makes this node a voter as soon as it has caught up, if it joins a cluster. It takes the place of a member
        /// with the same `peer-advertise` that does not answer. Default: false, it stays a learner.
        voter, "KVDB_VOTER";
        /// Lets this node lead only while no other voter can: if it is elected, it hands over. Use it for a node that is
        /// far from the clients. Default: false.
        avoid_leading, "KVDB_AVOID_LEADING";
    }
}

fn processors() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

impl Options {
    /// Reads the text of a configuration file.
    pub fn parse(text: &str) -> Result<Self> {
        toml::from_str(text).map_err(|e| Error::invalid(format!("the configuration file: {e}")))
    }
}

impl Config {
    /// The end of the previous admin key's validity, in milliseconds since 1970.
    pub fn previous_admin_key_until(&self) -> Result<Option<u64>> {
        let Some(text) = &self.previous_admin_key_until else { return Ok(None) };
        let time = text.parse::<jiff::Timestamp>().ok();
        time.and_then(|time| u64::try_from(time.as_millisecond()).ok()).map(Some).ok_or_else(|| {
            Error::invalid(format!(
                "--previous-admin-key-until `{text}`: write a time with its zone, as in 2027-01-31T18:00:00Z"
            ))
        })
    }

    /// The data directory.
    pub fn data(&self) -> &Path {
        self.data.as_deref().unwrap_or(Path::new(""))
    }

    /// The memory for the state, in bytes.
    pub fn state_memory_bytes(&self) -> usize {
        self.state_memory_bytes.unwrap_or_else(|| state_memory(available_memory()))
    }

    /// The size of the changes in memory before they are written to a file, in bytes.
    pub fn write_buffer_bytes(&self) -> usize {
        self.write_buffer_bytes
            .unwrap_or_else(|| (self.state_memory_bytes() / 32).clamp(32 << 20, 128 << 20))
    }

    /// The number of scripts that are known to be long and may run at the same time. If many of them shared
    /// each processor, they would all reach their time limit together, and so would their retries.
    pub fn slow_scripts_max(&self) -> usize {
        self.executor_threads.min(processors()).max(8)
    }

    /// The base URL at which clients reach this node, without a slash at the end.
    pub fn advertise(&self) -> String {
        let scheme = if self.requires_tls() { "https" } else { "http" };
        self.advertise.clone().unwrap_or_else(|| format!("{scheme}://{}", self.listen))
    }

    /// Reads the certificate for clients, if there is one.
    pub fn load_tls(&self) -> Result<Option<Arc<Keys>>> {
        let (Some(cert), Some(key)) = (self.tls_cert.clone(), self.tls_key.clone()) else {
            return Ok(None);
        };
        let files = Files { cert, key, ca: self.tls_client_ca.clone() };
        Keys::for_clients(files, self.tls == Some(TlsMode::Allow)).map(Some)
    }

    /// Reads the certificate for the other nodes, if this node speaks TLS to them.
    pub fn load_peer_tls(&self, node_id: u64) -> Result<Option<Arc<Keys>>> {
        let cert = self.peer_tls_cert.clone().or_else(|| self.tls_cert.clone());
        let key = self.peer_tls_key.clone().or_else(|| self.tls_key.clone());
        let (Some(cert), Some(key), Some(ca)) = (cert, key, self.peer_tls_ca.clone()) else {
            return Ok(None);
        };
        let files = Files { cert, key, ca: Some(ca) };
        Keys::for_peers(files, node_id, self.peer_tls == Some(TlsMode::Allow)).map(Some)
    }

    /// The networks of the trusted proxies.
    pub fn trusted_proxies(&self) -> Result<Vec<IpNet>> {
        let parse = |text: &String| {
            let wrong =
                |remedy: &str| Error::invalid(format!("--trusted-proxies `{text}`: {remedy}"));
            match text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)) {
                Ok(network) if network == network.trunc() => Ok(network),
                // `ip addr` prints this form for a single address.
                Ok(network) => Err(wrong(&format!(
                    "write {} for one proxy, or {} to trust the whole network",
                    network.addr(),
                    network.trunc()
                ))),
                Err(_) => Err(wrong("write an IP address, or a network such as 10.0.0.0/8")),
            }
        };
        self.trusted_proxies.iter().flat_map(|list| &list.0).map(parse).collect()
    }

    /// Returns true if only this machine can reach the port for clients.
    pub fn is_local(&self) -> bool {
        self.listen.rsplit_once(':').is_some_and(|(host, _)| is_loopback(host))
            && self.trusted_proxies().is_ok_and(|proxies| proxies.is_empty())
    }

    /// The addresses to which jobs may send.
    pub fn outbound_allow(&self) -> Result<Allowed> {
        Allowed::parse(self.outbound_allow.as_ref().map_or(&[], |list| &list.0))
    }

    /// The intervals of periodic tasks.
    pub fn intervals(&self) -> Result<Intervals> {
        Intervals::parse(self.task_intervals.as_deref().unwrap_or_default())
    }

    /// Returns true if clients cannot speak plain HTTP.
    pub(super) fn requires_tls(&self) -> bool {
        self.tls_cert.is_some() && self.tls != Some(TlsMode::Allow)
    }

    /// The address at which the other nodes reach this node.
    pub fn peer_advertise(&self) -> &str {
        self.peer_advertise.as_deref().unwrap_or(&self.peer_listen)
    }

    /// Returns true if others can connect to the addresses that this node tells them. `0.0.0.0` means all interfaces, and
    /// is no address of a machine.
    pub fn can_be_reached(&self) -> bool {
        let own_url = self.advertise.is_some() || !is_unspecified(&self.listen);
        own_url && !is_unspecified(self.peer_advertise())
    }

    /// The peer addresses of the cluster's nodes; empty for a cluster of one.
    pub fn join(&self) -> &[String] {
        self.join.as_ref().map_or(&[], |addresses| &addresses.0)
    }
}
