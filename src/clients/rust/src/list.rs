//! Lists of keys, read in pages.

use std::collections::VecDeque;

use bytes::Bytes;
use http::Method;
use serde_json::value::RawValue;

use crate::client::Bucket;
use crate::error::Result;
use crate::paths;
use crate::retry::Retry;
use crate::transport::{Response, text};
use crate::wire::item_bytes;

const PAGE_SIZE: usize = 1000;

/// Options of [`Bucket::list`].
#[derive(Clone, Debug, Default)]
pub struct ListOptions {
    /// Only keys from this one on.
    pub start: Option<Bytes>,
    /// Only keys before this one.
    pub end: Option<Bytes>,
    /// Include the values.
    pub values: bool,
    /// From the last key to the first.
    pub reverse: bool,
    /// Maximum number of keys.
    pub limit: Option<usize>,
    /// Maximum number of keys in one request; by default 1,000.
    pub page_size: Option<usize>,
}

/// A listed key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// Its value, with [`ListOptions::values`].
    pub value: Option<Bytes>,
}

/// A list in progress. Each page shows its own revision of the bucket.
#[derive(Debug)]
pub struct List {
    bucket: Bucket,
    query: String,
    page_size: usize,
    /// The number of keys that may still be requested.
    left: usize,
    cursor: Option<String>,
    page: VecDeque<Entry>,
}

impl Bucket {
    /// Lists the keys with a prefix, in byte order.
    #[must_use]
    pub fn list(&self, prefix: impl AsRef<[u8]>, options: &ListOptions) -> List {
        let mut query = format!("prefix={}", paths::parameter(prefix.as_ref()));
        for (name, bound) in [("start", &options.start), ("end", &options.end)] {
            query.extend(bound.iter().map(|key| format!("&{name}={}", paths::parameter(key))));
        }
        query += &format!("&values={}&reverse={}", options.values, options.reverse);
        List {
            bucket: self.clone(),
            query,
            page_size: options.page_size.unwrap_or(PAGE_SIZE).max(1),
            left: options.limit.unwrap_or(usize::MAX),
            cursor: None,
            page: VecDeque::new(),
        }
    }

    /// Reads one page. A proxy can cut a body off without an error, so an unreadable one is read again.
    pub(crate) async fn page(&self, query: &str) -> Result<(Vec<Entry>, Response)> {
        let request = self.request(Method::GET, &format!("/?format=json&{query}"))?;
        let retry = Retry::default();
        loop {
            let response = self.transport.call(request.clone()).await?;
            let error = match entries(&response.body) {
                Ok(entries) => return Ok((entries, response)),
                Err(error) => self.transport.malformed(error),
            };
            if !retry.pause().await {
                return Err(error);
            }
        }
    }
}

impl List {
    /// Returns the next key; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Entry>> {
        while self.page.is_empty() && self.left > 0 {
            let mut query = format!("{}&limit={}", self.query, self.left.min(self.page_size));
            if let Some(cursor) = &self.cursor {
                query += &format!("&{}", paths::pair("cursor", cursor));
            }
            let (entries, response) = self.bucket.page(&query).await?;
            self.cursor = text(&response.headers, paths::CURSOR).map(str::to_owned);
            self.left = match self.cursor {
                Some(_) => self.left.saturating_sub(entries.len()),
                None => 0,
            };
            self.page = entries.into();
        }
        Ok(self.page.pop_front())
    }

    /// Reads all remaining keys.
    pub async fn collect(mut self) -> Result<Vec<Entry>> {
        let mut entries = Vec::new();
        while let Some(entry) = self.next().await? {
            entries.push(entry);
        }
        Ok(entries)
    }
}

fn entries(json: &[u8]) -> serde_json::Result<Vec<Entry>> {
    serde_json::from_slice::<Vec<&RawValue>>(json)?.into_iter().map(entry).collect()
}

/// Reads `KEY` or `[KEY,VALUE]`.
fn entry(item: &RawValue) -> serde_json::Result<Entry> {
    if !item.get().starts_with('[') {
        return Ok(Entry { key: item_bytes(item)?, value: None });
    }
    let (key, value): (&RawValue, &RawValue) = serde_json::from_str(item.get())?;
    Ok(Entry { key: item_bytes(key)?, value: Some(item_bytes(value)?) })
}
