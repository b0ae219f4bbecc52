//! The result of a row.

use serde::{Deserialize, Serialize};

use crate::stats::{Direction, Round, Summary, format_figure, median_interval};

/// The result of a row.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RowResult {
    pub name: String,
    /// Description of our side.
    pub what: String,
    /// Description of the other side.
    pub peer: String,
    /// Unit of the figures.
    pub unit: String,
    /// The side of the target that the ratio must be on.
    pub direction: Direction,
    pub target: f64,
    /// The rounds; none if the row failed.
    pub rounds: Vec<Round>,
    /// A remark for readers, or the reason of a failure.
    pub note: String,
}

/// With fewer rounds, not even their whole range is a 95% interval.
const SIGNIFICANT_ROUNDS: usize = 6;

impl RowResult {
    /// Takes the target from a comparison with the last release, unless both builds are known and equal. PGO alone gains
    /// enough to hide a regression.
    #[must_use]
    pub fn for_builds(self, ours: Option<&str>, released: Option<&str>) -> Self {
        if !self.name.ends_with("-released") || (ours.is_some() && ours == released) {
            return self;
        }
        let peer = format!("{}; no verdict, because the builds are unequal or unknown", self.peer);
        RowResult { peer, direction: Direction::Reported, ..self }
    }

    /// Returns true if the row has figures, whether or not they meet its target.
    pub fn is_measured(&self) -> bool {
        !self.rounds.is_empty()
    }

    /// Returns true if the target is met.
    pub fn met(&self) -> bool {
        matches!(self.verdict(), "ok" | "level")
    }

    /// The upper end of the interval, for a comparison with the last release: to be level within the noise is enough there.
    fn best_case_against_release(&self) -> Option<f64> {
        let is_judged = self.name.ends_with("-released") && self.rounds.len() >= SIGNIFICANT_ROUNDS;
        let (_, high) = median_interval(self.rounds.iter().map(Round::ratio))?;
        is_judged.then_some(high)
    }

    /// Returns true if the row could not be measured, or is significantly slower than the last release.
    pub fn fails(&self) -> bool {
        matches!(self.verdict(), "failed" | "slower")
    }

    /// Returns `ok` or `short` by the median, `-` if there is no target, or `failed`. A median below the last release's is
    /// `level` if the interval reaches it, and otherwise `slower`.
    pub fn verdict(&self) -> &'static str {
        let meets = |ratio| self.direction.met(ratio, self.target);
        match self.best_case_against_release() {
            _ if !self.is_measured() => "failed",
            _ if !self.has_target() => "-",
            _ if meets(Summary::of(&self.rounds).ratio) => "ok",
            Some(best) if meets(best) => "level",
            Some(_) => "slower",
            None => "short",
        }
    }

    /// Formats the target, such as `≥ 4`; `-` if there is none.
    pub fn target_text(&self) -> String {
        match self.direction {
            Direction::Reported => "-".to_owned(),
            direction => format!("{} {}", direction.sign(), self.target),
        }
    }

    /// Returns true if there is a target.
    pub fn has_target(&self) -> bool {
        self.direction != Direction::Reported
    }

    /// Counts the rounds in which unrelated processes used much of the machine.
    pub fn noisy_rounds(&self) -> usize {
        self.rounds.iter().filter(|round| round.noise.is_noisy()).count()
    }

    /// Returns the line to print when the row is done: `name ours peer ratio target ok|short`.
    pub fn line(&self) -> String {
        let Summary { ours, peer, ratio } = Summary::of(&self.rounds);
        let target = self.target_text().replace(' ', "");
        let verdict = self.verdict();
        let (ours, peer, ratio) = (format_figure(ours), format_figure(peer), format_figure(ratio));
        format!("{:<18} {ours:>9} {peer:>9} {ratio:>8} {target:>7} {verdict}", self.name)
    }
}

/// Returns the result of a row with these figures, for tests.
#[cfg(test)]
pub(crate) fn example_row(name: &str, pairs: &[(f64, f64)]) -> RowResult {
    let noise = crate::stats::Noise { other_cores: 0.1, fdatasync: (900.0, 1100.0) };
    RowResult {
        name: name.to_owned(),
        what: format!("what {name} is"),
        peer: "etcd".to_owned(),
        unit: "1/s".to_owned(),
        direction: Direction::AtLeast,
        target: 4.0,
        rounds: pairs.iter().map(|&(ours, peer)| Round { ours, peer, noise }).collect(),
        note: String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_significant_loss_against_the_release_fails() {
        let verdict = |name, ratios: &[f64]| {
            let pairs: Vec<_> = ratios.iter().map(|ratio| (*ratio, 1.0)).collect();
            let row = RowResult { target: 1.0, ..example_row(name, &pairs) };
            (row.verdict(), row.fails())
        };
        let (level, slower) = ([0.9, 0.9, 0.9, 0.9, 0.9, 1.1], [0.9; 6]);
        assert_eq!(verdict("put-released", &level), ("level", false));
        assert_eq!(verdict("put-released", &[1.0; 6]), ("ok", false));
        assert_eq!(verdict("put-released", &slower), ("slower", true));
        assert_eq!(verdict("put-released", &slower[1..]), ("short", false));
        assert_eq!(verdict("put-grpc", &level), ("short", false));
    }

    #[test]
    fn only_equal_builds_get_a_verdict_against_the_release() {
        let verdicts = |name, ours, released| {
            [&[(5.0, 1.0); 6][..], &[(1.0, 2.0); 6], &[]]
                .map(|pairs| example_row(name, pairs).for_builds(ours, released).verdict())
        };
        let (pgo, plain) = (Some("profile release with PGO"), Some("profile release without PGO"));
        assert_eq!(verdicts("put-released", pgo, pgo), ["ok", "slower", "failed"]);
        for (ours, released) in [(pgo, plain), (plain, pgo), (pgo, None), (None, pgo), (None, None)]
        {
            assert_eq!(verdicts("put-released", ours, released), ["-", "-", "failed"]);
            assert_eq!(verdicts("put-grpc", ours, released), ["ok", "short", "failed"]);
        }
    }

    #[test]
    fn printed_line_has_six_columns() {
        let line =
            example_row("put-grpc", &[(8000.0, 2000.0), (9000.0, 3000.0), (9000.0, 2000.0)]).line();
        let columns: Vec<_> = line.split_whitespace().collect();
        assert_eq!(columns, ["put-grpc", "8,000", "2,000", "4.00", "≥4", "ok"]);
        assert!(example_row("x", &[(3.0, 1.0)]).line().ends_with(" short"));
        let untargeted =
            RowResult { direction: Direction::Reported, ..example_row("x", &[(3.0, 1.0)]) };
        assert!(untargeted.line().ends_with(" - -"));
    }
}
