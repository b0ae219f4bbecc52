//! The stages of traced calls: how long each takes, on average.

use std::collections::BTreeMap;

/// The stages, in the order of a call, with what happens in each.
const STAGES: [(&str, &str); 5] = [
    ("read", "the request is read, and its caller is known"),
    ("wait", "it is queued behind earlier calls in its bucket"),
    ("run", "it runs"),
    ("commit", "a majority gets it on disk; it is applied"),
    ("answer", "response is built"),
];
/// Width of the bar for the longest stage.
const BAR: f64 = 30.0;

/// Times of all traced calls.
#[derive(Debug, Default)]
pub(super) struct Stages {
    calls: u64,
    /// The sum of each stage in milliseconds.
    sums: BTreeMap<String, f64>,
}

impl Stages {
    /// Adds the header `Server-Timing` of an answer: `wait;dur=0.12, run;dur=0.03`.
    pub(super) fn add(&mut self, timing: &str) {
        self.calls += 1;
        for stage in timing.split(", ") {
            if let Some((name, took)) = stage.split_once(";dur=")
                && let Ok(took) = took.parse::<f64>()
            {
                *self.sums.entry(name.to_owned()).or_default() += took;
            }
        }
    }

    /// The mean of each stage in milliseconds.
    pub(super) fn means(&self) -> BTreeMap<String, f64> {
        let calls = self.calls.max(1) as f64;
        self.sums.iter().map(|(name, sum)| (name.clone(), sum / calls)).collect()
    }

    /// A line with a bar for each stage, and one for the rest of the mean latency.
    pub(super) fn text(&self, latency_ms: f64) -> String {
        let means = self.means();
        let mut rows: Vec<_> = STAGES
            .iter()
            .filter_map(|(name, what)| Some((*name, *means.get(*name)?, *what)))
            .collect();
        let known: f64 = rows.iter().map(|(_, mean, _)| mean).sum();
        rows.push((
            "network",
            (latency_ms - known).max(0.0),
            "the round trip, any hop to the leader, and delays in the client",
        ));
        let longest = rows.iter().map(|(_, mean, _)| *mean).fold(f64::MIN_POSITIVE, f64::max);
        let mut text = "\nmean times, ms\n".to_owned();
        for (name, mean, what) in rows {
            // Between 0 and `BAR`.
            #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss)]
            let bar = "█".repeat((mean / longest * BAR).round() as usize);
            text += &format!("{name:<9}{mean:>8.3}  {bar:<30}  {what}\n");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_the_latency_is_the_networks() {
        let mut stages = Stages::default();
        stages.add("read;dur=0.100, commit;dur=1.000, answer;dur=0.100");
        stages.add("read;dur=0.300, commit;dur=3.000, answer;dur=0.100");
        assert_eq!(stages.means()["commit"], 2.0);
        let text = stages.text(3.0);
        let line =
            |name: &str| text.lines().find(|line| line.starts_with(name)).unwrap().to_owned();
        assert!(
            line("network").contains("0.700") && line("commit").contains(&"█".repeat(30)),
            "{text}"
        );
        assert!(!text.contains("wait"), "no call had it");
    }
}
