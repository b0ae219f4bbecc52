//! Closes a connection whose client does not read, and sends small answers in one piece.
//!
//! An answer is held in memory until it is sent. A client that never reads would keep it there for ever, so a
//! write fails once the socket has taken no byte for [`WRITE_TIME`]. Reads have limits of their own, in
//! `serve` and `body`.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Maximum time that a write may wait without progress.
pub(crate) const WRITE_TIME: Duration = Duration::from_secs(30);

/// The head and the body of an answer up to this size are copied together. The kernel takes one buffer with less work than
/// two.
const COPIED_BYTES_MAX: usize = 2 << 10;

/// A stream whose writes fail if they make no progress for some time.
pub(crate) struct WriteTimeout<S> {
    stream: S,
    time: Duration,
    /// The end of the current write; set only while it waits.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S> WriteTimeout<S> {
    pub(crate) fn new(stream: S) -> Self {
        WriteTimeout { stream, time: WRITE_TIME, deadline: None }
    }

    /// Passes on the result of a write, or fails if it has waited for too long.
    fn limit_wait<T>(
        &mut self,
        cx: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.deadline = None;
            return written;
        }
        let time = self.time;
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(time)));
        ready!(deadline.as_mut().poll(cx));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client does not read")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.limit_wait(cx, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut copied = [0; COPIED_BYTES_MAX];
        let written = match copy_small(bufs, &mut copied) {
            Some(bytes) => Pin::new(&mut self.stream).poll_write(cx, bytes),
            None => Pin::new(&mut self.stream).poll_write_vectored(cx, bufs),
        };
        self.limit_wait(cx, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Copies buffers into one; `None` if they do not fit.
fn copy_small<'c>(bufs: &[io::IoSlice<'_>], copied: &'c mut [u8]) -> Option<&'c [u8]> {
    let mut end = 0;
    for buf in bufs {
        copied.get_mut(end..end + buf.len())?.copy_from_slice(buf);
        end += buf.len();
    }
    copied.get(..end)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    use super::*;

    const TIME: Duration = Duration::from_millis(300);

    fn with_short_timeout(stream: DuplexStream) -> WriteTimeout<DuplexStream> {
        WriteTimeout { time: TIME, ..WriteTimeout::new(stream) }
    }

    #[tokio::test]
    async fn a_write_fails_if_the_client_never_reads() {
        let (ours, _theirs) = duplex(4);
        let error = with_short_timeout(ours).write_all(b"more than fits").await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn buffers_are_copied_in_order_if_they_fit() {
        let bufs = [b"head".as_slice(), b"", b"body"].map(io::IoSlice::new);
        assert_eq!(copy_small(&bufs, &mut [0; 8]), Some(b"headbody".as_slice()));
        assert_eq!(copy_small(&bufs, &mut [0; 7]), None);
    }

    mod ci {
        use super::*;

        mod alone {
            use super::*;

            #[tokio::test]
            async fn a_slow_reader_gets_the_whole_answer() {
                let (ours, mut theirs) = duplex(1);
                let mut ours = with_short_timeout(ours);
                let written = tokio::spawn(async move { ours.write_all(b"slowly").await.is_ok() });
                for byte in b"slowly" {
                    tokio::time::sleep(TIME / 3).await;
                    assert_eq!(theirs.read_u8().await.unwrap(), *byte);
                }
                assert!(written.await.unwrap());
            }
        }
    }
}
