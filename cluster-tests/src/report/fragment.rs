//! Draws a few operations of a history: a lane for each client, a bar for each call.
//!
//! A violation depends on the order of events. So time is not to scale: each moment at which a call begins or
//! ends has its own position, in order, as far from the one before as the labels need. A bar whose outcome is
//! unknown goes on dashed, from the moment at which its client gave up to the right edge: it may take effect
//! at any later time.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, html};

use crate::history::{Micros, Operation, Run};

use super::figures::{clip, count, duration, px};
use super::layout::{Table, text};
use super::stats::{self, Class};
use super::words;

/// Maximum number of operations in the drawing.
const DRAWN_MAX: usize = 60;
/// Maximum number of operations in the table.
const LISTED_MAX: usize = 400;
/// Maximum length of a label.
const LABEL: usize = 48;
/// Pixels of a character of a label.
const CHARACTER: f64 = 7.3;
/// Minimum distance of two moments.
const GAP: f64 = 34.0;
/// Minimum distance between a label and the next one in its lane.
const AFTER_LABEL: f64 = 16.0;
/// The left and upper edge of the lanes.
const LEFT: f64 = 92.0;
const TOP: f64 = 34.0;
/// Distance of two lanes.
const STEP: f64 = 62.0;
/// Height of a bar.
const HEIGHT: f64 = 14.0;
/// Minimum width of a drawing.
const WIDTH_MIN: f64 = 900.0;
/// Minimum distance of two time labels.
const TICK: f64 = 84.0;

/// Draws the operations with these ids, and lists them.
pub(super) fn html(run: &Run, ids: &[u64]) -> Html {
    let named: BTreeSet<u64> = ids.iter().copied().collect();
    if named.is_empty() {
        return html! { p.quiet { "The verdict names no operation." } };
    }
    let mut operations: Vec<&Operation> =
        run.operations.iter().filter(|operation| named.contains(&operation.id)).collect();
    operations.sort_by_key(|operation| (operation.began, operation.ended, operation.id));
    let drawn = operations.get(..DRAWN_MAX).unwrap_or(&operations);
    html! {
        (drawing(drawn))
        @if operations.len() > DRAWN_MAX {
            p.quiet { "The first " (DRAWN_MAX) " of " (count(operations.len() as u64)) " are drawn." }
        }
        (listing(&operations))
        (missing(&operations, named))
    }
}

fn drawing(operations: &[&Operation]) -> Html {
    if operations.is_empty() {
        return Html::default();
    }
    let layout = Layout::of(operations);
    let (width, height) = (format!("{:.0}", layout.width), format!("{:.0}", layout.height()));
    html! {
        div.scroll {
            svg.fragment width=(width) height=(height) viewBox=(format!("0 0 {width} {height}"))
                role="img" aria-label="the operations, a lane for each client" {
                (layout.moments())
                (layout.names())
                @for operation in operations { (layout.bar(operation)) }
            }
        }
    }
}

/// The positions of lanes and bars.
struct Layout {
    /// The clients in the order in which they come in, each with its lane.
    lanes: BTreeMap<u64, usize>,
    /// The position of each moment.
    places: BTreeMap<Micros, f64>,
    width: f64,
}

impl Layout {
    fn of(operations: &[&Operation]) -> Self {
        let mut lanes = BTreeMap::new();
        let mut moments = BTreeSet::new();
        for operation in operations {
            let next = lanes.len();
            lanes.entry(operation.client).or_insert(next);
            moments.extend([operation.began, operation.ended]);
        }
        let (places, right) = places(operations, &moments);
        let stretch = ((WIDTH_MIN - LEFT) / (right - LEFT)).max(1.0);
        let places = places.into_iter().map(|(time, x)| (time, LEFT + (x - LEFT) * stretch));
        Layout { lanes, places: places.collect(), width: LEFT + (right - LEFT) * stretch }
    }

    fn height(&self) -> f64 {
        TOP + self.lanes.len() as f64 * STEP + 6.0
    }

    fn x(&self, time: Micros) -> f64 {
        self.places.get(&time).copied().unwrap_or(LEFT)
    }

    /// The top of a client's bars.
    fn y(&self, client: u64) -> f64 {
        let lane = self.lanes.get(&client).copied().unwrap_or(0);
        TOP + lane as f64 * STEP + 24.0
    }

    /// A line at each moment, with its time if there is room.
    fn moments(&self) -> Html {
        let (top, bottom) = (TOP - 6.0, self.height());
        let mut free = 0.0;
        let mut has_room = |x: f64| {
            let has_room = x >= free;
            if has_room {
                free = x + TICK;
            }
            has_room
        };
        html! {
            @for (time, x) in &self.places {
                path.grid d=(format!("M{x:.1} {top}V{bottom:.1}")) {}
                @if has_room(*x) {
                    text.tick x=(px(*x)) y="16" { (precise(*time)) }
                }
            }
        }
    }

    fn names(&self) -> Html {
        html! {
            @for client in self.lanes.keys() {
                text.name x=(LEFT - 14.0) y=(px(self.y(*client) + HEIGHT - 3.0)) text-anchor="end" {
                    "client " (client)
                }
            }
        }
    }

    fn bar(&self, operation: &Operation) -> Html {
        let (x, y) = (self.x(operation.began), self.y(operation.client));
        let width = (self.x(operation.ended) - x).max(4.0);
        let (above, below) = labels(operation);
        html! {
            g {
                title { (clip(&title(operation), 600)) }
                rect class=(format!("call {}", class(operation))) x=(px(x)) y=(px(y))
                    width=(px(width)) height=(HEIGHT) rx="2" {}
                (self.open_end(operation, x + width, y))
                text.label x=(px(x)) y=(px(y - 6.0)) { (above) }
                text.label x=(px(x)) y=(px(y + HEIGHT + 13.0)) { (below) }
            }
        }
    }

    /// The dashed part of a call that may take effect later.
    fn open_end(&self, operation: &Operation, from: f64, y: f64) -> Html {
        if Class::of(operation) != Class::Unknown {
            return Html::default();
        }
        let (low, edge) = (y + HEIGHT, self.width);
        let line = format!("M{from:.1} {y:.1}H{edge:.1}M{from:.1} {low:.1}H{edge:.1}");
        html! { path.call.open d=(line) {} }
    }
}

/// The position of each moment, such that no two labels of a lane overlap; and the right end of them all.
fn places(operations: &[&Operation], moments: &BTreeSet<Micros>) -> (BTreeMap<Micros, f64>, f64) {
    let mut places = BTreeMap::new();
    // The right end of the last label of each client.
    let mut free: BTreeMap<u64, f64> = BTreeMap::new();
    let mut next = LEFT;
    for time in moments {
        let begin = || operations.iter().filter(|operation| operation.began == *time);
        let x = begin().filter_map(|it| free.get(&it.client)).fold(next, |x, free| x.max(*free));
        for operation in begin() {
            free.insert(operation.client, x + label_width(operation) + AFTER_LABEL);
        }
        places.insert(*time, x);
        next = x + GAP;
    }
    (places, free.into_values().fold(next, f64::max))
}

/// The labels above and below a bar.
fn labels(operation: &Operation) -> (String, String) {
    let below = format!("→ {}", words::outcome(&operation.outcome));
    (clip(&words::action(&operation.action), LABEL), clip(&below, LABEL))
}

fn label_width(operation: &Operation) -> f64 {
    let (above, below) = labels(operation);
    above.chars().count().max(below.chars().count()) as f64 * CHARACTER
}

fn class(operation: &Operation) -> &'static str {
    match Class::of(operation) {
        Class::Done if operation.writes() => "write",
        Class::Done => "read",
        Class::Denied => "denied",
        Class::Refused => "refused",
        Class::Unknown => "unknown",
    }
}

fn title(operation: &Operation) -> String {
    let Operation { id, client, node, began, .. } = operation;
    format!(
        "operation {id}: client {client}, node {node}, at {} for {}\n{}\n→ {}",
        precise(*began),
        duration(stats::latency(operation)),
        words::action(&operation.action),
        words::outcome(&operation.outcome)
    )
}

/// A time to the microsecond: the last digits may decide the order.
fn precise(time: Micros) -> String {
    format!("{}.{:06} s", time / 1_000_000, time % 1_000_000)
}

fn listing(operations: &[&Operation]) -> Html {
    let heads = ["#id", "#client", "#node", "asked", "came of it", "#began", "#ended", "#took"];
    let mut table = Table::new(&heads);
    for operation in operations.iter().take(LISTED_MAX) {
        let took = duration(stats::latency(operation));
        table.row([
            text(operation.id),
            text(operation.client),
            text(operation.node),
            html! { code { (words::action(&operation.action)) } },
            html! { code { (words::outcome(&operation.outcome)) } },
            text(precise(operation.began)),
            text(precise(operation.ended)),
            text(took),
        ]);
    }
    let more = operations.len().saturating_sub(LISTED_MAX);
    html! {
        (table.html("None of them is in the history."))
        @if more > 0 { p.quiet { (more) " more are in history.jsonl." } }
    }
}

fn missing(operations: &[&Operation], mut named: BTreeSet<u64>) -> Html {
    for operation in operations {
        named.remove(&operation.id);
    }
    if named.is_empty() {
        return Html::default();
    }
    let ids: Vec<String> = named.iter().take(LISTED_MAX).map(u64::to_string).collect();
    html! { p.bad { "Named by the verdict, but not in the history: " (ids.join(", ")) "." } }
}

#[cfg(test)]
mod tests {
    use super::super::tests::example;
    use super::*;
    use crate::history::{Action, Outcome, Resolution, Response};

    fn operation(id: u64, client: u64, began: Micros, ended: Micros) -> Operation {
        let action = Action::Set { key: "k".into(), value: id.to_string() };
        let outcome = Outcome::Done { answer: Response::Written, revision: Some(id) };
        let workload = "register".into();
        Operation { id, workload, client, node: 1, action, began, ended, outcome }
    }

    fn lost(id: u64, client: u64, began: Micros, ended: Micros) -> Operation {
        let outcome = Outcome::Unknown { reason: "reset".into(), resolution: Resolution::None };
        Operation { outcome, ..operation(id, client, began, ended) }
    }

    #[test]
    fn order_is_kept_and_labels_of_a_lane_do_not_meet() {
        let all = [operation(1, 5, 10, 30), operation(2, 3, 20, 40), operation(3, 5, 31, 32)];
        let operations: Vec<_> = all.iter().collect();
        let layout = Layout::of(&operations);
        let places: Vec<f64> = [10, 20, 30, 31, 32, 40].map(|time| layout.x(time)).into();
        assert!(places.is_sorted_by(|a, b| a < b), "{places:?}");
        let [first, _, third] = &all;
        assert!(layout.x(third.began) - layout.x(first.began) >= label_width(first));
        assert!(layout.width >= WIDTH_MIN);
        assert!(layout.width >= layout.x(third.began) + label_width(third));
    }

    #[test]
    fn each_client_has_a_lane_and_each_operation_a_bar() {
        let mut run = example::run();
        run.operations = vec![operation(1, 5, 10, 30), lost(2, 3, 20, 40), operation(3, 5, 31, 32)];
        run.operations.push(operation(4, 9, 1, 2));
        let html = html(&run, &[1, 2, 3, 3]).into_string();
        assert_eq!(html.matches("class=\"name\"").count(), 2, "lanes of clients 3 and 5");
        assert_eq!(html.matches("<rect class=\"call ").count(), 3);
        assert_eq!(html.matches("class=\"call open\"").count(), 1, "the unknown one is open");
        assert!(html.contains("set k = 1") && html.contains("→ written @1"), "{html}");
        assert!(!html.contains("client 9"), "only what the verdict names");
    }

    #[test]
    fn what_the_history_lacks_is_said() {
        let run = example::run();
        let html = html(&run, &[999_999_999]).into_string();
        assert!(html.contains("not in the history: 999999999."), "{html}");
    }

    #[test]
    fn a_long_fragment_is_cut_and_says_so() {
        let mut run = example::run();
        run.operations = (0..500).map(|n| operation(n, n % 7, n * 10, n * 10 + 5)).collect();
        let ids: Vec<u64> = (0..500).collect();
        let html = html(&run, &ids).into_string();
        assert_eq!(html.matches("<rect class=\"call ").count(), DRAWN_MAX);
        assert!(html.contains("The first 60 of 500 are drawn."));
        assert!(html.contains("100 more are in history.jsonl."));
    }
}
