//! The built-in modules `@kvdb/lock`, `@kvdb/queue` and `@kvdb/limit`, and the script that serves them over HTTP.
//!
//! They are ordinary scripts over ordinary keys, with their caller's permissions, and always strict. No stored script can have
//! their names. They never wait: the node that received a request does that, by the conditions in [`keys`].

pub mod keys;

use std::sync::{Arc, LazyLock};

use sha2::{Digest, Sha256};

use super::ScriptCall;
use crate::kv::{Answer, Script, ScriptMode, ScriptName};
use crate::mutant::{self, Mutant};

/// The modules that users may require.
pub(super) const PUBLIC: [&str; 3] = ["@kvdb/limit", "@kvdb/lock", "@kvdb/queue"];

const SOURCES: [(&str, &str); 5] = [
    ("@kvdb/check", include_str!("check.luau")),
    ("@kvdb/http", include_str!("http.luau")),
    ("@kvdb/limit", include_str!("limit.luau")),
    ("@kvdb/lock", include_str!("lock.luau")),
    ("@kvdb/queue", include_str!("queue.luau")),
];

/// Planted bugs: a text of the sources, and its replacement.
const PLANTED: [(Mutant, &str, &str); 4] = [
    (Mutant::LockIgnoresLine, "local held = first == nil or first == key", "local held = true"),
    (
        Mutant::LockCheckAcceptsLost,
        "if first_key(name) ~= key_of(name, token) then",
        "if false then",
    ),
    (Mutant::QueueAckKeepsJob, "return remove(name, leased(name, receipt))", "return ''"),
    (Mutant::QueueAcceptsOldReceipt, " or job.receipt ~= receipt", ""),
];

static SCRIPTS: LazyLock<[(ScriptName, Arc<Script>); 5]> = LazyLock::new(|| {
    SOURCES.map(|(name, source)| {
        let planted = PLANTED.iter().filter(|(bug, ..)| mutant::is(*bug));
        let source = planted
            .fold(source.to_owned(), |source, (_, right, wrong)| source.replace(right, wrong));
        let script = Script {
            version: 0,
            sha256: Sha256::digest(&source).into(),
            mode: ScriptMode::default(),
            source,
        };
        (ScriptName::builtin(name), Arc::new(script))
    })
});

/// Finds a built-in script.
#[must_use]
pub fn find(name: &str) -> Option<&'static (ScriptName, Arc<Script>)> {
    SCRIPTS.iter().find(|(own, _)| own.as_str() == name)
}

/// The script of the endpoints. Its variable `action` is the ID of one, and `name` is the name in the path.
#[must_use]
pub fn http() -> ScriptName {
    ScriptName::builtin("@kvdb/http")
}

/// Returns true for a request that only starts, extends or ends the lease of an existing job or lock.
#[must_use]
pub fn changes_lease(call: &ScriptCall) -> bool {
    is_one_of(call, &["takeFromQueue", "extendInQueue", "nackInQueue", "renewLock"])
}

/// Returns true for a request by the holder of a lease.
#[must_use]
pub fn continues_lease(call: &ScriptCall) -> bool {
    is_one_of(call, &["extendInQueue", "ackInQueue", "nackInQueue", "renewLock", "releaseLock"])
}

fn is_one_of(call: &ScriptCall, actions: &[&str]) -> bool {
    call.name.is_builtin()
        && call.vars.get("action").is_some_and(|own| actions.iter().any(|action| own == action))
}

/// Returns true for a take that found no job, or that a rate limit has denied. It is not recorded: it has changed nothing, and a
/// later attempt with the same idempotency key may succeed.
#[must_use]
pub fn is_empty_take(call: &ScriptCall, answer: &Answer) -> bool {
    let is_denial = || memchr::memmem::find(&answer.body, br#""allowed":false"#).is_some();
    call.name.is_builtin()
        && (answer.status == 204 || is_one_of(call, &["takeFromLimit"]) && is_denial())
}
