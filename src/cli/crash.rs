//! Logs a fatal signal, such as a crash in Luau or RocksDB, before it ends the process.
//!
//! The handler runs with a heap that may be corrupt, on a thread that may hold any lock. So it formats its line on the
//! stack and writes it with one system call, past the logger and its filter.

#![expect(unsafe_code, reason = "no safe interface handles these signals")]

use std::ffi::{CStr, c_int};
use std::io::{Cursor, Write};
use std::sync::OnceLock;
use std::time::{SystemTime, UNIX_EPOCH};

use kvdb_node::config::LogFormat;

const SIGNALS: [(c_int, &str); 6] = [
    (libc::SIGABRT, "SIGABRT"),
    (libc::SIGBUS, "SIGBUS"),
    (libc::SIGFPE, "SIGFPE"),
    (libc::SIGILL, "SIGILL"),
    (libc::SIGSEGV, "SIGSEGV"),
    (libc::SIGTRAP, "SIGTRAP"),
];

static FORMAT: OnceLock<LogFormat> = OnceLock::new();

/// Installs the handler.
pub(super) fn log_fatal_signals(format: LogFormat) {
    FORMAT.get_or_init(|| format);
    for (signal, _) in SIGNALS {
        // SAFETY: all zeros are a valid `sigaction`, and the handler is async-signal-safe.
        unsafe {
            let mut action: libc::sigaction = std::mem::zeroed();
            action.sa_sigaction = handle as extern "C" fn(c_int) as libc::sighandler_t;
            // Rust gives each thread an alternate stack, on which a stack overflow can be logged.
            action.sa_flags = libc::SA_ONSTACK | libc::SA_RESETHAND | libc::SA_NODEFER;
            libc::sigaction(signal, &raw const action, std::ptr::null_mut());
        }
    }
}

extern "C" fn handle(signal: c_int) {
    let mut thread = [0; 64];
    // SAFETY: the buffer has this length. For the calling thread, this is one system call.
    unsafe {
        libc::pthread_getname_np(libc::pthread_self(), thread.as_mut_ptr().cast(), thread.len())
    };
    let thread =
        CStr::from_bytes_until_nul(&thread).unwrap_or_default().to_str().unwrap_or_default();
    let name = SIGNALS.iter().find(|(known, _)| *known == signal).map_or("", |(_, name)| name);
    let time = humantime::format_rfc3339_micros(SystemTime::now().max(UNIX_EPOCH));
    let mut line = Cursor::new([0; 256]);
    let _ = match FORMAT.get() {
        Some(LogFormat::Json) => writeln!(
            line,
            r#"{{"timestamp":"{time}","level":"ERROR","fields":{{"message":"fatal signal","signal":"{name}","thread":{thread:?}}},"target":"kvdb::crash"}}"#
        ),
        _ => writeln!(
            line,
            "{time} ERROR kvdb::crash: fatal signal signal={name:?} thread={thread:?}"
        ),
    };
    // SAFETY: the cursor's position is within its buffer.
    unsafe {
        libc::write(libc::STDERR_FILENO, line.get_ref().as_ptr().cast(), line.position() as usize);
        // The default action is back: it keeps the exit status and the core dump.
        libc::raise(signal);
        // Process 1 of a container ignores a signal from itself.
        libc::_exit(128 + signal);
    }
}
