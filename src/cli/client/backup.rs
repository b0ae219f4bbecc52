//! Reads the parts of a backup from a node.

use bytes::{Buf, Bytes, BytesMut};
use kvdb_client::internal::transport::describe;
use kvdb_client::{ClientError, Result};

/// Maximum bytes of a part.
const PART_BYTES_MAX: usize = 128 << 20;

/// An answer that comes in pieces of any size.
pub struct Chunks(pub(super) reqwest::Response);

impl Chunks {
    /// Returns the next piece; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        let piece = self.0.chunk().await;
        piece.map_err(|error| broken(&self.0, describe(&error)))
    }
}

/// The error of an answer that breaks off. Nothing was changed.
fn broken(response: &reqwest::Response, cause: String) -> ClientError {
    let url = response.url().origin().ascii_serialization();
    ClientError::Unreachable { url, cause, tls: None, from_proxy: false }
}

/// Parts that a node sends one after the other.
pub struct Parts {
    response: reqwest::Response,
    arrived: BytesMut,
}

impl Parts {
    pub(super) fn new(response: reqwest::Response) -> Self {
        Parts { response, arrived: BytesMut::new() }
    }

    pub(super) fn url(&self) -> &str {
        self.response.url().as_str()
    }

    /// Returns the next part; `None` at the end. Fails if the answer breaks off before.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            if let Some(length) = self.arrived.get(..4) {
                let length = length.try_into().map_or(0, u32::from_le_bytes) as usize;
                if length > PART_BYTES_MAX {
                    return Err(self.broken("a part that is too large".to_owned()));
                }
                if length == 0 {
                    return Ok(None);
                }
                if self.arrived.len() >= 4 + length {
                    self.arrived.advance(4);
                    return Ok(Some(self.arrived.split_to(length).freeze()));
                }
            }
            match self.response.chunk().await {
                Ok(Some(piece)) => self.arrived.extend_from_slice(&piece),
                Ok(None) => return Err(self.broken("the answer broke off".to_owned())),
                Err(error) => return Err(self.broken(describe(&error))),
            }
        }
    }

    fn broken(&self, cause: String) -> ClientError {
        broken(&self.response, cause)
    }
}
