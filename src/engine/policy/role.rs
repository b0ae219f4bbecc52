//! Roles: the parts of an owner's or an administrator's work that a named token may do.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A role. bincode stores its position, so new ones go at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Role {
    /// Changes the scripts, files, secrets and indexes of a bucket. Its code runs as the owner.
    Deploy,
    /// Reads the logs and failures of scripts.
    Logs,
    /// Reads, retries, cancels and pauses jobs.
    Jobs,
    /// Creates, verifies and drops indexes.
    Indexes,
    /// Exports the bucket, and reads its code.
    Export,
    /// Lists buckets and hosts, and reads their load.
    Monitor,
    /// Copies all data for a backup.
    Backup,
    /// Promotes and removes members, moves leadership, and starts maintenance.
    Operate,
}

impl Role {
    /// The roles within a bucket.
    pub const OF_BUCKET: &[Role] =
        &[Role::Deploy, Role::Logs, Role::Jobs, Role::Indexes, Role::Export];
    /// The roles within the cluster.
    pub const OF_CLUSTER: &[Role] = &[Role::Monitor, Role::Backup, Role::Operate];

    /// The roles that may change or start code. Operations check these lists, and the endpoint table shows them.
    pub const FOR_CODE: &[Role] = &[Role::Deploy];
    /// The roles that may change existing jobs.
    pub const FOR_JOBS: &[Role] = &[Role::Jobs];
    /// The roles that may manage indexes.
    pub const FOR_INDEXES: &[Role] = &[Role::Deploy, Role::Indexes];

    /// The word for it in a list of permissions.
    pub fn as_str(self) -> &'static str {
        match self {
            Role::Deploy => "deploy",
            Role::Logs => "logs",
            Role::Jobs => "jobs",
            Role::Indexes => "indexes",
            Role::Export => "export",
            Role::Monitor => "monitor",
            Role::Backup => "backup",
            Role::Operate => "operate",
        }
    }

    /// The inverse of [`Role::as_str`].
    pub fn parse(word: &str) -> Option<Self> {
        Role::OF_BUCKET.iter().chain(Role::OF_CLUSTER).copied().find(|role| role.as_str() == word)
    }

    /// Returns the roles that are in both lists, as in "`deploy` or `logs`"; `None` if there is none.
    pub fn alternatives(roles: &[Role], among: &[Role]) -> Option<String> {
        let roles = roles.iter().filter(|role| among.contains(role));
        let words: Vec<_> = roles.map(|role| format!("`{role}`")).collect();
        Some(words.join(" or ")).filter(|text| !text.is_empty())
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
