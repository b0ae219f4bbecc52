//! Runs Lua scripts: what a script can see, and how it is stopped.
//!
//! Users upload scripts, and the leader runs them on threads that it shares among all users. So every script
//! is treated as hostile. The language is Luau, a Lua that was made for running the code of strangers.
//!
//! **What a script sees.** A script sees the request that called it, the keys of its bucket, and a part of
//! Lua's standard library. All its reads and writes go to one [`Transaction`](crate::transaction::Transaction): it
//! sees its own writes at once, and others see all of them or none. It starts with the permissions of its
//! caller, or of the bucket's owner if it was uploaded so, and can only narrow them (`scope.rs`). Its writes
//! are kept if it ends well with a status below 400, or calls `kvdb.commit()`; otherwise they are discarded.
//! Global variables are new in each call, and everything behind them is frozen: no call can leave anything
//! for the next one.
//!
//! **Why the sandbox is an allow-list.** Luau and mlua bring functions that read files, compile code or get
//! around frozen tables, and a new version may bring more. A list of forbidden functions would miss those
//! that nobody thought of. So `luau/allowed.rs` lists the functions that scripts have, and the sandbox removes all others
//! before the first script runs.
//!
//! **How a script is stopped.** Luau calls us at each function call, loop iteration and step of pattern
//! matching. There we count steps, look at the memory in use, and every few steps ask a [`Watchdog`] for the
//! time (`luau/budget.rs`). This works only if little happens between two steps. Some library functions could work
//! on megabytes in a single step: they are replaced by versions that do it in pieces, count it as many steps,
//! or refuse it (`functions/library.luau`). The compiler cannot be stopped at all, so its work is limited by
//! the length of the source (`luau/compile.rs`).
//!
//! **Any allocation may fail.** That is how the memory limit is enforced. Luau needs some flags to survive it
//! (`luau/flags.rs`), and some methods of mlua do not (`luau/fallible.rs`). The call then ends, and its VM is replaced.
//! `tests/memory.rs` moves the limit through varied scripts.
//!
//! **Why `pcall` cannot catch a limit.** A limit must raise a Lua error, as there is no other way out of
//! running Lua code. `pcall` catches Lua errors, and a script could go on in a loop around it. But the error
//! is also noted in Rust, where no script can change it. From then on, each step and each host function
//! raises it again, so the script gets nowhere. The noted error is the result of the call, whatever the
//! script returns, and its writes are discarded. `kvdb.exit` and `kvdb.abort` end a script in the same way,
//! with an answer in place of the error.
//!
//! **What makes a run deterministic.** The same script gives the same answer and the same writes if the data,
//! the request, the time and the random input are the same. Time stands still during a call. Random numbers follow
//! from that input (`random.rs`). No text contains an address of memory, which would differ from run to run.
//! Three exceptions remain: the time limit, the order of `pairs` over keys that are tables or functions, and
//! weak tables.
//!
//! A [`Vm`] runs one call after the other on its thread. It keeps a machine with all functions registered,
//! the scripts that it has loaded, and modules that no call has changed ([`kept_modules`]). So a call needs little more than a new table of globals. The state
//! of the running call is in one place that all host functions share (`session.rs`).
//!
//! Three concerns of a call are optional. Each has one field in the session, and begins and finishes its own state:
//! [`suspension`] waits for a fetch or a password hash, [`observed`] records the inputs besides rows, and [`secrets`] keeps
//! secrets out of messages. Each [feature](crate::features) has its functions in its own folder.

pub(crate) mod arguments;
pub(crate) mod call;
pub(crate) mod end_checks;
pub(crate) mod functions;
mod hints;
pub(crate) mod host;
mod kept_modules;
pub(crate) mod kind;
mod limits;
mod log;
pub mod luau;
mod messages;
mod modules;
pub(crate) mod numbers;
pub mod observed;
pub(crate) mod outline;
mod profile;
pub(crate) mod random;
mod rejected_writes;
mod rejection;
mod response;
mod returned_errors;
mod scope;
mod secrets;
pub(crate) mod session;

pub mod suspension;
#[cfg(test)]
pub(crate) mod tests;
pub mod tools;
pub(crate) mod value;
mod vm;

pub use call::{
    AppRequest, Field, Handoff, HttpRequest, PreparedCall, REMOTE_ADDR, Report, ScriptCall, Upload,
};
pub use kind::{CallKind, JobContext, Rerun};
pub use limits::{Cost, Limits, Watchdog};
pub(crate) use log::REJECTED_INPUT;
pub use log::WARNING_PREFIX;
pub use modules::is_vendored;
pub use random::Entropy;
pub use rejected_writes::RejectedWrites;
pub use vm::Vm;
