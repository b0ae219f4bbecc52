//! Reads the lines of a batch, on the node that received it.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::Version;
use http::header::CONTENT_TYPE;
use kvdb_engine::api::data::check_one_line;
use kvdb_engine::api::paths::RESUMABLE;
use kvdb_engine::values::limits::TRANSACTION_BYTES_MAX;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::text::without_bom;

use crate::http::frontend::state::ServerState;
use crate::http::request::body::RequestBody;
use crate::http::request::chunks::Chunks;
use crate::http::request::head::RequestHead;
use crate::http::request::text::is_off;

/// Maximum bytes of a body that is read to its end before the response begins.
const BUFFERED_BYTES_MAX: usize = 64 << 20;
/// Maximum time that the response waits for the first line, to reject a body that is no batch.
const FIRST_LINE_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum time without a call.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval of the checks for timeouts and shutdown.
pub(super) const TICK: Duration = Duration::from_secs(1);

pub(super) fn stopping() -> Error {
    Error::NoLeader("this node stops: send the rest to another".to_owned())
}

pub(super) fn idle() -> Error {
    Error::invalid(format!("no call within {} s", IDLE_TIMEOUT.as_secs()))
}

/// A call to run, or the reason why a line is rejected.
pub(super) type Line = Result<Bytes>;

/// The lines of a request.
pub(super) struct Reader {
    server: Arc<ServerState>,
    head: RequestHead,
    chunks: Chunks,
    lines: Lines,
    /// True until the first line was read. The rate limits have counted it with the request.
    is_first: bool,
    /// True if the client can resume after a line that a limit rejected.
    pub(super) is_resumable: bool,
    /// True once no more lines are read.
    pub(super) is_at_end: bool,
}

impl Reader {
    /// Opens the body. Rejects one that is no batch, or that is too large to be safe.
    pub(super) async fn open(
        server: &Arc<ServerState>,
        head: &RequestHead,
        body: &mut RequestBody,
    ) -> Result<Self> {
        let mut chunks = body.open()?;
        if let Err(error) = prepare(server, head, body.has_length, &mut chunks).await {
            body.close(chunks);
            return Err(error);
        }
        Ok(Reader {
            server: Arc::clone(server),
            head: head.clone(),
            chunks,
            lines: Lines::default(),
            is_first: true,
            is_resumable: head.headers.get(RESUMABLE).is_some_and(|flag| !is_off(flag.as_bytes())),
            is_at_end: false,
        })
    }

    /// Returns the lines that the next chunk completes. To drop the future loses nothing.
    pub(super) async fn next(&mut self) -> Vec<Line> {
        let texts = match self.chunks.next().await {
            Ok(Some(chunk)) => {
                self.lines.push(self.server.admission.count_bytes(self.head.tenant(), chunk))
            }
            Ok(None) => {
                self.is_at_end = true;
                self.lines.finish().map(|last| last.into_iter().collect())
            }
            // The last line may have been cut: it does not run.
            Err(error) => Err(error),
        };
        let texts = match texts {
            Ok(texts) => texts,
            Err(error) => return vec![self.end(error)],
        };
        let mut lines = Vec::with_capacity(texts.len());
        for text in texts {
            let rate = if std::mem::take(&mut self.is_first) {
                None
            } else {
                self.server.rates.count(&self.head)
            };
            match check_one_line(&text).and_then(|()| rate.map_or(Ok(()), |rate| rate.check())) {
                Ok(()) => lines.push(Ok(text)),
                Err(error @ Error::RateLimited { .. }) if !self.is_resumable => {
                    lines.push(Err(error))
                }
                Err(error) => {
                    lines.push(self.end(error));
                    break;
                }
            }
        }
        lines
    }

    /// Reads no more lines. The error is the response to the first one that was not read.
    pub(super) fn end(&mut self, error: Error) -> Line {
        self.is_at_end = true;
        Err(error)
    }
}

async fn prepare(
    server: &ServerState,
    head: &RequestHead,
    has_length: bool,
    chunks: &mut Chunks,
) -> Result<()> {
    let media = head.header(&CONTENT_TYPE).unwrap_or_default();
    if !media.contains("jsonl")
        && !media.contains("ndjson")
        && let Ok(first) = tokio::time::timeout(FIRST_LINE_TIMEOUT, chunks.peek()).await
        && first? != Some(b'{')
    {
        return Err(Error::MethodNotAllowed(
            "upload a script by PUT to its name, try one by POST …/scripts/?dry_run, or send calls as lines of JSON: \
             {\"run\":\"NAME\"}"
                .to_owned(),
        ));
    }
    // Over HTTP/1, proxies and many clients stop sending once the response begins. Go's proxy even discards a part of the
    // body, which joins the halves of different lines.
    let waits = head.origin.hops == 0
        && head.version <= Version::HTTP_11
        && (has_length || head.is_proxied());
    if waits
        && !chunks.read_ahead(BUFFERED_BYTES_MAX, &server.admission, head.tenant()).await?
        && head.is_proxied()
    {
        return Err(Error::TooLarge {
            limit: "a batch through a proxy",
            max: BUFFERED_BYTES_MAX as u64,
        });
    }
    Ok(())
}

/// Cuts a body into lines. Blank ones are left out.
#[derive(Default)]
struct Lines {
    /// The beginning of a line whose end has not arrived.
    begun: BytesMut,
    /// True once a line was seen: a byte order mark stands before the first only.
    has_begun: bool,
}

impl Lines {
    /// Adds a piece of the body, and returns the lines that are complete.
    fn push(&mut self, piece: Bytes) -> Result<Vec<Bytes>> {
        let mut lines = Vec::new();
        let mut rest = piece;
        while let Some(end) = memchr::memchr(b'\n', &rest) {
            let line = rest.split_to(end + 1);
            let line = match self.begun.is_empty() {
                true => line,
                false => {
                    self.begun.extend_from_slice(&line);
                    self.begun.split().freeze()
                }
            };
            lines.extend(self.trim(line));
        }
        self.begun.extend_from_slice(&rest);
        match self.begun.len() > TRANSACTION_BYTES_MAX {
            true => Err(Error::TooLarge { limit: "a line", max: TRANSACTION_BYTES_MAX as u64 }),
            false => Ok(lines),
        }
    }

    /// Returns the last line, if nothing ends it.
    fn finish(&mut self) -> Result<Option<Bytes>> {
        let last = self.begun.split().freeze();
        Ok(self.trim(last))
    }

    fn trim(&mut self, line: Bytes) -> Option<Bytes> {
        let text = if self.has_begun { &line } else { without_bom(&line) };
        let text = text.trim_ascii();
        self.has_begun |= !line.is_empty();
        (!text.is_empty()).then(|| line.slice_ref(text))
    }
}
