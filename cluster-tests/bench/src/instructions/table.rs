//! The table of instructions per call, and the comparison of two such tables.

use std::fmt;

/// A change of less than a tenth is ignored: chance and the compiler cause as much.
const TOLERANCE: u64 = 10;

/// Instructions per call of each microbenchmark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// Versions of the compiler and valgrind, and the kind of the processor.
    pub made_by: String,
    /// Name and figure of each microbenchmark.
    pub rows: Vec<(String, u64)>,
}

/// Prefix of the line with these versions.
const MADE_BY: &str = "# made by ";

impl Table {
    /// Parses a written table. An error is the line that is not valid.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut table = Table::default();
        for line in text.lines() {
            if let Some(made_by) = line.strip_prefix(MADE_BY) {
                made_by.clone_into(&mut table.made_by);
            } else if !line.is_empty() && !line.starts_with('#') {
                table.rows.push(row(line).ok_or_else(|| format!("no row of the table: {line}"))?);
            }
        }
        Ok(table)
    }

    /// Returns the figure of a microbenchmark.
    pub fn get(&self, name: &str) -> Option<u64> {
        self.rows.iter().find(|(row, _)| row == name).map(|(_, figure)| *figure)
    }
}

fn row(line: &str) -> Option<(String, u64)> {
    let mut words = line.split_whitespace();
    let row = (words.next()?.to_owned(), words.next()?.parse().ok()?);
    words.next().is_none().then_some(row)
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "# Instructions of one call in each microbenchmark; README.md says more.")?;
        writeln!(
            f,
            "# `make bench-check ARGS=baseline` writes this, `make bench-check` compares to it."
        )?;
        writeln!(f, "{MADE_BY}{}", self.made_by)?;
        self.rows.iter().try_for_each(|(name, figure)| writeln!(f, "{name:<24}{figure:>12}"))
    }
}

/// A microbenchmark in two tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// Name of the microbenchmark.
    pub name: String,
    /// Its figure in the older table.
    pub before: Option<u64>,
    /// Its figure now.
    pub now: Option<u64>,
}

/// The meaning of a difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Little or no change.
    Same,
    /// The microbenchmark costs more: a failure.
    Rose,
    /// The microbenchmark costs less. The table should be updated, or it would miss the next rise.
    Fell,
    /// The table lacks the microbenchmark: a failure, since no rise would be noticed.
    New,
    /// Only the table has the microbenchmark: a failure, since it was no longer counted.
    Gone,
}

impl Verdict {
    /// Returns true if the comparison fails.
    pub fn fails(self) -> bool {
        matches!(self, Verdict::Rose | Verdict::New | Verdict::Gone)
    }
}

impl Difference {
    /// Returns the meaning.
    pub fn verdict(&self) -> Verdict {
        match (self.before, self.now) {
            (Some(before), Some(now)) if now > before + before / TOLERANCE => Verdict::Rose,
            (Some(before), Some(now)) if now < before - before / TOLERANCE => Verdict::Fell,
            (None, _) => Verdict::New,
            (_, None) => Verdict::Gone,
            _ => Verdict::Same,
        }
    }

    /// Returns the rise in per cent.
    #[expect(clippy::cast_precision_loss, reason = "for people")]
    fn percent(&self) -> Option<f64> {
        let (before, now) = (self.before.filter(|before| *before > 0)?, self.now?);
        Some(100.0 * (now as f64 / before as f64 - 1.0))
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown =
            |figure: Option<u64>| figure.map_or("-".to_owned(), |figure| figure.to_string());
        let change = self.percent().map_or(String::new(), |percent| format!("{percent:+.1} %"));
        let word = match self.verdict() {
            Verdict::Same => "ok",
            Verdict::Rose => "ROSE",
            Verdict::Fell => "fell",
            Verdict::New => "NOT IN THE TABLE",
            Verdict::Gone => "NO SUCH MICROBENCHMARK",
        };
        let (before, now) = (shown(self.before), shown(self.now));
        write!(f, "{:<24}{before:>10}{now:>10}{change:>10}  {word}", self.name)
    }
}

/// Returns true if no microbenchmark costs more, and both tables have the same microbenchmarks, at least one.
pub fn passes(differences: &[Difference]) -> bool {
    !differences.is_empty() && !differences.iter().any(|difference| difference.verdict().fails())
}

/// Compares two tables, row by row.
pub fn compare(before: &Table, now: &Table) -> Vec<Difference> {
    let gone = before.rows.iter().filter(|(name, _)| now.get(name).is_none());
    let names = now.rows.iter().chain(gone).map(|(name, _)| name);
    let difference = |name: &String| Difference {
        name: name.clone(),
        before: before.get(name),
        now: now.get(name),
    };
    names.map(difference).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(rows: &[(&str, u64)]) -> Table {
        let rows = rows.iter().map(|(name, figure)| ((*name).to_owned(), *figure)).collect();
        Table { made_by: "rustc 1".to_owned(), rows }
    }

    fn verdicts(before: &[(&str, u64)], now: &[(&str, u64)]) -> Vec<(String, Verdict)> {
        let differences = compare(&table(before), &table(now));
        differences.into_iter().map(|d| (d.name.clone(), d.verdict())).collect()
    }

    #[test]
    fn written_table_can_be_parsed() {
        let written = table(&[("encode", 1234), ("decode", 5)]);
        assert_eq!(Table::parse(&written.to_string()), Ok(written));
        for bad in ["encode", "encode x", "encode 1 2", "encode -1"] {
            assert!(Table::parse(bad).unwrap_err().contains(bad));
        }
    }

    #[test]
    fn more_than_a_tenth_is_a_rise_or_a_fall() {
        let of = |before, now| verdicts(&[("a", before)], &[("a", now)])[0].1;
        assert_eq!(of(1000, 1000), Verdict::Same);
        assert_eq!(of(1000, 1100), Verdict::Same);
        assert_eq!(of(1000, 1101), Verdict::Rose);
        assert_eq!(of(1000, 900), Verdict::Same);
        assert_eq!(of(1000, 899), Verdict::Fell);
        assert_eq!(of(0, 1), Verdict::Rose);
        assert!(Verdict::Rose.fails() && !Verdict::Fell.fails() && !Verdict::Same.fails());
    }

    #[test]
    fn microbenchmark_in_only_one_table_is_a_failure() {
        let found = verdicts(&[("a", 1), ("old", 2)], &[("new", 3), ("a", 1)]);
        let expected = [("new", Verdict::New), ("a", Verdict::Same), ("old", Verdict::Gone)];
        assert_eq!(found, expected.map(|(name, verdict)| (name.to_owned(), verdict)));
        assert!(Verdict::New.fails() && Verdict::Gone.fails());
    }

    #[test]
    fn one_failed_microbenchmark_fails_the_comparison() {
        let before = table(&[("edge_put", 25_000), ("execute_put", 12_000), ("log_append", 2900)]);
        let planted = |name: &str, figure: u64| {
            let mut now = before.clone();
            now.rows.retain(|(row, _)| row != name);
            now.rows.push((name.to_owned(), figure));
            passes(&compare(&before, &now))
        };
        assert!(planted("execute_put", 12_000), "nothing has changed");
        assert!(planted("execute_put", 13_200), "a tenth more is allowed");
        assert!(!planted("execute_put", 13_201));
        assert!(planted("execute_put", 6000), "a fall is good news");
        assert!(!planted("execute_get", 1), "a microbenchmark that the table does not have");
        let without = table(&[("edge_put", 25_000), ("execute_put", 12_000)]);
        assert!(!passes(&compare(&before, &without)), "a microbenchmark that was not counted");
        assert!(!passes(&compare(&Table::default(), &Table::default())), "nothing was counted");
    }

    #[test]
    fn a_rise_is_shown_with_both_figures() {
        let rise = &compare(&table(&[("encode", 1000)]), &table(&[("encode", 1250)]))[0];
        let words: Vec<_> = rise.to_string().split_whitespace().map(str::to_owned).collect();
        assert_eq!(words, ["encode", "1000", "1250", "+25.0", "%", "ROSE"]);
    }
}
