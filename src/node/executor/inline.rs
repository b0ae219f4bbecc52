//! Runs a short read-only call on the thread that has received it.
//!
//! Handing a call to a reader thread and back takes two wakeups, which cost more than a short call does. But the receiving
//! thread also serves other clients, so a call gets very little time and memory there. If it fails for any reason, it has had
//! no effect, and a reader thread runs it again with the real limits.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use kvdb_engine::script::{Limits, PreparedCall, Report, Vm, Watchdog};
use kvdb_engine::transaction::Transaction;
use kvdb_replica::storage::{DiskSpeed, memory_only};
use kvdb_rows::error::{Error, Result};

use super::pool::time_limit::TimeLimit;

/// The CPU time of a call.
const TIME_MAX: Duration = Duration::from_micros(300);
/// Its time by the clock, which includes waiting for the disk or for a core.
const WALL_TIME_MAX: Duration = Duration::from_millis(10);
/// Its memory. This also bounds the operations that cannot be interrupted, such as a concatenation.
const MEMORY_BYTES_MAX: usize = 1 << 20;
/// Its steps. This rejects in advance what is charged in advance, such as a signature.
const FUEL_MAX: u64 = 15_000;
/// After a failure, the thread leaves all calls to the readers for this long, so that failures waste little of its time.
const PAUSE: Duration = Duration::from_millis(20);
/// The pause doubles with each further failure in a row, up to this.
const PAUSE_MAX: Duration = Duration::from_millis(320);

thread_local! {
    static RUNNER: RefCell<Option<Runner>> = const { RefCell::new(None) };
}

struct Runner {
    /// Those of the node. In tests, a thread can serve several nodes.
    limits: Limits,
    vm: Vm,
    paused_until: Instant,
    next_pause: Duration,
}

impl Runner {
    fn new(limits: &Limits) -> Result<Self> {
        let vm = Vm::without_compiler(Limits {
            fuel: limits.fuel.min(FUEL_MAX),
            memory_bytes: limits.memory_bytes.min(MEMORY_BYTES_MAX),
            output_bytes: limits.output_bytes.min(MEMORY_BYTES_MAX),
            ..limits.clone()
        })?;
        Ok(Runner { limits: limits.clone(), vm, paused_until: Instant::now(), next_pause: PAUSE })
    }
}

struct ShortTime(TimeLimit);

impl Watchdog for ShortTime {
    fn check(&self) -> Result<()> {
        let elapsed = self.0.elapsed();
        self.0.check_at(elapsed)?;
        match elapsed > TIME_MAX && (elapsed > WALL_TIME_MAX || self.0.computed() > TIME_MAX) {
            true => Err(Error::Overloaded("the call needs a reader thread".to_owned())),
            false => Ok(()),
        }
    }
}

/// The result of an attempt.
pub(super) enum Attempt {
    /// The call has succeeded, in this time.
    Done(Report, Duration),
    /// A reader thread must run it, on this transaction.
    Deferred(Transaction),
    /// The call needs rows from the disk.
    Missed(Transaction),
}

/// Tries a call on this thread. The transaction must forbid writes.
pub(super) fn attempt(
    limits: &Limits,
    call: &PreparedCall,
    txn: Transaction,
    waits_for_disk: bool,
) -> Attempt {
    RUNNER.with_borrow_mut(|runner| {
        if runner.as_ref().is_none_or(|runner| runner.limits != *limits) {
            *runner = Runner::new(limits).ok();
        }
        let begun = Instant::now();
        let Some(runner) = runner.as_mut().filter(|runner| runner.paused_until <= begun) else {
            return Attempt::Deferred(txn);
        };
        let reads = txn.reads;
        let run = || runner.vm.run(call, txn, Rc::new(ShortTime(TimeLimit::start(limits))));
        let (mut report, has_missed) =
            if waits_for_disk { (run(), false) } else { memory_only(run) };
        if has_missed {
            report.txn.reads = reads;
            return Attempt::Missed(*report.txn);
        }
        if report.result.is_ok() {
            runner.next_pause = PAUSE;
            return Attempt::Done(report, begun.elapsed());
        }
        runner.paused_until = Instant::now() + runner.next_pause;
        runner.next_pause = PAUSE_MAX.min(2 * runner.next_pause);
        // The second run has the same limit on reads as the first.
        report.txn.reads = reads;
        Attempt::Deferred(*report.txn)
    })
}

/// Tries a call that has missed a row on a thread of the disk pool.
pub(super) fn attempt_from_disk(
    vm: &mut Option<Vm>,
    speed: DiskSpeed,
    limits: &Limits,
    call: &PreparedCall,
    txn: Transaction,
) -> Attempt {
    *vm = vm.take().or_else(|| Vm::new(limits.clone()).ok());
    let Some(vm) = vm else { return Attempt::Deferred(txn) };
    let (reads, begun) = (txn.reads, Instant::now());
    let mut report = vm.run(call, txn, Rc::new(TimeLimit::for_disk_thread(limits, speed)));
    if report.result.is_ok() {
        return Attempt::Done(report, begun.elapsed());
    }
    report.txn.reads = reads;
    Attempt::Deferred(*report.txn)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvdb_engine::policy::permission::Grant;
    use kvdb_engine::script::{self, ScriptCall};
    use kvdb_engine::transaction::overlay::Overlay;
    use kvdb_rows::kv::memory::MemoryStore;
    use kvdb_rows::kv::{BucketId, Script, ScriptName};
    use sha2::{Digest, Sha256};

    use super::*;

    /// Returns the response if the call has run on this thread.
    fn run(source: &str, is_compiled: bool) -> Option<String> {
        let name = ScriptName::parse("s").unwrap();
        is_compiled.then(|| script::luau::compile::check(&name, source).unwrap());
        let (sha256, source) = (Sha256::digest(source).into(), source.to_owned());
        let call = PreparedCall {
            call: ScriptCall::new(name, Default::default(), Default::default()),
            script: Arc::new(Script { version: 1, sha256, mode: Default::default(), source }),
            grant: Grant::owner(),
            seed: 0,
            is_private: false,
        };
        let mut txn =
            Transaction::new(Arc::new(MemoryStore::default()), BucketId(1), Overlay::default(), 0);
        txn.forbid_writes();
        match attempt(&Limits::TOOLS, &call, txn, false) {
            Attempt::Done(report, _) => {
                Some(String::from_utf8(report.result.unwrap().body.into()).unwrap())
            }
            Attempt::Deferred(txn) | Attempt::Missed(txn) => {
                assert_eq!(txn.reads, 0);
                None
            }
        }
    }

    fn pause_for(time: Duration) {
        RUNNER.with_borrow_mut(|runner| {
            runner.as_mut().unwrap().paused_until = Instant::now() + time
        });
    }

    #[test]
    fn only_a_short_call_of_a_compiled_script_runs_here() {
        let short = "kvdb.print(left) left = 1";
        assert_eq!(run("kvdb.print('never compiled')", false), None);
        for long in [
            "kvdb.get('k') while true do pcall(function() while true do end end) end",
            "kvdb.get('k') kvdb.print(#string.rep('x', 2^21))",
            "kvdb.jwt.sign({}, {algorithm = 'HS256', key = 'k', ttl = 1})",
            "error('it fails')",
        ] {
            pause_for(Duration::ZERO);
            assert_eq!(run(short, true).as_deref(), Some("nil"));
            let before = Instant::now();
            assert_eq!(run(long, true), None, "{long}");
            assert!(
                RUNNER.with_borrow(|runner| runner.as_ref().unwrap().paused_until)
                    >= before + PAUSE
            );
        }
        pause_for(Duration::from_secs(3600));
        assert_eq!(run(short, true), None);
    }

    #[test]
    fn the_pause_grows_with_failures_in_a_row() {
        run("error('it fails')", true);
        let pauses = [false, false, false, false, true].map(|succeeds| {
            pause_for(Duration::ZERO);
            run(if succeeds { "" } else { "error('it fails')" }, true);
            RUNNER.with_borrow(|runner| runner.as_ref().unwrap().next_pause.as_millis())
        });
        assert_eq!(pauses, [80, 160, 320, 320, 20]);
    }

    #[test]
    fn a_call_gets_little_cpu_time() {
        let time = ShortTime(TimeLimit::start(&Limits::TOOLS));
        while time.0.computed() <= TIME_MAX && time.check().is_ok() {}
        assert!(matches!(time.check(), Err(Error::Overloaded(_))));
    }
}
