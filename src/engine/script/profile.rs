//! Finds the lines of a script that cost most.
//!
//! A dry run is profiled from its start, and any other call only once it has used a part of its time or fuel. A sample charges
//! the time and the steps since the previous one to the running line; `luau/sampler.rs` decides when. Reads and writes are
//! counted at the end of each host function instead, so that they stay on lines that read or write.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use kvdb_rows::error::Error;
use smol_str::SmolStr;

use super::messages::Source;
use crate::values::line_cost::LineCost;

/// The number of lines in a dry run's report, and in the message of a limit.
const REPORTED: usize = 10;
const IN_MESSAGE: usize = 3;
/// Finding the line costs about as much as a read. Beyond this many reads or writes, they are therefore charged in batches.
const EXACT_ACCESSES: u64 = 10_000;
/// The size of such a batch is a prime, so that the batches fall on every line of a loop.
const BATCH: u64 = 61;

/// Reads and writes.
type Accesses = [u64; 2];
/// A script and its line.
type Location = (SmolStr, usize);

#[derive(Default)]
struct Charged {
    time: Duration,
    fuel: u64,
    accesses: Accesses,
}

#[derive(Default)]
pub(super) struct Profile {
    /// The time, step and line of the previous sample.
    last: Option<(Instant, u64, Option<Location>)>,
    /// The call's reads and writes when they were last charged.
    accesses: Accesses,
    lines: HashMap<Location, Charged>,
}

impl Profile {
    /// Starts a profile, given the call's reads and writes so far.
    pub(super) fn new(accesses: Accesses) -> Self {
        Profile { accesses, ..Profile::default() }
    }

    /// Charges new reads and writes to the running line, given the call's totals.
    pub(super) fn count_accesses(
        &mut self,
        totals: Accesses,
        place: impl Fn() -> Option<Location>,
    ) {
        for (kind, (charged, total)) in self.accesses.iter_mut().zip(totals).enumerate() {
            let batch = if *charged < EXACT_ACCESSES { 1 } else { BATCH };
            if total >= *charged + batch
                && let Some(place) = place()
                && let Some(count) = self.lines.entry(place).or_default().accesses.get_mut(kind)
            {
                *count += total - std::mem::replace(charged, total);
            }
        }
    }

    /// Takes a sample, given the call's steps so far. The first one charges nothing.
    pub(super) fn sample(&mut self, place: Option<Location>, fuel: u64) {
        let now = Instant::now();
        let Some(((then, before, previous), place)) =
            self.last.replace((now, fuel, place.clone())).zip(place)
        else {
            return;
        };
        // Luau counts a call's step before it runs, so the time up to the very next step is that of the earlier line.
        let timed = previous.filter(|_| fuel == before + 1).unwrap_or_else(|| place.clone());
        self.lines.entry(timed).or_default().time += now - then;
        self.lines.entry(place).or_default().fuel += fuel.saturating_sub(before);
    }

    /// Moves the cost of a source's implicit `return` to its last line of code. Luau puts it after the final line break.
    pub(super) fn move_implicit_return(&mut self, (name, source): Source<'_>) {
        let lines = (1..).zip(source.split('\n').map(str::trim));
        let is_code = |(_, text): &(usize, &str)| !text.is_empty() && !text.starts_with("--");
        if let Some(end) = self.lines.remove(&(name.into(), lines.clone().count())) {
            let line = lines.filter(is_code).last().map_or(1, |(line, _)| line);
            let last = self.lines.entry((name.into(), line)).or_default();
            last.time += end.time;
            last.fuel += end.fuel;
            last.accesses.iter_mut().zip(end.accesses).for_each(|(sum, count)| *sum += count);
        }
    }

    /// Returns the most expensive lines, and names the first of them in the error of a limit.
    pub(super) fn finish(self, error: Option<&mut Error>) -> Vec<LineCost> {
        let mut lines: Vec<_> = self
            .lines
            .into_iter()
            .map(|((script, line), Charged { time, fuel, accesses: [reads, writes] })| {
                let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
                LineCost { script: script.into(), line, fuel, micros, reads, writes }
            })
            .collect();
        let is_by_fuel = matches!(error, Some(Error::ScriptLimit { limit: "fuel", .. }));
        lines.sort_by_key(|cost| {
            (Reverse(if is_by_fuel { cost.fuel } else { cost.micros }), cost.line)
        });
        lines.truncate(REPORTED);
        if let Some(Error::ScriptLimit { limit: "fuel" | "time", max }) = error
            && !lines.is_empty()
        {
            let describe = |LineCost { script, line, fuel, micros, reads, writes }: &LineCost| {
                let cost = if is_by_fuel {
                    format!("{fuel} steps")
                } else {
                    format!("{} ms", micros / 1000)
                };
                format!("{script}:{line} ({cost}, {reads} reads, {writes} writes)")
            };
            let first: Vec<_> = lines.iter().take(IN_MESSAGE).map(describe).collect();
            *max += &format!("; the most expensive lines: {}", first.join(", "));
        }
        lines
    }
}
