//! Points of the plots.

use serde::{Deserialize, Serialize};

use crate::stats::median;

/// Several named lines, each with the points of all rounds, ordered by x.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Lines(pub Vec<(String, Vec<(f64, f64)>)>);

impl Lines {
    /// Adds a point to a line.
    pub fn add(&mut self, name: &str, point: (f64, f64)) {
        let Some((_, points)) = self.0.iter_mut().find(|(known, _)| known == name) else {
            self.0.push((name.to_owned(), vec![point]));
            return;
        };
        points.insert(points.partition_point(|(x, _)| *x <= point.0), point);
    }

    /// Adds the points of one round to a line.
    pub fn add_round(&mut self, name: &str, points: Vec<(f64, f64)>) {
        points.into_iter().for_each(|point| self.add(name, point));
    }

    /// Returns the lines with one point for each x: the median of the rounds.
    pub fn medians(&self) -> Lines {
        let mut medians = Lines::default();
        for (name, points) in &self.0 {
            for rounds in points.chunk_by(|a, b| a.0.total_cmp(&b.0).is_eq()) {
                let [(x, _), ..] = rounds else { continue };
                medians.add(name, (*x, median(rounds.iter().map(|(_, y)| *y))));
            }
        }
        medians
    }

    /// Iterates over the points of all lines.
    pub fn points(&self) -> impl Iterator<Item = (f64, f64)> {
        self.0.iter().flat_map(|(_, points)| points.iter().copied())
    }
}

/// The points of the plots.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Series {
    /// Calls per second by number of clients.
    pub clients: Lines,
    /// Milliseconds by percentile.
    pub latency: Lines,
    /// Writes per second by seconds since the leader was killed.
    pub failover: Lines,
    /// MiB per node by number of keys.
    pub memory: Lines,
    /// Useful calls by offered calls, both as multiples of the capacity.
    #[serde(default)]
    pub overload: Lines,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_point_is_the_median_of_its_rounds() {
        let mut lines = Lines::default();
        for (at_five, at_one) in [(90.0, 1.0), (3.0, 2.0), (1.0, 70.0)] {
            lines.add_round("etcd", vec![(5.0, at_five), (1.0, at_one)]);
        }
        assert_eq!(lines.medians().0, [("etcd".to_owned(), vec![(1.0, 2.0), (5.0, 3.0)])]);
    }
}
