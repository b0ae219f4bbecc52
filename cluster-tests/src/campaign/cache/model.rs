//! The checker of the workload `cache`.
//!
//! One writer takes numbered steps, each after the previous one has committed. So reads are linearizable if each shows a step
//! that has begun, and none older than what had been acknowledged or read before it began.
//!
//! Time is judged in the same way. A bucket's time never decreases, and no script sees an earlier one. The harness's clock
//! plays no part, so this rule also holds under clock faults.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::history::Finding;

/// Stands for the app in a [`State`]: a push sets it.
pub(super) const RELEASE: &str = "release";
pub(super) const LEASE: &str = "lease";
/// The `limit` of the app's list.
const LIST_LIMIT: usize = 2;

/// A cached request. A user is named by a header or by a cookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Page {
    Header(&'static str),
    Cookie(&'static str),
    List,
    Clock,
    Lease,
}

pub(super) const PAGES: [Page; 7] = [
    Page::Header("ann"),
    Page::Header("bob"),
    Page::Cookie("ann"),
    Page::Cookie("bob"),
    Page::List,
    Page::Clock,
    Page::Lease,
];

/// The body of a page. Times are Unix milliseconds.
#[derive(Debug, Deserialize)]
pub(super) struct Shown {
    text: String,
    /// The time at which its `os.time()` or `info.ttl` becomes wrong.
    before: Option<u64>,
    /// The expiry of a key that it found expired.
    reached: Option<u64>,
}

/// A step and a time that the bucket is known to have reached.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Floor {
    step: usize,
    time: u64,
}

/// The keys that exist, each with the step that set it, which is also its value.
type State = BTreeMap<&'static str, usize>;

pub(super) struct Model {
    /// The state after each step that has begun.
    states: Vec<State>,
    pages_with_hits: BTreeSet<Page>,
    pub(super) floor: Floor,
    pub(super) hits: usize,
    pub(super) violation: Option<String>,
}

impl Model {
    pub(super) fn new() -> Self {
        let (states, pages_with_hits) = (vec![State::new()], BTreeSet::new());
        Model { states, pages_with_hits, floor: Floor::default(), hits: 0, violation: None }
    }

    /// Begins the next step, which sets or deletes a key.
    pub(super) fn begin(&mut self, key: &'static str, is_set: bool) {
        let mut state = self.states.last().cloned().unwrap_or_default();
        state.remove(key);
        state.extend(is_set.then_some((key, self.states.len())));
        self.states.push(state);
    }

    pub(super) fn reach(&mut self, step: usize, time: u64) {
        self.floor = Floor { step: self.floor.step.max(step), time: self.floor.time.max(time) };
    }

    /// Judges a response against the floor at which its request began.
    pub(super) fn judge(&mut self, page: Page, floor: Floor, shown: &Shown, is_hit: bool) {
        let allowed: Vec<_> =
            self.states.iter().skip(floor.step).map(|state| text(page, state)).collect();
        match allowed.iter().position(|text| *text == shown.text) {
            Some(ahead) if shown.before.is_none_or(|before| floor.time < before) => {
                self.reach(floor.step + ahead, shown.reached.unwrap_or(0));
            }
            _ => {
                let kind = if is_hit { "hit" } else { "miss" };
                self.violation.get_or_insert(format!(
                    "a {kind} of {page:?} has {shown:?}, but began at {floor:?}, which allows {allowed:?}"
                ));
            }
        }
        self.hits += usize::from(is_hit);
        self.pages_with_hits.extend(is_hit.then_some(page));
    }

    pub(super) fn finding(&self) -> Finding {
        match (&self.violation, PAGES.iter().find(|page| !self.pages_with_hits.contains(page))) {
            (Some(what), _) => Finding::Violated { what: what.clone(), operations: Vec::new() },
            (None, Some(page)) => Finding::Unknown { why: format!("{page:?} was never a hit") },
            (None, None) if !self.has_pushed() => {
                Finding::Unknown { why: "the writer did not reach its first push".to_owned() }
            }
            (None, None) => Finding::Holds,
        }
    }

    fn has_pushed(&self) -> bool {
        self.states.get(self.floor.step).is_some_and(|state| state.contains_key(RELEASE))
    }
}

fn text(page: Page, state: &State) -> String {
    let rows = state.iter().filter(|(key, _)| match page {
        Page::Header(user) | Page::Cookie(user) => key.strip_prefix("session:") == Some(user),
        Page::List => key.starts_with("item:"),
        Page::Lease => **key == LEASE,
        Page::Clock => false,
    });
    let values: Vec<_> = rows.take(LIST_LIMIT).map(|(_, step)| step.to_string()).collect();
    format!("{}: {}", state.get(RELEASE).unwrap_or(&0), values.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A model in which these keys were set, the last at time 5,000.
    fn after(keys: &[&'static str]) -> Model {
        let mut model = Model::new();
        keys.iter().for_each(|key| model.begin(key, true));
        model.reach(keys.len(), 5000);
        model
    }

    fn shown(text: &str) -> Shown {
        Shown { text: text.to_owned(), before: None, reached: None }
    }

    fn accepts(model: &mut Model, page: Page, shown: &Shown) -> bool {
        model.judge(page, model.floor, shown, true);
        model.violation.take().is_none()
    }

    #[test]
    fn another_user_an_old_list_and_an_old_push_are_violations() {
        let mut model =
            after(&["session:ann", "session:bob", "item:1", "item:2", "item:0", RELEASE]);
        for (page, right, wrong) in [
            (Page::Header("ann"), "6: 1", "6: 2"),
            (Page::Cookie("bob"), "6: 2", "6: 1"),
            (Page::List, "6: 5 3", "6: 3 4"),
            (Page::Clock, "6: ", "0: "),
        ] {
            assert!(accepts(&mut model, page, &shown(right)), "{page:?}");
            assert!(!accepts(&mut model, page, &shown(wrong)), "{page:?}");
        }
    }

    #[test]
    fn a_pending_logout_binds_the_reads_that_begin_after_it_was_seen() {
        let (mut model, page) = (after(&["session:ann"]), Page::Cookie("ann"));
        assert!(!accepts(&mut model, page, &shown("0: ")));
        model.begin("session:ann", false);
        let earlier = model.floor;
        assert!(accepts(&mut model, page, &shown("0: 1")));
        assert!(accepts(&mut model, page, &shown("0: ")));
        model.judge(page, earlier, &shown("0: 1"), true);
        assert_eq!(model.violation, None);
        assert!(!accepts(&mut model, page, &shown("0: 1")));
    }

    #[test]
    fn a_response_ends_when_a_write_or_an_expiry_proves_its_deadline() {
        let mut model = after(&[LEASE]);
        let until = |time| Shown { before: Some(time), ..shown("0: 1") };
        assert!(!accepts(&mut model, Page::Lease, &until(5000)));
        assert!(accepts(&mut model, Page::Lease, &until(5001)));
        assert!(accepts(&mut model, Page::Lease, &Shown { reached: Some(7000), ..shown("0: 1") }));
        assert!(!accepts(&mut model, Page::Lease, &until(7000)));
    }

    #[test]
    fn a_pass_needs_a_push_and_a_hit_of_every_page() {
        let finding = |keys, text, missed| {
            let mut model = after(keys);
            for page in PAGES {
                model.judge(page, model.floor, &shown(text), Some(page) != missed);
            }
            model.finding()
        };
        assert_eq!(finding(&[RELEASE], "1: ", None), Finding::Holds);
        assert!(matches!(finding(&[RELEASE], "1: ", Some(Page::List)), Finding::Unknown { .. }));
        assert!(matches!(finding(&[], "0: ", None), Finding::Unknown { .. }));
        assert!(matches!(finding(&[RELEASE], "0: ", None), Finding::Violated { .. }));
    }
}
