//! Compares a node's clock with the voters': is it good, and must a step of the wall clock be followed?

use super::{Clocks, apart};

/// The distance of a node's time from the voters'.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Skew {
    /// Milliseconds by which it is ahead of their median.
    pub offset_ms: i64,
    /// True if it is too far away to stamp commands.
    pub is_skewed: bool,
}

/// The result of a comparison.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ComparisonResult {
    /// `None` if the clocks of no majority are known.
    pub skew: Option<Skew>,
    /// True if the wall clock has stepped and must be followed.
    pub follow: bool,
    /// The median of the times, if there are other voters.
    pub median: Option<i64>,
}

/// A node's clocks beside those of the voters.
pub struct Comparison<'a> {
    /// This node's clocks.
    pub own: Clocks,
    /// True if this node is a voter.
    pub votes: bool,
    /// The known clocks of the other voters.
    pub others: &'a [Clocks],
    /// Number of voters.
    pub voters: usize,
    /// Largest distance at which a clock counts as good.
    pub bound_ms: i64,
}

impl Comparison<'_> {
    /// Compares them.
    pub fn result(&self) -> ComparisonResult {
        let Comparison { own, others, .. } = *self;
        let stepped = own.stepped();
        if self.voters <= usize::from(self.votes) {
            let skew = self.votes.then(Skew::default);
            return ComparisonResult { skew, follow: stepped, median: None };
        }
        if !self.is_majority(others.len()) {
            return ComparisonResult::default();
        }
        let time = median(others.iter().map(|other| other.time).chain([own.time]));
        let wall = median(others.iter().map(|other| other.wall).chain([own.wall]));
        let agree = others.iter().filter(|other| self.near(other.wall, own.wall)).count();
        // The second: others are about to follow a step that this node has followed already.
        let is_good = self.near(own.time, time) || self.near(own.time, wall);
        ComparisonResult {
            skew: Some(Skew { offset_ms: own.time.saturating_sub(time), is_skewed: !is_good }),
            follow: stepped
                && self.is_majority(agree)
                && apart(own.wall, wall) < apart(own.time, wall),
            median: Some(time),
        }
    }

    fn near(&self, a: i64, b: i64) -> bool {
        apart(a, b) <= self.bound_ms
    }

    /// Returns true if this many other voters are a majority, together with this node if it votes.
    fn is_majority(&self, others: usize) -> bool {
        (others + usize::from(self.votes)) * 2 > self.voters
    }
}

/// The middle one; of two, the earlier: a clock that is behind lets keys live longer, and one that is
/// ahead ends them.
fn median(clocks: impl Iterator<Item = i64>) -> i64 {
    let mut clocks: Vec<i64> = clocks.collect();
    clocks.sort_unstable();
    clocks.get(clocks.len().saturating_sub(1) / 2).copied().unwrap_or(0)
}

/// Returns true if a clock is known to be too far away.
pub fn is_skewed(skew: Option<Skew>) -> bool {
    skew.is_some_and(|skew| skew.is_skewed)
}

#[cfg(test)]
mod tests;
