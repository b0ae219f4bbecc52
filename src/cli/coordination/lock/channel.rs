//! The socket between `kvdb lock` and its supervisor, and the clock that they share.

use std::io::{self, ErrorKind, Read, Write};
use std::os::fd::{FromRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use rustix::io::{FdFlags, fcntl_setfd};
use rustix::time::clock_gettime;

use super::platform::BOOT_CLOCK;

/// Both processes poll, because a timer would not count a suspension. It is far below the margin of the shortest lease.
pub(super) const POLL: Duration = Duration::from_millis(20);

/// The time since boot, including suspensions.
pub(super) fn now() -> Duration {
    let time = clock_gettime(BOOT_CLOCK);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Message {
    /// The lease is valid until this time of [`now`].
    Deadline(Duration),
    /// Forward this signal to the command.
    Signal(i32),
    /// The supervisor ends the command because of the deadline.
    Lost,
    /// The other process has exited.
    Closed,
}

/// One end. It never blocks, because the other process may be stopped.
pub(super) struct Channel(UnixStream);

impl Channel {
    /// Also returns the other end, which the next child process inherits.
    pub(super) fn pair() -> io::Result<(Self, UnixStream)> {
        let (own, other) = UnixStream::pair()?;
        own.set_nonblocking(true)?;
        other.set_nonblocking(true)?;
        fcntl_setfd(&other, FdFlags::empty())?;
        Ok((Channel(own), other))
    }

    /// Takes over the inherited end, and keeps it from the command.
    #[expect(unsafe_code, reason = "no safe interface takes over an inherited descriptor")]
    pub(super) fn inherited(descriptor: RawFd) -> io::Result<Self> {
        std::fs::symlink_metadata(format!("/proc/self/fd/{descriptor}"))?;
        // SAFETY: it is open, and this process has not yet opened or taken over any descriptor.
        let socket = unsafe { UnixStream::from_raw_fd(descriptor) };
        fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
        Ok(Channel(socket))
    }

    /// A message that cannot be sent is dropped: without new deadlines, the command only ends earlier.
    pub(super) fn send(&self, message: Message) {
        let (kind, number) = match message {
            Message::Deadline(time) => (b'D', time.as_millis() as u64),
            Message::Signal(signal) => (b'S', signal as u64),
            Message::Lost => (b'L', 0),
            Message::Closed => (b'C', 0),
        };
        // So small a write is never split.
        let _ = (&self.0).write_all(&[&[kind][..], &number.to_le_bytes()[..]].concat());
    }

    /// Returns the next message, if one has arrived.
    pub(super) fn receive(&self) -> Option<Message> {
        let mut bytes = [0_u8; 9];
        if let Err(error) = (&self.0).read_exact(&mut bytes) {
            return (error.kind() != ErrorKind::WouldBlock).then_some(Message::Closed);
        }
        let [kind, number @ ..] = bytes;
        let number = u64::from_le_bytes(number);
        Some(match kind {
            b'D' => Message::Deadline(Duration::from_millis(number)),
            b'S' => Message::Signal(number as i32),
            b'L' => Message::Lost,
            _ => Message::Closed,
        })
    }
}
