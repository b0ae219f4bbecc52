//! Lists a queue's dead letters, and sends them back.

use bytes::Bytes;
use serde::Deserialize;

use crate::error::Result;
use crate::paths;
use crate::queue::{Queue, id_pair};

/// A job that has used up its attempts. An old one may have only its ID and payload.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeadLetter {
    /// The job's ID.
    pub id: String,
    /// Its payload.
    pub payload: Bytes,
    /// The error of its last attempt.
    pub error: Option<String>,
    /// The time of its last failure, in milliseconds since 1970.
    pub failed_at: Option<u64>,
    /// The number of its attempts.
    pub attempts: Option<u32>,
}

/// The dead letters of a queue, which are read a page at a time.
#[derive(Debug)]
pub struct DeadLetters {
    queue: Queue,
    page: std::vec::IntoIter<Listed>,
    /// The query of the next page, if there is one.
    query: Option<String>,
}

#[derive(Debug, Deserialize)]
struct Listed {
    id: String,
    #[serde(default)]
    payload: String,
    payload_base64: Option<String>,
    error: Option<String>,
    failed_at: Option<u64>,
    attempts: Option<u32>,
}

#[derive(Deserialize)]
struct Page {
    jobs: Vec<Listed>,
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct Redriven {
    redriven: u64,
    cursor: Option<String>,
}

impl Queue {
    /// Lists the dead letters.
    #[must_use]
    pub fn dead_letters(&self) -> DeadLetters {
        DeadLetters {
            queue: self.clone(),
            page: Vec::new().into_iter(),
            query: Some(String::new()),
        }
    }

    /// Sends a dead letter back with fresh attempts. Returns false if none was sent.
    pub async fn redrive(&self, id: &str) -> Result<bool> {
        let action = format!("/redrive?{}", id_pair(id)?);
        Ok(self.write::<Redriven>(&action, Bytes::new()).await?.redriven > 0)
    }

    /// Sends all dead letters back, except those that a push has replaced, and returns their number. After an error, some may have been sent.
    pub async fn redrive_all(&self) -> Result<u64> {
        let (mut total, mut next) = (0, Some(String::new()));
        while let Some(query) = next {
            let Redriven { redriven, cursor } =
                self.write(&format!("/redrive{query}"), Bytes::new()).await?;
            (total, next) = (total + redriven, cursor.as_deref().map(query_after));
        }
        Ok(total)
    }
}

impl DeadLetters {
    /// Returns the next dead letter; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<DeadLetter>> {
        loop {
            if let Some(listed) = self.page.next() {
                let Listed { id, payload, payload_base64, error, failed_at, attempts } = listed;
                let payload = self.queue.payload(payload, payload_base64)?;
                return Ok(Some(DeadLetter { id, payload, error, failed_at, attempts }));
            }
            let Some(query) = &self.query else { return Ok(None) };
            let Page { jobs, cursor } = self.queue.read(&format!("/dead{query}")).await?;
            (self.page, self.query) = (jobs.into_iter(), cursor.as_deref().map(query_after));
        }
    }
}

fn query_after(cursor: &str) -> String {
    format!("?{}", paths::pair("cursor", cursor))
}
