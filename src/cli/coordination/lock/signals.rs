//! Catches the signals that `kvdb lock` forwards. tokio's handlers do not tell who has sent one.

#![expect(unsafe_code, reason = "no safe interface reports the sender of a signal")]

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicU32, Ordering};

const CAUGHT: [c_int; 6] =
    [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM, libc::SIGUSR1, libc::SIGUSR2];

/// A bit for each pending signal that the terminal has sent to the whole process group.
static TYPED: AtomicU32 = AtomicU32::new(0);
/// A bit for each other pending signal.
static SENT: AtomicU32 = AtomicU32::new(0);

/// Installs the handler. An ignored signal stays ignored, so that `nohup` applies to the command too.
pub(super) fn catch() {
    type Handler = extern "C" fn(c_int, *mut libc::siginfo_t, *mut c_void);
    // SAFETY: all zeros are a valid `sigaction`, and the handler is async-signal-safe.
    unsafe {
        for signal in CAUGHT {
            let mut action: libc::sigaction = std::mem::zeroed();
            libc::sigaction(signal, std::ptr::null(), &raw mut action);
            if action.sa_sigaction != libc::SIG_IGN {
                action.sa_sigaction = handle as Handler as libc::sighandler_t;
                action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
                libc::sigaction(signal, &raw const action, std::ptr::null_mut());
            }
        }
        // If the caller ignores it, the kernel discards the exit codes of children.
        libc::signal(libc::SIGCHLD, libc::SIG_DFL);
    }
}

extern "C" fn handle(signal: c_int, info: *mut libc::siginfo_t, _: *mut c_void) {
    // SAFETY: with `SA_SIGINFO`, the kernel passes a valid pointer.
    let is_from_kernel = unsafe { (*info).si_code } == super::platform::SI_KERNEL;
    // A hangup may reach only the leader of the session.
    let pending = if is_from_kernel && signal != libc::SIGHUP { &TYPED } else { &SENT };
    pending.fetch_or(1 << signal, Ordering::Relaxed);
}

/// Takes any pending signal.
pub(super) fn take() -> Option<i32> {
    take_from(&SENT).or_else(|| take_from(&TYPED))
}

/// Leaves out Ctrl-C, which the command has got by itself. Many programs take a second one as an order to abort.
pub(super) fn take_to_forward() -> Option<i32> {
    take_from(&SENT)
}

fn take_from(pending: &AtomicU32) -> Option<i32> {
    CAUGHT.into_iter().find(|signal| {
        let bit = 1_u32 << *signal;
        (pending.fetch_and(!bit, Ordering::Relaxed) & bit) != 0
    })
}
