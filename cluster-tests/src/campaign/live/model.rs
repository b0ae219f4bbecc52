//! The keys of one lane, the queries on them, and the response that each must give at a revision.

use std::collections::BTreeMap;

use fastrand::Rng;
use serde_json::{Value, json};

use super::LIVE;
use crate::wait::holds;

/// So few that keys are often missing, and that the row after a page is often the last.
const RECORDS: usize = 5;
const SCORES: usize = 10;
const USERS: usize = 2;
/// The body for a missing key.
pub(super) const NONE: &str = "none";

/// A branch of `query.luau`, with its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Get(usize),
    List {
        limit: usize,
        is_reverse: bool,
    },
    /// A page of the index.
    Page {
        limit: usize,
        is_reverse: bool,
    },
    /// The number of records with at least this score.
    Count(usize),
    /// The record that another key names.
    Pointer,
    /// A key with a TTL.
    Lease,
    /// All records, from a script during which further writes commit.
    Slow,
    /// The record of the user whose session a cookie names. All users have the same URL.
    User(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Query {
    pub(super) lane: u64,
    pub(super) kind: Kind,
    /// True for a route of the app, false for a read-only script.
    pub(super) is_route: bool,
}

impl Query {
    /// Draws a query of each kind.
    pub(super) fn draw_all(lane: u64, rng: &mut Rng) -> Vec<Query> {
        let mut kinds = vec![
            Kind::Get(rng.usize(..RECORDS)),
            Kind::List { limit: rng.usize(1..=3), is_reverse: false },
            Kind::List { limit: rng.usize(1..=3), is_reverse: true },
            Kind::Page { limit: rng.usize(1..=3), is_reverse: rng.bool() },
            Kind::Count(rng.usize(..SCORES / 2)),
            Kind::Pointer,
            Kind::Lease,
            Kind::Slow,
        ];
        kinds.extend((0..USERS).map(Kind::User));
        let query =
            |kind| Query { lane, kind, is_route: matches!(kind, Kind::User(_)) || rng.bool() };
        kinds.into_iter().map(query).collect()
    }

    pub(super) fn path(self) -> String {
        let (kind, n, is_reverse) = match self.kind {
            Kind::Get(number) => ("get", number, false),
            Kind::List { limit, is_reverse } => ("list", limit, is_reverse),
            Kind::Page { limit, is_reverse } => ("page", limit, is_reverse),
            Kind::Count(score) => ("count", score, false),
            Kind::Pointer => ("pointer", 0, false),
            Kind::Lease => ("lease", 0, false),
            Kind::Slow => ("slow", RECORDS, false),
            Kind::User(_) => ("user", 0, false),
        };
        let base = match self.kind {
            Kind::User(_) => String::new(),
            _ if self.is_route => format!("/~{LIVE}"),
            _ => format!("/{LIVE}/scripts"),
        };
        format!("{base}/query?lane={}&kind={kind}&n={n}&reverse={is_reverse}", self.lane)
    }

    /// Cookies need the app's host.
    pub(super) fn headers(self) -> Vec<(&'static str, String)> {
        let Kind::User(user) = self.kind else { return Vec::new() };
        vec![("host", super::HOST.to_owned()), ("cookie", format!("__Host-session={user}"))]
    }
}

/// An event, or the response to a GET.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Response {
    pub(super) revision: u64,
    /// `None` for 401.
    pub(super) body: Option<String>,
}

/// The keys of a lane.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    scores: BTreeMap<usize, usize>,
    pointer: Option<usize>,
    sessions: [bool; USERS],
    /// The last value of the key with a TTL, which may have expired. It is never repeated.
    lease: Option<u64>,
}

impl State {
    /// Makes a random change, and returns it as an operation of a transaction.
    pub(super) fn change(&mut self, lane: u64, rng: &mut Rng) -> Value {
        let (number, user) = (rng.usize(..RECORDS), rng.usize(..USERS));
        let (key, value) = match (rng.u8(..10), self.sessions.get_mut(user)) {
            (0, _) => {
                self.pointer = (rng.u8(..4) > 0).then_some(number);
                (format!("pointer:{lane}"), self.pointer.map(Value::from))
            }
            (1, Some(session)) => {
                *session = !*session || rng.bool();
                (format!("session:{lane}:{user}"), session.then_some(json!(1)))
            }
            _ => {
                let score = rng.bool().then(|| rng.usize(..SCORES));
                self.scores.remove(&number);
                self.scores.extend(score.map(|score| (number, score)));
                let record = score.map(|score| json!({"lane": lane, "score": score}));
                (format!("r:{lane}:{number}"), record)
            }
        };
        value.map_or(json!({"delete": key}), |value| json!({"set": key, "value": value}))
    }

    /// Sets the key with a TTL, and returns that operation.
    pub(super) fn renew_lease(&mut self, lane: u64) -> Value {
        self.lease = Some(self.lease.map_or(1, |lease| lease + 1));
        json!({"set": format!("lease:{lane}"), "value": self.lease, "ttl": 1})
    }

    /// The body that a query must have unless the lease has expired; `None` for 401.
    pub(super) fn body(&self, kind: Kind) -> Option<String> {
        let score = |number| self.scores.get(&number).map_or(NONE.to_owned(), usize::to_string);
        let named = |number| format!("{number}: {}", score(number));
        let mut numbers: Vec<_> = self.scores.keys().copied().collect();
        Some(match kind {
            Kind::Get(number) => score(number),
            Kind::List { limit, is_reverse } => page(numbers, limit, is_reverse),
            Kind::Page { limit, is_reverse } => {
                numbers.sort_by_key(|number| self.scores.get(number));
                page(numbers, limit, is_reverse)
            }
            Kind::Count(least) => {
                self.scores.values().filter(|score| **score >= least).count().to_string()
            }
            Kind::Pointer => self.pointer.map_or(NONE.to_owned(), named),
            Kind::Lease => self.lease.map_or(NONE.to_owned(), |lease| lease.to_string()),
            Kind::Slow => (0..RECORDS).map(score).collect::<Vec<_>>().join(" "),
            Kind::User(user) => (self.sessions.get(user) == Some(&true)).then(|| named(user))?,
        })
    }
}

fn page(mut numbers: Vec<usize>, limit: usize, is_reverse: bool) -> String {
    if is_reverse {
        numbers.reverse();
    }
    let lines: String = numbers.iter().take(limit).map(|number| format!("{number}\n")).collect();
    lines + if numbers.len() > limit { "more" } else { "end" }
}

/// Compares responses with the states of a lane, each under the revision of the write that led to it.
///
/// No writer learns the revision at which a lease expires, so the responses only have to agree on one.
pub(super) fn judge(
    states: &BTreeMap<u64, State>,
    responses: &[(Query, Response)],
) -> Result<(), String> {
    let mut responses: Vec<_> = responses.iter().collect();
    let is_none = |response: &Response| response.body.as_deref() == Some(NONE);
    // At one revision, an expiry comes first, so that it contradicts a response with the lease.
    responses.sort_by_key(|(_, response)| (response.revision, !is_none(response)));
    let (empty, mut expired) = (State::default(), None);
    for (query, response) in responses {
        let Response { revision, body } = response;
        let (written, state) = states.range(..=revision).next_back().unwrap_or((&0, &empty));
        let mut expected = state.body(query.kind);
        if query.kind == Kind::Lease && (is_none(response) || expired == state.lease) {
            (expired, expected) = (state.lease, Some(NONE.to_owned()));
        }
        holds(*body == expected, || {
            format!(
                "{query:?} has {} at revision {revision}, but must have {} after the write at {written}",
                describe(body.as_deref()),
                describe(expected.as_deref())
            )
        })?;
    }
    Ok(())
}

pub(super) fn describe(body: Option<&str>) -> String {
    body.map_or("status 401".to_owned(), |body| format!("{body:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(kind: Kind, responses: &[(u64, Option<&str>)]) -> Result<(), String> {
        let first = State {
            scores: [(0, 7), (2, 3), (4, 3)].into(),
            sessions: [true, false],
            lease: Some(1),
            pointer: Some(1),
        };
        let states = [(10, first), (20, State { lease: Some(2), ..State::default() })];
        let response = |&(revision, body): &(u64, Option<&str>)| {
            let body = body.map(str::to_owned);
            (Query { lane: 0, kind, is_route: true }, Response { revision, body })
        };
        judge(&states.into(), &responses.iter().map(response).collect::<Vec<_>>())
    }

    #[test]
    fn a_response_must_be_that_of_its_revision() {
        for (kind, between, outside) in [
            (Kind::Get(0), "7", Some(NONE)),
            (Kind::List { limit: 2, is_reverse: true }, "4\n2\nmore", Some("end")),
            (Kind::Page { limit: 3, is_reverse: false }, "2\n4\n0\nend", Some("end")),
            (Kind::Count(4), "1", Some("0")),
            (Kind::Pointer, "1: none", Some(NONE)),
            (Kind::User(0), "0: 7", None),
        ] {
            let between = Some(between);
            let right = [(9, outside), (10, between), (19, between), (20, outside)];
            assert_eq!(judged(kind, &right), Ok(()));
            for wrong in [(9, between), (10, outside), (19, outside), (20, between)] {
                assert!(judged(kind, &[wrong]).is_err(), "{kind:?}: {wrong:?}");
            }
        }
    }

    #[test]
    fn a_lease_expires_at_one_revision() {
        let (first, second, none) = (Some("1"), Some("2"), Some(NONE));
        assert_eq!(judged(Kind::Lease, &[(13, none), (12, first), (20, second)]), Ok(()));
        for wrong in [(13, first), (14, first), (19, second), (20, first)] {
            assert!(judged(Kind::Lease, &[wrong, (13, none)]).is_err(), "{wrong:?}");
        }
    }
}
