//! The bodies that create named tokens and rotate keys.

use schemars::JsonSchema;
use serde::Serialize;

use crate::values::limits::TTL_SECONDS_MAX;

/// A named token to create.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct NewNamedToken {
    /// The name of its holder, for the audit log.
    #[schemars(regex(pattern = "^[A-Za-z0-9._@-]{1,64}$"))]
    pub name: String,
    /// Its roles and permissions, separated by commas. The roles of a bucket are deploy, logs, jobs, indexes and export.
    /// Those of the cluster are monitor, backup and operate.
    pub permissions: String,
    /// For a token without roles: it is valid for keys that begin with this.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// Seconds until it expires; default: a day.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = TTL_SECONDS_MAX))]
    pub ttl: Option<u64>,
}

/// The rotation of an access key.
#[derive(Clone, Serialize, JsonSchema)]
pub struct KeyRotation {
    /// The key to replace.
    #[schemars(extend("enum" = ["secret", "write", "read"]))]
    pub replace: String,
    /// Its new value.
    #[schemars(length(min = 1))]
    pub with: String,
    /// Seconds for which the previous value stays valid.
    #[schemars(range(min = 1, max = TTL_SECONDS_MAX))]
    pub overlap: u64,
}
