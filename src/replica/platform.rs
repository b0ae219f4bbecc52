//! The server's calls that need Linux. They do nothing on macOS, which is only for development.

#![cfg_attr(not(target_os = "linux"), allow(unused_variables))]

use std::io;
use std::time::Duration;

use reqwest::ClientBuilder;
use tokio::net::TcpStream;

/// Makes the kernel close the connection if sent data stays unacknowledged for this long.
pub fn set_tcp_user_timeout(stream: &TcpStream, time: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(stream).set_tcp_user_timeout(Some(time))?;
    Ok(())
}

/// Applies [`set_tcp_user_timeout`] to each connection of a client.
pub(crate) fn with_tcp_user_timeout(client: ClientBuilder, time: Duration) -> ClientBuilder {
    #[cfg(target_os = "linux")]
    return client.tcp_user_timeout(time);
    #[cfg(not(target_os = "linux"))]
    client
}

/// Adds to the nice value of this thread. On other systems, the call would slow down the whole process.
pub(crate) fn nice_thread(nice: i32) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::process::nice(nice)?;
    Ok(())
}

/// The voluntary context switches of this thread.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "rustix has no `getrusage`")]
pub(crate) fn times_blocked() -> libc::c_long {
    // SAFETY: the structure holds only integers, and the call writes nothing else.
    unsafe {
        let mut usage = std::mem::zeroed();
        libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage);
        usage.ru_nvcsw
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn times_blocked() -> libc::c_long {
    0
}

pub(crate) fn describe_process_metrics() {
    #[cfg(target_os = "linux")]
    metrics_process::Collector::default().describe();
}

pub(crate) fn collect_process_metrics() {
    #[cfg(target_os = "linux")]
    metrics_process::Collector::default().collect();
}
