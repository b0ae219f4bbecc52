//! Reads a list of keys while it arrives.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Method};
use kvdb_client::internal::transport::{Transport, text};
use kvdb_client::{ClientError, Result};
use kvdb_engine::api::paths;
use tokio::time::{Instant, sleep, timeout};

use super::{Chunks, Client, ListOptions};

/// A node that sends nothing for this long counts as gone, as in any other call.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// A node ends a list after this time, so by then each list that has had its place is over.
const PLACE_WAIT_MAX: Duration = Duration::from_secs(600);
const PLACE_PAUSE: Duration = Duration::from_millis(100);
/// This rejection has no reason of its own.
const NO_PLACE: &str = "too many lists are in flight";

/// The response to a request for a list in a format with lines. Dropping it ends the request.
pub struct ListStream {
    /// The revision of all its entries.
    pub revision: Option<u64>,
    /// True if its limit has cut the list.
    pub has_more: bool,
    transport: Transport,
    url: String,
    chunks: Chunks,
    /// The beginning of the next line.
    partial: BytesMut,
}

impl Client {
    /// Begins to list keys. It waits while other lists have all places, because each keeps its place until its end. It
    /// calls `note_wait` before each pause.
    pub async fn open_list(
        &self,
        bucket: &str,
        options: &ListOptions,
        note_wait: impl Fn(),
    ) -> Result<ListStream> {
        let end = Instant::now() + PLACE_WAIT_MAX;
        loop {
            match self.try_open_list(bucket, options).await {
                Err(ClientError::Refused { message, .. })
                    if message.contains(NO_PLACE) && Instant::now() < end =>
                {
                    note_wait();
                    sleep(PLACE_PAUSE).await;
                }
                opened => return opened,
            }
        }
    }

    async fn try_open_list(&self, bucket: &str, options: &ListOptions) -> Result<ListStream> {
        let path = format!("{}?{}", paths::keys(bucket), options.query());
        let opened = timeout(SILENCE_MAX, self.transport.open(self.request(Method::GET, &path)));
        let response = opened.await.map_err(|_| silent(self.transport.url()))??;
        Ok(ListStream {
            revision: revision(response.headers()),
            has_more: response.headers().contains_key(paths::CURSOR),
            transport: self.transport.clone(),
            url: response.url().to_string(),
            chunks: Chunks(response),
            partial: BytesMut::new(),
        })
    }
}

impl ListStream {
    /// Returns one or more whole lines; `None` at the end.
    pub async fn next_lines(&mut self) -> Result<Option<Bytes>> {
        loop {
            let chunk = tokio::select! {
                biased;
                chunk = self.chunks.next() => chunk?,
                _ = timeout(SILENCE_MAX, self.transport.until_silent(&self.url)) => return Err(silent(self.transport.url())),
            };
            let Some(chunk) = chunk else {
                return match self.partial.is_empty() {
                    true => Ok(None),
                    false => Err(unreachable(self.transport.url(), "the list broke off")),
                };
            };
            let before = self.partial.len();
            self.partial.extend_from_slice(&chunk);
            if let Some(end) = memchr::memrchr(b'\n', &chunk) {
                return Ok(Some(self.partial.split_to(before + end + 1).freeze()));
            }
        }
    }
}

/// The revision that a read has seen.
pub(crate) fn revision(headers: &HeaderMap) -> Option<u64> {
    text(headers, paths::REVISION)?.parse().ok()
}

fn silent(url: String) -> ClientError {
    unreachable(url, "the node has stopped responding")
}

fn unreachable(url: String, cause: &str) -> ClientError {
    ClientError::Unreachable { url, cause: cause.to_owned(), tls: None, from_proxy: false }
}
