//! Sends the frames of a live query over a WebSocket.

use std::pin::pin;
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use futures::{SinkExt, Stream, StreamExt};
use http::header::{CONNECTION, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use http::{HeaderValue, StatusCode};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kvdb_rows::error::{Error, Result};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::frame::{CloseFrame, Frame};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Message};

use crate::http::request::websocket::{Handshake, PROTOCOL, Upgrade};

/// Maximum bytes of a client's message. It has nothing to send but pings and its close.
const RECEIVED_BYTES_MAX: usize = 256;
/// Maximum bytes of a frame. The library's write buffer never shrinks, so a long message is sent in several.
const FRAME_BYTES_MAX: usize = 8 << 10;
/// Maximum wait for the client to confirm the close.
const CLOSE_TIME: Duration = Duration::from_secs(1);

type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// Returns the response that completes the handshake, and starts the task that sends the messages afterwards.
pub(super) fn accept(
    handshake: &Handshake,
    messages: impl Stream<Item = Bytes> + Send + 'static,
) -> Result<Response> {
    let accept = HeaderValue::from_bytes(derive_accept_key(handshake.key.as_bytes()).as_bytes())
        .map_err(|e| Error::Internal(format!("a WebSocket's key: {e}")))?;
    let mut response = Response::default();
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().extend([
        (CONNECTION, HeaderValue::from_static("upgrade")),
        (UPGRADE, HeaderValue::from_static("websocket")),
        (SEC_WEBSOCKET_ACCEPT, accept),
        (SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL)),
    ]);
    let Upgrade { on_upgrade, connection } = handshake.upgrade.clone();
    tokio::spawn(async move {
        let _connection = connection;
        let Ok(upgraded) = on_upgrade.await else { return };
        let config = WebSocketConfig::default()
            .read_buffer_size(RECEIVED_BYTES_MAX)
            .write_buffer_size(0)
            .max_write_buffer_size(2 * FRAME_BYTES_MAX)
            .max_frame_size(Some(RECEIVED_BYTES_MAX))
            .max_message_size(Some(RECEIVED_BYTES_MAX));
        let socket =
            Socket::from_raw_socket(TokioIo::new(upgraded), Role::Server, Some(config)).await;
        if let Err(error) = serve(socket, messages).await {
            tracing::debug!(%error, "a WebSocket broke off");
        }
    });
    Ok(response)
}

async fn serve(mut socket: Socket, messages: impl Stream<Item = Bytes>) -> tungstenite::Result<()> {
    let mut messages = pin!(messages);
    loop {
        tokio::select! {
            message = messages.next() => match message {
                Some(text) => send(&mut socket, text).await?,
                None => break,
            },
            // Reading also responds to pings, and to the client's close.
            received = socket.next() => if received.transpose()?.is_none() {
                return Ok(());
            },
        }
    }
    socket.close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() })).await?;
    // Closing a connection with unread input would reset it, and the client could lose the last message.
    let _ = tokio::time::timeout(CLOSE_TIME, socket.for_each(async |_| {})).await;
    Ok(())
}

async fn send(socket: &mut Socket, mut text: Bytes) -> tungstenite::Result<()> {
    let mut kind = Data::Text;
    while !text.is_empty() {
        let piece = text.split_to(text.len().min(FRAME_BYTES_MAX));
        socket
            .send(Message::Frame(Frame::message(piece, OpCode::Data(kind), text.is_empty())))
            .await?;
        kind = Data::Continue;
    }
    Ok(())
}
