//! The parameters of the endpoints of locks, queues and rate limits.

use crate::api::parameters::parameters;

/// Maximum time that a request waits for a lock or a job.
pub const WAIT_SECONDS_MAX: u64 = 300;

const QUEUE_ID_PATTERN: &str = r"^[^\x00-\x1f\x7f]{1,128}$";

parameters! {
    LEASE: query "lease" as "ttl", Positive(86_400), "Seconds until the lease ends; default: 15 for a lock, 30 for a job";
    PATIENCE: query "patience" as "wait", Seconds(WAIT_SECONDS_MAX), "Seconds to wait; default: 0";
    LOCK_TOKEN: query "lockToken" as "token", RequiredInteger((1 << 53) - 1), "The token that `acquire` or `join` has returned";
    AFTER_TOKEN: query "after", Integer(u64::MAX), "Wait until the holder has another token than this; default: 0, for no holder";
    RECEIPT: query "receipt", RequiredText, "The receipt that `take` has returned";
    DELAY: query "delay", Seconds(366 * 86_400), "Seconds until the job is due; default: 0";
    ATTEMPTS: query "attempts", Positive(1000), "The number of takes after which the job becomes a dead letter; default: 5";
    OWN_ID: query "ownId" as "id", Pattern(QUEUE_ID_PATTERN), "The job's ID; nothing is added while the queue has such a job";
    CANCELLED_ID: query "cancelledId" as "id", RequiredPattern(QUEUE_ID_PATTERN), "The ID of the job";
    DEAD_ID: query "deadId" as "id", Pattern(QUEUE_ID_PATTERN), "Only the dead letter with this ID";
    BACKOFF: query "backoff", Seconds(366 * 86_400), "Seconds that the job waits after its first failure, doubled after each further one; default: 0";
    ERROR: query "error", Text, "The cause of the failure; a dead letter keeps its first 1000 bytes";
    CLIENT: query "client", Pattern(r"^[\s\S]{0,256}$"), "The caller's host and process, for the lock's line";
    COUNTS: query "counts", Flag, "Include the counts of each queue";
    RATE: query "rate" as "limit", RequiredInteger(1_000_000_000), "The amount that is allowed in each period, and at once";
    PERIOD: query "per", RequiredSeconds(366 * 86_400), "The period in seconds";
    COST: query "cost", Integer(1_000_000_000), "The amount to take; default: 1";
}
