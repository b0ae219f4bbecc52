//! Recognizes a client that wants to follow the response of a call.

use http::Method;
use kvdb_rows::error::Error;

use crate::http::request::head::RequestHead;
use crate::http::request::websocket::Handshake;
use crate::http::response::format::accepts;

pub(crate) fn handshake(head: &RequestHead) -> Option<&Handshake> {
    head.websocket.as_deref().filter(|handshake| handshake.is_allowed)
}

/// Returns true if the client wants to follow the call.
pub(crate) fn wants_stream(head: &RequestHead) -> bool {
    handshake(head).is_some()
        || (head.method == Method::GET && accepts(head.accept(), "text/event-stream"))
}

/// Fails for a client that only wants to follow a call, before a call that may write runs for it. A plain
/// `Accept: text/event-stream` does not say that: scripts that write may be called with it.
pub(crate) fn check_may_write(head: &RequestHead) -> kvdb_rows::error::Result<()> {
    if head.websocket.is_some() || head.accept().contains("text/event-stream;kvdb=live") {
        return Err(Error::invalid(
            "a call that may write cannot be followed: upload the script with `?readonly`, or take the route out of `get_writes`",
        ));
    }
    Ok(())
}
