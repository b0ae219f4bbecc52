//! Faults of wall clocks: one jump, or many.
//!
//! A running node follows a jump only if a majority of the wall clocks has made it. So the jump of one node
//! matters mostly when another fault restarts that node: it starts with the wrong clock, and must not lead
//! with it. If all clocks jump, all nodes follow, each at its own moment. A strobe is followed or not,
//! depending on the size of its swing.
//!
//! The `Date` of a node's answers confirms that it sees the jump. A node keeps its `Date` until its clock has
//! passed it, so a jump back does not show there. Then the evidence is the shim mapped into the process, and
//! the offset in the file that it maps.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::{Evidence, Fault, Kind, Task, Testbed, node, pick};
use crate::lab::{Needs, Offset};
use crate::wait::{holds, poll};

/// Time between two jumps of a strobe.
const STROBE: Duration = Duration::from_millis(100);
/// Maximum duration of a strobe.
const STROBE_MAX: Duration = Duration::from_secs(600);
/// Maximum time until a node's answers show the new time.
const SEEN: Duration = Duration::from_secs(3);
/// The smallest jump that shows in a date: it has whole seconds, and is kept for one.
const DATE_SECONDS: i64 = 3;
/// Size of a strobe's jumps, in milliseconds.
const SWING_MS: std::ops::RangeInclusive<i64> = 100..=900;

/// Clocks.
pub(super) const KINDS: &[Kind] = &[
    Kind {
        name: "clock-jump",
        about: "the wall clock of one node or of all jumps, by a second to an hour",
        needs: Needs::Clock,
        alone: false,
        draw: |testbed| {
            let nodes = draw(testbed)?;
            // Logarithmic: one to ten seconds as likely as ten to a hundred.
            let seconds = 3600_f64.powf(testbed.rng.f64()).round().max(1.0);
            let seconds = if testbed.rng.bool() { seconds } else { -seconds };
            Some(Box::new(Jump {
                nodes,
                by: Duration::from_secs_f64(seconds.abs()),
                forward: seconds > 0.0,
            }))
        },
    },
    Kind {
        name: "clock-strobe",
        about: "a node's wall clock jumps forth and back ten times a second",
        needs: Needs::Clock,
        alone: false,
        draw: |testbed| {
            let node = pick::one(testbed)?;
            Some(Box::new(Strobe { node, swing_ms: testbed.rng.i64(SWING_MS), running: None }))
        },
    },
];

/// One node, or all.
fn draw(testbed: &mut Testbed) -> Option<Vec<u64>> {
    let one = pick::one(testbed)?;
    Some(if testbed.rng.u8(0..4) == 0 { testbed.cluster.ids() } else { vec![one] })
}

struct Jump {
    nodes: Vec<u64>,
    by: Duration,
    forward: bool,
}

impl Jump {
    fn seconds(&self) -> i64 {
        let seconds = i64::try_from(self.by.as_secs()).unwrap_or(i64::MAX);
        if self.forward { seconds } else { -seconds }
    }
}

impl fmt::Display for Jump {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "clock of {:?} by {:+} s", self.nodes, self.seconds())
    }
}

impl Fault for Jump {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            for id in &self.nodes {
                testbed.lab.clock()?.shift(*id, self.by, self.forward)?;
            }
            let mut seen = Vec::new();
            for id in &self.nodes {
                if node::runs(testbed, *id) {
                    seen.push(format!(
                        "node {id}: {}",
                        confirm(testbed, *id, self.seconds()).await?
                    ));
                }
            }
            holds(!seen.is_empty(), || "none of these nodes runs".to_owned())?;
            Ok(seen.join("; "))
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            for id in &self.nodes {
                testbed.lab.clock()?.shift(*id, Duration::ZERO, true)?;
            }
            Ok(())
        })
    }
}

struct Strobe {
    node: u64,
    swing_ms: i64,
    running: Option<Flipper>,
}

impl fmt::Display for Strobe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, ms) = (self.node, self.swing_ms);
        write!(f, "clock of node {node} by ±{ms} ms every {} ms", STROBE.as_millis())
    }
}

impl Fault for Strobe {
    fn install<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, Evidence> {
        Box::pin(async move {
            let offset = testbed.lab.clock()?.offset(self.node)?;
            let watched = testbed.lab.clock()?.offset(self.node)?;
            self.running = Some(Flipper::start(offset, self.swing_ms * 1_000_000)?);
            let mapped = mapped(testbed, self.node)?;
            let mut values = std::collections::BTreeSet::new();
            poll!(SEEN, {
                values.insert(watched.get()?);
                let both =
                    [-1, 1].iter().all(|sign| values.contains(&(sign * self.swing_ms * 1_000_000)));
                holds(both, || format!("offsets {values:?}"))
            })?;
            Ok(format!("{mapped}; both offsets were there"))
        })
    }

    fn undo<'a>(&'a mut self, testbed: &'a mut Testbed) -> Task<'a, ()> {
        Box::pin(async move {
            self.running = None;
            testbed.lab.clock()?.shift(self.node, Duration::ZERO, true)
        })
    }
}

/// A thread that moves a clock forth and back until it is dropped.
struct Flipper {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Flipper {
    fn start(offset: Offset, nanos: i64) -> Result<Self, String> {
        let stop = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&stop);
        let flip = move || {
            let (began, mut nanos) = (Instant::now(), nanos);
            while !told.load(Ordering::Relaxed) && began.elapsed() < STROBE_MAX {
                // The file was there a moment ago; another check confirms that the clock moved.
                let _ = offset.set(nanos);
                nanos = -nanos;
                std::thread::sleep(STROBE);
            }
        };
        let thread = std::thread::Builder::new().name("strobe".to_owned()).spawn(flip);
        Ok(Flipper { stop, thread: Some(thread.map_err(|e| e.to_string())?) })
    }
}

impl Drop for Flipper {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Checks that a node sees its clock this many seconds away from the machine's; returns the evidence.
async fn confirm(testbed: &mut Testbed, id: u64, seconds: i64) -> Result<String, String> {
    let mapped = mapped(testbed, id)?;
    if seconds <= DATE_SECONDS {
        return Ok(mapped);
    }
    let dated = poll!(SEEN, {
        let call = testbed.cluster.http.get(testbed.cluster.at(id, "/livez"));
        let reply = call.timeout(Duration::from_secs(1)).send().await;
        let reply = reply.map_err(|failure| failure.reason)?;
        let date = reply.header("date").and_then(parse_date).ok_or("no date")?;
        let away = date - now();
        holds((away - seconds).abs() <= 2, || format!("its date is {away:+} s away"))?;
        Ok::<_, String>(format!("its date is {away:+} s away"))
    });
    // The clock of an unreachable node has moved all the same.
    Ok(dated.unwrap_or_else(|last| format!("{mapped} ({last})")))
}

/// Checks that the shim and the node's offset are mapped into its process; returns them with the offset.
fn mapped(testbed: &mut Testbed, id: u64) -> Result<String, String> {
    let path = format!("/proc/{}/maps", node::pid(testbed, id)?);
    let maps = std::fs::read_to_string(&path).map_err(|e| format!("{path}: {e}"))?;
    let clock = testbed.lab.clock()?;
    for file in [clock.library(), &clock.file(id)] {
        let name = file.display().to_string();
        holds(maps.contains(&name), || format!("node {id} has not mapped {name}"))?;
    }
    let seconds = clock.offset(id)?.get()? as f64 / 1e9;
    Ok(format!("its process maps an offset of {seconds:+.1} s"))
}

fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_secs()).unwrap_or(i64::MAX)
}

/// Seconds since 1970 of an HTTP date such as `Sun, 06 Nov 1994 08:49:37 GMT`.
fn parse_date(date: &str) -> Option<i64> {
    const MONTHS: [&str; 12] =
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let words: Vec<&str> = date.split([' ', ':']).collect();
    let [_, day, month, year, hour, minute, second, "GMT"] = words.as_slice() else { return None };
    let number = |word: &str| word.parse::<i64>().ok();
    let month = i64::try_from(MONTHS.iter().position(|name| name == month)?).ok()?;
    // Years that begin with March have their leap day at the end.
    let shifted = (month + 10) % 12;
    let year = number(year)? - i64::from(month < 2);
    let days = 365 * year + year / 4 - year / 100 + year / 400;
    let days = days + (153 * shifted + 2) / 5 + number(day)? - 1 - 719_468;
    Some(((days * 24 + number(hour)?) * 60 + number(minute)?) * 60 + number(second)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_read() {
        assert_eq!(parse_date("Thu, 01 Jan 1970 00:00:00 GMT"), Some(0));
        assert_eq!(parse_date("Sun, 06 Nov 1994 08:49:37 GMT"), Some(784_111_777));
        assert_eq!(parse_date("Thu, 29 Feb 2024 23:59:59 GMT"), Some(1_709_251_199));
        assert_eq!(parse_date("Fri, 01 Mar 2024 00:00:00 GMT"), Some(1_709_251_200));
        assert_eq!(parse_date("yesterday"), None);
    }
}
