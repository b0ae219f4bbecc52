//! Presets: named calls of `jepsen`, and the groups of them that the tiers of checks run.

use std::io::{self, BufRead as _, BufReader};
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::time::Instant;

use super::print_line;

/// The seed of CI. It never changes, so that a failure points to the commit.
pub const FIXED_SEED: u64 = 20_261_124;
/// Number of presets at a time: each has its own namespaces, and limits its request rate.
const JOBS: usize = 4;
/// Number of processes that share the mutants, because a hunt mostly waits.
const MUTANT_PARTS: usize = 3;

const HANGS: [&str; 3] = ["sync-hang-one", "sync-hang-leader", "disk-hang-leader"];
const INCIDENTS: [&str; 6] =
    ["rollback", "large-packets", "no-inodes", "deleted-files", "clock-years", "outage"];
/// Histories for the faults and workloads that a random one seldom or never has.
const HISTORIES: [(&str, &str); 8] = [
    ("progress", "--progress --faults partition-leader --load idle --rtt 200"),
    ("jobs", "--workloads jobs,watch,app,half"),
    ("indexes", "--workloads indexes,live,cache"),
    ("moves", "--knobs moves --workloads idempotent,append,fencing,cache"),
    (
        "coordination",
        "--workloads fencing,queue --faults kill-leader,pause-leader,partition-leader,clock-jump",
    ),
    (
        "distance",
        "--workloads register,counter,append --faults distance,pause-leader,partition-leader,rolling-restart",
    ),
    (
        "slow-reads",
        "--workloads idempotent,append,bank,set --faults slow-reads,kill-leader,rolling-restart",
    ),
    ("resolver", "--progress --faults slow-resolver --load idle --rtt 0"),
];

/// A named call of `jepsen`.
#[derive(Clone, Debug)]
pub struct Preset {
    /// Its own name.
    pub name: String,
    /// The name that selects it together with others.
    pub group: &'static str,
    /// The arguments, separated by blanks.
    pub arguments: String,
    /// Runs the binary with the feature `mutants`, which `KVDB_MUTANTS_BIN` names.
    needs_failpoints: bool,
    /// Runs at full speed, which would starve the others.
    is_alone: bool,
}

/// Returns all presets. Those of the groups `ci` and `shipped` ignore the seed.
pub fn presets(seed: u64) -> Vec<Preset> {
    let preset = |group, name: &str, arguments| Preset {
        name: name.to_owned(),
        group,
        arguments,
        needs_failpoints: false,
        is_alone: false,
    };
    let run = |seed, rest: &str| format!("run --seconds 20 --seed {seed} {rest}");
    let history = |name, rest: &str| {
        preset("nightly", name, run(seed, &format!("--histories 1 --nodes 3 {rest}")))
    };
    let held = |fault| history(fault, &format!("--progress --faults {fault} --load idle --rtt 0"));
    let incident =
        |fault| history(fault, &format!("--workloads register,append,set --faults {fault}"));
    let with_failpoints = |preset| Preset { needs_failpoints: true, ..preset };
    let alone = |preset| Preset { is_alone: true, ..preset };

    let mut all = vec![
        preset("ci", "short", run(FIXED_SEED, "--histories 2")),
        preset("ci", "mixed", run(FIXED_SEED, "--histories 2 --knobs mixed --nodes 3")),
        preset("shipped", "shipped", run(FIXED_SEED, "--histories 3")),
        with_failpoints(preset("nightly", "failpoints", run(seed, "--histories 2"))),
    ];
    all.extend(HISTORIES.map(|(name, rest)| history(name, rest)));
    all.extend(HANGS.map(held));
    all.extend(INCIDENTS.map(incident));
    all.push(alone(held("overload")));
    // A history draws only a few kinds of faults, so this injects each kind once.
    let every_fault = preset("nightly", "every-fault", format!("faults --seed {seed}"));
    all.push(alone(with_failpoints(every_fault)));
    all.extend((0..MUTANT_PARTS).map(|part| {
        let hunt =
            format!("mutants --seconds 16 --seed {seed} --part {part} --parts {MUTANT_PARTS}");
        with_failpoints(preset("mutants", &format!("mutants-{part}"), hunt))
    }));
    all
}

/// Returns the presets that have one of these names, or are in such a group.
pub fn named_presets(names: &[String], seed: u64) -> Result<Vec<Preset>, String> {
    let mut all = presets(seed);
    let has = |preset: &Preset, name: &String| preset.name == *name || preset.group == name;
    if let Some(name) = names.iter().find(|name| !all.iter().any(|preset| has(preset, name))) {
        return Err(format!("no preset `{name}`: `jepsen list` has them"));
    }
    all.retain(|preset| names.iter().any(|name| has(preset, name)));
    Ok(all)
}

/// Runs each preset in a process of its own, also after a failure, and returns the names of those that failed.
pub fn run_presets<'a>(presets: &'a [Preset], reports: &Path) -> Vec<&'a str> {
    let failed = Mutex::new(Vec::new());
    for (is_alone, jobs) in [(false, JOBS), (true, 1)] {
        let waiting = Mutex::new(presets.iter().filter(|preset| preset.is_alone == is_alone));
        let next = || waiting.lock().expect("no thread panics").next();
        let work = || {
            for preset in std::iter::from_fn(next).filter(|preset| !preset.passes(reports)) {
                failed.lock().expect("no thread panics").push(preset.name.as_str());
            }
        };
        std::thread::scope(|scope| (0..jobs).for_each(|_| drop(scope.spawn(work))));
    }
    failed.into_inner().expect("no thread panics")
}

impl Preset {
    fn passes(&self, reports: &Path) -> bool {
        let began = Instant::now();
        let outcome = self.run(reports);
        let verdict =
            outcome.as_ref().map_or_else(|why| format!("FAILED ({why})"), |()| "ok".into());
        print_line(&format!("{}: {verdict} after {} s", self.name, began.elapsed().as_secs()));
        outcome.is_ok()
    }

    /// Prints each line of the output after the preset's name.
    fn run(&self, reports: &Path) -> io::Result<()> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(self.arguments.split(' '));
        if !self.arguments.starts_with("faults ") {
            command.arg("--reports").arg(reports.join(&self.name));
        }
        if self.needs_failpoints {
            let missing = || io::Error::other("KVDB_MUTANTS_BIN is not set: use `make jepsen`");
            command.env("KVDB_BIN", std::env::var_os("KVDB_MUTANTS_BIN").ok_or_else(missing)?);
        }
        let (output, writer) = io::pipe()?;
        let mut child = command.stdout(writer.try_clone()?).stderr(writer).spawn()?;
        // The command holds the pipe open.
        drop(command);
        for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
            print_line(&format!("{}: {}", self.name, String::from_utf8_lossy(&line)));
        }
        let status = child.wait()?;
        if status.success() { Ok(()) } else { Err(io::Error::other(status.to_string())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arguments(name: &str, seed: u64) -> Vec<String> {
        let named = named_presets(&[name.to_owned()], seed).unwrap();
        named.into_iter().map(|preset| preset.arguments).collect()
    }

    #[test]
    fn a_name_selects_one_preset_or_its_group() {
        for preset in presets(7) {
            assert_eq!(arguments(&preset.name, 7), std::slice::from_ref(&preset.arguments));
            assert!(arguments(preset.group, 7).contains(&preset.arguments));
        }
        assert!(named_presets(&["ci".to_owned(), "nothing".to_owned()], 7).is_err());
    }

    #[test]
    fn the_seed_reaches_the_nightly_presets_but_not_those_of_ci() {
        assert_eq!(arguments("ci", 7), arguments("ci", 8));
        assert!(arguments("nightly", 7).iter().all(|line| line.contains("--seed 7")));
    }
}
