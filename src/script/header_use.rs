//! Finds the request headers that scripts can read, so that a recorded response is replayed only to a caller who sends the
//! same ones.
//!
//! `kvdb.req.headers` is a plain table, whose reads cannot be observed. So this looks at the sources. It errs on the safe
//! side: once the table is used in any other way than with a literal name, every header counts.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::lexer::{Token, tokens};
use crate::kv::Script;
use crate::kv::idempotency::HeaderUse;

/// Maximum number of scripts whose results a thread keeps.
const CACHED_MAX: usize = 1024;
/// Maximum number of names in a record. With more, every header counts.
const NAMES_MAX: usize = 32;
/// Headers that tracers, retrying clients and proxies change from one attempt to the next, by the beginning of their names.
/// They count only for a script that names them.
const PER_ATTEMPT: [&str; 26] = [
    "b3",
    "baggage",
    "cf-ray",
    "connection",
    "content-length",
    "content-type",
    "cookie",
    "date",
    "expect",
    "forwarded",
    "host",
    "keep-alive",
    "sentry-trace",
    "trace",
    "transfer-encoding",
    "via",
    "x-amzn-trace-id",
    "x-b3-",
    "x-cloud-trace-context",
    "x-correlation-id",
    "x-datadog-",
    "x-forwarded-for",
    "x-kvdb-",
    "x-real-ip",
    "x-request-id",
    "x-trace",
];

/// The headers that the scripts of one call can read.
pub(super) fn of(scripts: &[Arc<Script>]) -> HeaderUse {
    thread_local! {
        static CACHE: RefCell<HashMap<[u8; 32], Found>> = RefCell::default();
    }
    let mut all = Found::default();
    CACHE.with_borrow_mut(|cache| {
        if cache.len() > CACHED_MAX {
            cache.clear();
        }
        for script in scripts {
            let own =
                cache.entry(script.sha256).or_insert_with(|| Found::in_source(&script.source));
            all.is_open |= own.is_open;
            all.has_other_headers |= own.has_other_headers;
            all.may_hide_request |= own.may_hide_request;
            all.names.extend(own.names.iter().cloned());
            all.mentioned.extend(&own.mentioned);
        }
    });
    if !all.counts_every_header() && all.names.len() <= NAMES_MAX {
        // The digest of the request has these already, in a form that a retry keeps.
        all.names.retain(|name| !["content-type", "content-length", "cookie"].contains(&&**name));
        return HeaderUse::Only(all.names.into_iter().collect());
    }
    let is_ignored = |name: &&str| {
        !all.mentioned.contains(name) || name.starts_with("content-") || *name == "cookie"
    };
    HeaderUse::AllExcept(PER_ATTEMPT.into_iter().filter(is_ignored).map(str::to_owned).collect())
}

#[derive(Default)]
struct Found {
    /// The literal names that are looked up.
    names: BTreeSet<String>,
    /// True if the table of headers, or the request around it, is used in another way.
    is_open: bool,
    /// True if a field `headers` is read from something that is not visibly the request.
    has_other_headers: bool,
    /// True if the request could be reached without the word `req`, as by `kvdb[name]`.
    may_hide_request: bool,
    /// The entries of [`PER_ATTEMPT`] with which a string in the source begins.
    mentioned: BTreeSet<&'static str>,
}

impl Found {
    fn counts_every_header(&self) -> bool {
        self.is_open || (self.has_other_headers && self.may_hide_request)
    }

    fn in_source(source: &str) -> Self {
        let tokens: Vec<_> = tokens(source).into_iter().map(|(_, token)| token).collect();
        let mut found = Found::default();
        // The variables that hold the request, and those that hold its headers.
        let mut aliases: [Vec<&str>; 2] = Default::default();
        for (at, token) in tokens.iter().enumerate() {
            let (before, after) = (tokens.split_at(at).0, tokens.split_at(at + 1).1);
            let word = match *token {
                Token::Word(word) => word,
                Token::Text(text) => {
                    found.note_text(text, before);
                    continue;
                }
                Token::Sign(_) => continue,
            };
            let is_field = before.last() == Some(&Token::Sign("."));
            let holds = |field: &str, aliases: &[&str]| match is_field {
                true => word == field,
                false => aliases.contains(&word),
            };
            let [of_request, of_headers] = &mut aliases;
            found.may_hide_request |= word == "kvdb" && after.first() != Some(&Token::Sign("."));
            if is_field && word == "headers" && !is_of_request(before, of_request) {
                found.has_other_headers = true;
                continue;
            }
            let own = if holds("req", of_request) {
                if matches!(after, [Token::Sign("."), ..]) {
                    continue;
                }
                of_request
            } else if holds("headers", of_headers) {
                if let Some(name) = literal_index(after) {
                    found.names.insert(name.to_owned());
                    continue;
                }
                of_headers
            } else {
                continue;
            };
            match declared_by(before, after) {
                Some(alias) => own.push(alias),
                None => found.is_open = true,
            }
        }
        found
    }

    fn note_text(&mut self, text: &str, before: &[Token<'_>]) {
        let is_index = before.last() == Some(&Token::Sign("["));
        self.is_open |= is_index && ["req", "headers"].contains(&text);
        let text = text.to_ascii_lowercase();
        self.mentioned.extend(PER_ATTEMPT.into_iter().filter(|name| text.starts_with(name)));
    }
}

/// Returns true after `req.`, or the same with a variable that holds the request.
fn is_of_request(before: &[Token<'_>], aliases: &[&str]) -> bool {
    matches!(before, [.., Token::Word(owner), Token::Sign(".")] if *owner == "req" || aliases.contains(owner))
}

/// The name in `.name` or `["name"]`.
fn literal_index<'s>(after: &[Token<'s>]) -> Option<&'s str> {
    match after {
        [Token::Sign("."), Token::Word(name), ..]
        | [Token::Sign("["), Token::Text(name), Token::Sign("]"), ..] => {
            Some(*name).filter(|name| {
                name.len() <= 128
                    && name.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
            })
        }
        _ => None,
    }
}

/// The variable of `local NAME = a.b.WORD`, if the statement ends with the word between `before` and `after`.
fn declared_by<'s>(mut before: &[Token<'s>], after: &[Token<'s>]) -> Option<&'s str> {
    while let [rest @ .., Token::Word(_), Token::Sign(".")] = before {
        before = rest;
    }
    match (before, after.first()) {
        ([.., Token::Word("local"), Token::Word(name), Token::Sign("=")], next) => {
            matches!(next, None | Some(Token::Word(_) | Token::Sign(";"))).then_some(*name)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_names_are_found_and_any_other_use_counts_every_header() {
        for (source, expected) in [
            ("kvdb.say(kvdb.req.path, {headers = 1}, kvdb.job.response.headers)", Some("")),
            ("return kvdb.req.headers['x-a'] or kvdb.req.headers.b", Some("b x-a")),
            ("local r = kvdb.req local h = r.headers\nreturn `{h['x-a']}`", Some("x-a")),
            ("function user(req) return req.headers['x-a'] end", Some("x-a")),
            ("return kvdb.req.headers['x-' .. name]", None),
            ("return kvdb.req.headers['x\\45a']", None),
            ("for name in kvdb.req.headers do end", None),
            ("local h = kvdb.req.headers return f(h)", None),
            ("local h = kvdb.req.headers or {} return h[name]", None),
            ("h = kvdb.req.headers", None),
            ("kvdb.respond(200, kvdb.req)", None),
            ("local r = kvdb.req return r[field]", None),
            ("return kvdb['req']", None),
            ("local d = kvdb.req.json return #d.headers, d.headers.date", Some("")),
            ("return kvdb[name].headers.a", None),
        ] {
            let found = Found::in_source(source);
            let names = Vec::from_iter(found.names.clone()).join(" ");
            assert_eq!((!found.counts_every_header()).then_some(&*names), expected, "{source}");
        }
    }
}
