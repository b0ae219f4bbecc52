//! The leader's end of a stream.

use std::collections::HashMap;
use std::convert::Infallible;

use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use futures::StreamExt;
use kvdb_rows::encoding::encode_with_length;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio_stream::wrappers::ReceiverStream;

use super::message::{Downstream, Request, Response, Upstream};
use crate::peer::forward::ForwardTarget;
use crate::peer::frame::Frames;

/// Bytes of responses from which a batch is full.
const BATCH_BYTES: usize = 256 << 10;

/// Runs the requests of a stream on the clients' runtime, and returns the stream of their responses.
pub fn serve_stream(target: ForwardTarget, clients: &Handle, requests: Body) -> Body {
    let (batches, taken) = mpsc::channel(1);
    let requests = Frames::new("forwarded request", requests.into_data_stream());
    clients.spawn(serve(target, requests, batches));
    Body::from_stream(ReceiverStream::new(taken).map(Ok::<_, Infallible>))
}

/// The requests of a stream that have no response yet. The follower limits their number.
#[derive(Default)]
struct Running {
    tasks: JoinSet<(u64, Vec<u8>)>,
    aborts: HashMap<u64, AbortHandle>,
    batch: Vec<u8>,
}

impl Running {
    fn collect(&mut self, ended: Result<(u64, Vec<u8>), JoinError>) {
        if let Ok((id, frame)) = ended {
            self.aborts.remove(&id);
            self.batch.extend_from_slice(&frame);
        }
    }
}

/// Returns when the follower ends the stream. It waits for nothing then, so running requests are cancelled.
async fn serve(
    target: ForwardTarget,
    mut requests: Frames<BodyDataStream, Upstream>,
    batches: mpsc::Sender<Bytes>,
) {
    let mut running = Running::default();
    loop {
        tokio::select! {
            biased;
            slot = batches.reserve(), if !running.batch.is_empty() => {
                let Ok(slot) = slot else { return };
                // The other requests of the same commit finish meanwhile.
                tokio::task::yield_now().await;
                while running.batch.len() < BATCH_BYTES
                    && let Some(ended) = running.tasks.try_join_next()
                {
                    running.collect(ended);
                }
                slot.send(std::mem::take(&mut running.batch).into());
            }
            Some(ended) = running.tasks.join_next(), if running.batch.is_empty() => running.collect(ended),
            message = requests.next() => match message {
                Some(Ok(Upstream::Request(id, request))) => {
                    let abort = running.tasks.spawn(run(target.clone(), id, request));
                    running.aborts.insert(id, abort);
                }
                Some(Ok(Upstream::Cancel(id))) => running.aborts.remove(&id).iter().for_each(AbortHandle::abort),
                Some(Err(_)) | None => return,
            },
        }
    }
}

async fn run(target: ForwardTarget, id: u64, request: Request) -> (u64, Vec<u8>) {
    let response = match request.unpack() {
        Some(request) => target(request).await.ok().map(Response::pack),
        None => None,
    };
    let encode = |response| encode_with_length::<Downstream>(&(id, response));
    (id, encode(response).or_else(|_| encode(None)).unwrap_or_default())
}
