//! The results of a run, as they are stored: the document and the plots are made from them.

mod row;
mod series;

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::machine::Machine;
use crate::settings::Settings;

pub use row::RowResult;
pub use series::{Lines, Series};

/// The results of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Results {
    /// End of the run, in seconds since 1970.
    pub at: u64,
    /// Profile and commit of the measured binary, as far as they are known.
    pub build: String,
    /// Modification time of the measured binary, in seconds since 1970.
    #[serde(default)]
    pub built_at: i64,
    /// The settings of the run.
    pub how: RunSettings,
    pub machine: Machine,
    /// Name and version of each program.
    pub versions: Vec<(String, String)>,
    /// The rows, in the order of the table.
    pub rows: Vec<RowResult>,
    /// Points of the plots.
    pub series: Series,
}

/// The settings of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunSettings {
    /// Rounds of a row.
    pub rounds: usize,
    /// Duration of the counted load, in seconds.
    pub seconds: f64,
    /// Duration of the load before that, in seconds.
    pub warmup_seconds: f64,
    /// True if the run used less data.
    pub quick: bool,
}

impl From<&Settings> for RunSettings {
    fn from(settings: &Settings) -> Self {
        RunSettings {
            rounds: settings.rounds,
            seconds: settings.duration.as_secs_f64(),
            warmup_seconds: settings.warmup.as_secs_f64(),
            quick: settings.quick,
        }
    }
}

impl Results {
    /// Reads stored results.
    pub fn read(path: &Path) -> Result<Self, String> {
        let text = std::fs::read(path).map_err(|e| format!("{}: {e}", path.display()))?;
        serde_json::from_slice(&text).map_err(|e| format!("{}: {e}", path.display()))
    }

    /// Returns the unfinished run that is stored at `path`, without the rows that could not be measured.
    ///
    /// # Errors
    /// When there is none, it has a row that is not `selected`, or it was measured under other conditions than `self`.
    pub fn resume(&self, path: &Path, selected: &[&str]) -> Result<Self, String> {
        let remedy = "begin a new run without --resume";
        let mut earlier =
            Results::read(path).map_err(|e| format!("no run can be resumed ({e}): {remedy}"))?;
        let conditions = [
            (earlier.built_at == self.built_at, "another KVdb binary"),
            (earlier.versions == self.versions, "other versions of the programs"),
            (earlier.how == self.how, "other values of --quick, --rounds or --seconds"),
            (earlier.machine == self.machine, "another machine"),
            (earlier.rows.iter().all(|row| selected.contains(&row.name.as_str())), "other --rows"),
        ];
        if let Some((_, difference)) = conditions.iter().find(|(is_same, _)| !is_same) {
            return Err(format!("the unfinished run used {difference}: change that, or {remedy}"));
        }
        earlier.rows.retain(RowResult::is_measured);
        Ok(earlier)
    }

    /// Stores the results. An interruption leaves the previous file intact.
    pub fn write(&self, path: &Path) -> Result<(), String> {
        let text = serde_json::to_string_pretty(self).map_err(|e| e.to_string())?;
        let new = path.with_extension("tmp");
        std::fs::write(&new, text + "\n")
            .and_then(|()| std::fs::rename(&new, path))
            .map_err(|e| format!("{}: {e}", path.display()))
    }
}

#[cfg(test)]
pub(crate) use row::example_row;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_results_can_be_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.json");
        let mut results =
            Results { rows: vec![example_row("a", &[(1.0, 2.0)])], ..Results::default() };
        results.series.clients.add("etcd", (1.0, 400.0));
        results.write(&path).unwrap();
        assert_eq!(Results::read(&path).unwrap(), results);
        std::fs::write(&path, "{}").unwrap();
        assert!(Results::read(&path).is_err());
    }

    #[test]
    fn a_resumed_run_keeps_every_measured_row_even_if_it_is_slow() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.unfinished.json");
        let slow = example_row("put-released", &[(1.0, 2.0); 6]);
        let mut stored = Results {
            build: "the commit at its start".into(),
            rows: vec![example_row("failed", &[]), slow.clone()],
            ..Results::default()
        };
        stored.series.memory.add("etcd", (1.0, 400.0));
        stored.write(&path).unwrap();
        assert!(slow.fails());
        let resume = |selected: &[&str]| Results::default().resume(&path, selected);
        assert!(resume(&["failed"]).unwrap_err().contains("--rows"));
        assert_eq!(
            resume(&["failed", "put-released", "next"]),
            Ok(Results { rows: vec![slow], ..stored })
        );
    }

    #[test]
    fn a_run_is_resumed_only_under_the_same_conditions() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("results.unfinished.json");
        let same = || Results { machine: Machine::here(dir.path()), ..Results::default() };
        assert!(same().resume(&path, &[]).unwrap_err().contains("no run can be resumed"));
        same().write(&path).unwrap();
        assert_eq!(same().resume(&path, &[]), Ok(same()));
        for (changed, named) in [
            (Results { built_at: 1, ..same() }, "binary"),
            (Results { versions: vec![("etcd".into(), "4".into())], ..same() }, "versions"),
            (Results { how: RunSettings::from(&Settings::QUICK), ..same() }, "--rounds"),
            (Results { machine: Machine::default(), ..same() }, "machine"),
        ] {
            let error = changed.resume(&path, &[]).unwrap_err();
            assert!(error.contains(named), "{error}");
        }
    }
}
