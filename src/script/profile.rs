//! Finds the lines of a script that cost most.
//!
//! A dry run is profiled from its start, and any other call only once it has used a part of its time or fuel. A sample charges
//! everything since the previous one to the running line. Each host function ends with a sample, so reads and writes are exact.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use smol_str::SmolStr;

use crate::error::Error;
use crate::kv::LineCost;

/// The number of lines in a dry run's report, and in the message of a limit.
const REPORTED: usize = 10;
const IN_MESSAGE: usize = 3;

/// Steps, reads and writes.
type Counts = [u64; 3];
/// A script and its line.
type Place = (SmolStr, usize);

#[derive(Default)]
pub(super) struct Profile {
    last: Option<(Instant, Counts, Option<Place>)>,
    lines: HashMap<Place, (Option<Duration>, Counts)>,
}

impl Profile {
    /// Takes a sample, given the call's totals so far. The first one charges nothing.
    pub(super) fn sample(&mut self, place: Option<Place>, totals: Counts) {
        let now = Instant::now();
        let Some(((then, before, previous), place)) =
            self.last.replace((now, totals, place.clone())).zip(place)
        else {
            return;
        };
        // Luau counts a call's step before it runs, so the time up to the very next step is that of the earlier line.
        let timed =
            previous.filter(|_| totals[0] == before[0] + 1).unwrap_or_else(|| place.clone());
        *self.lines.entry(timed).or_default().0.get_or_insert_default() += now - then;
        let (_, counts) = self.lines.entry(place).or_default();
        for (count, (total, before)) in counts.iter_mut().zip(totals.into_iter().zip(before)) {
            *count += total.saturating_sub(before);
        }
    }

    /// Returns the most expensive lines, and names the first of them in the error of a limit.
    pub(super) fn finish(self, error: Option<&mut Error>) -> Vec<LineCost> {
        let mut lines: Vec<_> = self
            .lines
            .into_iter()
            // The implicit `return` at the end of a source has one step and no time, and is no line of the user's.
            .filter(|(_, cost)| *cost != (None, [1, 0, 0]))
            .map(|((script, line), (time, [fuel, reads, writes]))| {
                let micros =
                    u64::try_from(time.unwrap_or_default().as_micros()).unwrap_or(u64::MAX);
                LineCost { script: script.into(), line, fuel, micros, reads, writes }
            })
            .collect();
        let is_by_fuel = matches!(error, Some(Error::ScriptLimit { limit: "fuel", .. }));
        lines
            .sort_by_key(|own| (Reverse(if is_by_fuel { own.fuel } else { own.micros }), own.line));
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
