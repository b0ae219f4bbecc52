//! The load that buckets, scripts and routes put on the nodes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The counts of all nodes that have responded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Usage {
    /// The counts by node. A node counts from its start, so subtract two responses to get rates.
    pub rows: Vec<UsageRow>,
    /// The nodes that have responded.
    pub nodes: Vec<u64>,
    /// True if a node did not respond.
    pub partial: bool,
}

/// The counts of a bucket, a script or a route on the node that has served its requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UsageRow {
    /// The ID of the node.
    pub node: u64,
    /// `bucket`, `script` or `route`.
    pub kind: String,
    /// The name, or the route's pattern.
    pub name: String,
    /// All requests, including the next three kinds. Each line of a batch counts.
    pub requests: u64,
    /// Responses with a status from 400 on, except 429 and 503.
    pub errors: u64,
    /// Responses with 429 or 503.
    pub rejected: u64,
    /// Requests whose client left before the response.
    pub abandoned: u64,
    /// Microseconds that writes and scripts waited in a queue before they ran.
    pub waiting_us: u64,
    /// Microseconds that writes, scripts and jobs ran.
    pub running_us: u64,
    /// Bytes of request bodies of a known length.
    pub bytes_in: u64,
    /// Bytes of response bodies of a known length.
    pub bytes_out: u64,
    /// Bytes of a bucket's large requests and responses that are in memory now.
    #[serde(default)]
    pub held_bytes: u64,
    /// The bucket's open connections.
    #[serde(default)]
    pub connections: u64,
    /// Its open watches, and its requests that wait for a lock or a job.
    #[serde(default)]
    pub watches: u64,
}
