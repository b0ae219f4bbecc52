//! Turns the rounds of a row into one ratio, and compares it with the target.
//!
//! Absolute figures of a shared machine are noisy, so only ratios are judged: each round measures KVdb and
//! the other database directly one after the other, its ratio comes from that pair, and the result of the row
//! is the median of these ratios.

use serde::{Deserialize, Serialize};

/// The side of the target that a ratio must be on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// KvdbCluster ÷ theirs must be the target or more: for rates.
    AtLeast,
    /// KvdbCluster ÷ theirs must be the target or less: for times and bytes.
    AtMost,
    /// There is no target; the figure is for information.
    Reported,
}

impl Direction {
    /// Returns the sign that is written before a target.
    pub fn sign(self) -> char {
        match self {
            Direction::AtLeast => '≥',
            Direction::AtMost => '≤',
            Direction::Reported => '-',
        }
    }

    /// Returns true if the ratio meets the target.
    pub fn met(self, ratio: f64, target: f64) -> bool {
        match self {
            Direction::AtLeast => ratio >= target,
            Direction::AtMost => ratio <= target,
            Direction::Reported => true,
        }
    }
}

/// The two figures of a round, and what else the machine did.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Round {
    /// Our figure.
    pub ours: f64,
    /// The figure of the other database.
    pub peer: f64,
    /// Disturbances while either side was measured.
    pub noise: Noise,
}

impl Round {
    /// Returns ours ÷ theirs; NaN if there is nothing to divide by.
    pub fn ratio(&self) -> f64 {
        if self.peer > 0.0 { self.ours / self.peer } else { f64::NAN }
    }
}

/// Disturbances during a measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Noise {
    /// Processor cores that unrelated processes used.
    pub other_cores: f64,
    /// Lowest and highest rate of the disk test (append a page, fdatasync), which runs before and after each
    /// measurement.
    pub fdatasync: (f64, f64),
}

/// Cores used by unrelated processes that make a round noisy.
const NOISY_CORES: f64 = 0.25;

impl Noise {
    /// Combines two measurements: the worse of each figure.
    pub fn with(self, other: Noise) -> Noise {
        let (a, b) = (self.fdatasync, other.fdatasync);
        Noise {
            other_cores: self.other_cores.max(other.other_cores),
            fdatasync: (a.0.min(b.0), a.1.max(b.1)),
        }
    }

    /// Returns true if unrelated processes used much of the machine.
    pub fn is_noisy(&self) -> bool {
        self.other_cores > NOISY_CORES
    }
}

/// Returns the middle value; for an even count, the mean of the two in the middle; for none, NaN. NaNs are
/// skipped.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut sorted: Vec<f64> = values.into_iter().filter(|value| !value.is_nan()).collect();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    let upper = sorted.get(middle).copied().unwrap_or(f64::NAN);
    if sorted.len() % 2 == 1 {
        return upper;
    }
    let lower = middle.checked_sub(1).and_then(|lower| sorted.get(lower)).copied();
    lower.map_or(f64::NAN, |lower| f64::midpoint(lower, upper))
}

/// Returns the range of the values. From nine values on, it omits the extremes, and is a 95% confidence interval of the median.
pub fn median_interval(values: impl IntoIterator<Item = f64>) -> Option<(f64, f64)> {
    let mut sorted: Vec<f64> = values.into_iter().filter(|value| !value.is_nan()).collect();
    sorted.sort_by(f64::total_cmp);
    // The number of values below the true median has a binomial distribution. Each tail may have 2.5%.
    let (count, mut left_out) = (sorted.len(), 0);
    let mut chance = 0.5_f64.powf(count as f64);
    let mut tail = chance;
    while left_out < count / 2 {
        chance *= (count - left_out) as f64 / (left_out + 1) as f64;
        tail += chance;
        if tail > 0.025 {
            break;
        }
        left_out += 1;
    }
    Some((*sorted.get(left_out)?, *sorted.iter().rev().nth(left_out)?))
}

/// The round with the median ratio. Separate medians of the two figures could come from a fast minute and a slow one.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Summary {
    /// Our figure.
    pub ours: f64,
    /// The other database's figure.
    pub peer: f64,
    /// Their ratio.
    pub ratio: f64,
}

impl Summary {
    /// Summarizes rounds. Of an even number, the two in the middle are averaged.
    pub fn of(rounds: &[Round]) -> Self {
        let mut sorted = Vec::from_iter(rounds.iter().filter(|round| !round.ratio().is_nan()));
        sorted.sort_by(|a, b| a.ratio().total_cmp(&b.ratio()));
        let middle =
            sorted.get(sorted.len().saturating_sub(1) / 2..=sorted.len() / 2).unwrap_or_default();
        let ours = median(middle.iter().map(|round| round.ours));
        let peer = median(middle.iter().map(|round| round.peer));
        Summary { ours, peer, ratio: ours / peer }
    }
}

/// Formats a figure with about three digits: `0.0123`, `1.23`, `123`, `12,345`.
pub fn format_figure(value: f64) -> String {
    match value.abs() {
        _ if value.is_nan() => "-".to_owned(),
        0.0 => "0".to_owned(),
        size if size >= 100.0 => grouped(value),
        size if size >= 10.0 => format!("{value:.1}"),
        size if size >= 0.1 => format!("{value:.2}"),
        _ => format!("{value:.4}"),
    }
}

/// Formats a whole number with a comma before each group of three digits.
fn grouped(value: f64) -> String {
    let digits = format!("{:.0}", value.abs());
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index) % 3 == 0 {
            text.push(',');
        }
        text.push(digit);
    }
    if value < 0.0 { format!("-{text}") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round(ours: f64, peer: f64) -> Round {
        Round { ours, peer, noise: Noise::default() }
    }

    #[test]
    fn median_is_the_middle() {
        assert_eq!(median([3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median([4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median([7.0, f64::NAN]), 7.0);
        assert!(median([]).is_nan());
    }

    #[test]
    fn ratio_is_taken_within_a_round() {
        // A slow minute halves both figures of the second round, and leaves its ratio as it is.
        let summary = Summary::of(&[round(10.0, 2.0), round(5.0, 1.0), round(12.0, 2.0)]);
        assert_eq!(summary.ratio, 5.0);
        assert_eq!((summary.ours, summary.peer), (5.0, 1.0));
        let even =
            Summary::of(&[round(9.0, 1.0), round(2.0, 1.0), round(1.0, 1.0), round(12.0, 3.0)]);
        assert_eq!(even, Summary { ours: 7.0, peer: 2.0, ratio: 3.5 });
        assert!(Summary::of(&[]).ratio.is_nan());
        assert!(round(1.0, 0.0).ratio().is_nan());
    }

    #[test]
    fn target_is_met_on_one_side_only() {
        assert!(Direction::AtLeast.met(4.0, 4.0) && !Direction::AtLeast.met(3.9, 4.0));
        assert!(Direction::AtMost.met(0.7, 0.7) && !Direction::AtMost.met(0.71, 0.7));
        assert!(!Direction::AtLeast.met(f64::NAN, 1.0) && !Direction::AtMost.met(f64::NAN, 1.0));
    }

    #[test]
    fn combined_noise_is_the_worse_of_both() {
        let wait_until_idle = Noise { other_cores: 0.1, fdatasync: (900.0, 1000.0) };
        let loud = Noise { other_cores: 0.6, fdatasync: (700.0, 950.0) };
        let both = wait_until_idle.with(loud);
        assert_eq!(both, Noise { other_cores: 0.6, fdatasync: (700.0, 1000.0) });
        assert!(both.is_noisy() && !wait_until_idle.is_noisy());
    }

    #[test]
    fn figures_are_short() {
        let texts: Vec<_> =
            [0.0, 0.0123, 1.234, 12.34, 999.6, 1_234_567.0, f64::NAN].map(format_figure).into();
        assert_eq!(texts, ["0", "0.0123", "1.23", "12.3", "1,000", "1,234,567", "-"]);
    }
}
