//! The workload `app`: the bank as an app, which is pushed again and again.
//!
//! In the history, a push sets the key [`RELEASE`] to its message, and reading the app gets that key. A request that sees
//! scripts of two pushes responds with 418, which no contract allows.

use serde_json::{Value, json};

use super::bank::{self, Bank, MUST};
use super::{ClientSlot, Generator, PlannedCall};
use crate::connections::Request;
use crate::history::Action;
use crate::http::Reply;

pub(super) const BUCKET: &str = "app";
pub(super) const SECRET_KEY: &str = "owner";
pub(super) const RELEASE: &str = "release";
/// The path that pushes and describes the app.
pub(super) const PATH: &str = "/-/buckets/app/app";

/// The body of a push.
pub(super) fn push(release: &str) -> String {
    let route = |(name, source): &(&str, &str)| {
        let method = if *name == "transfer" { "POST" } else { "GET" };
        format!("['{method} /{name}'] = function() {source} end,\n")
    };
    let routes: String = bank::SCRIPTS.iter().map(route).collect();
    let main = format!(
        "{MUST}if require('release') ~= '{release}' then kvdb.respond(418) end\nkvdb.serve({{{routes}}})"
    );
    let scripts =
        json!({"api": {"source": main}, "release": {"source": format!("return '{release}'")}});
    json!({"config": {"main": "api"}, "scripts": scripts, "files": {}, "message": release})
        .to_string()
}

/// Turns a request for a key or a script into one for the app.
pub(super) fn request(action: &Action, request: Request) -> Request {
    let (path, headers) =
        (PATH.to_owned(), vec![("authorization", format!("Bearer {SECRET_KEY}"))]);
    match action {
        Action::Set { value, .. } => Request { path, headers, body: push(value), ..request },
        Action::Get { .. } => Request { path, headers, ..request },
        _ => Request { path: request.path.replace("/app/scripts/", "/~app/"), ..request },
    }
}

/// The message of the app in a response; `None` for the first push.
pub(super) fn release(reply: &Reply) -> Option<String> {
    let app: Value = serde_json::from_slice(&reply.body).ok()?;
    Some(app.get("message")?.as_str()?.to_owned()).filter(|message| !message.is_empty())
}

/// Turns the description of the app into the response that a key would give.
pub(super) fn reply(request: &Request, reply: Reply) -> Reply {
    if (request.method, request.path.as_str(), reply.status) != ("GET", PATH, 200) {
        return reply;
    }
    match release(&reply) {
        Some(message) => Reply { body: message.into(), ..reply },
        None => Reply {
            status: 404,
            body: br#"{"error":{"code":"key_not_found","message":""}}"#.to_vec(),
            ..reply
        },
    }
}

/// A client.
pub(super) struct App {
    slot: ClientSlot,
    bank: Bank,
}

impl App {
    pub(super) fn new(mut slot: ClientSlot) -> Self {
        App { bank: Bank::new(ClientSlot { rng: slot.rng.fork(), ..slot }), slot }
    }
}

impl Generator for App {
    fn next(&mut self, id: u64) -> PlannedCall {
        let key = RELEASE.to_owned();
        match self.slot.rng.u32(..100) {
            0..8 => Action::Set { key, value: format!("v{id}") }.into(),
            8..16 => Action::Get { key }.into(),
            _ => self.bank.next(id),
        }
    }
}
