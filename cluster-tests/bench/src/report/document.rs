//! Fills the templates of `docs/performance.md` and `results.md` with the figures of a run.

use super::plots::Plot;
use crate::results::{Results, RowResult};
use crate::rows::{ROWS, Row};
use crate::stats::{Round, Summary, format_figure, median_interval};

/// The hand-written part. Edit it, and `bench docs` generates the document again.
const TEMPLATE: &str = include_str!("performance.md");
const RESULTS_TEMPLATE: &str = include_str!("results.md");

/// Units of sizes, for which one round is enough.
const SIZE_UNITS: [&str; 2] = ["KiB", "MiB"];

/// The rows with which the page opens. Each is described without reference to another row.
const HEADLINE: [(&str, &str, &str); 11] = [
    ("hot-postgres", "Transfers from one hot account, nodes 2 ms apart", "PostgreSQL"),
    ("tpcc-postgres", "Orders and payments, derived from TPC-C, two warehouses", "PostgreSQL"),
    ("tpcc-10-postgres", "Orders and payments, derived from TPC-C, ten warehouses", "PostgreSQL"),
    ("transfer-valkey", "Bank transfer by a script, 10,000 accounts", "Valkey"),
    ("put-grpc", "Write of 256 bytes", "etcd"),
    ("get-leader", "Linearizable read", "etcd"),
    ("outage", "Pause in writes when the leader is killed", "etcd"),
    ("record-valkey", "Update of a 1 KB JSON record, pipelined", "Valkey"),
    ("stream-valkey", "Bank transfer, pipelined, 100,000 accounts", "Valkey"),
    ("put-p50", "Median latency of a write, one client", "etcd"),
    ("memory", "Memory with a million keys and a 64 MiB cache", "etcd"),
];

/// The rows outside the other tables in which another system may be faster. The page lists those in which it was.
const LOSSES: [(&str, &str, &str); 11] = [
    ("tpcc-load", "Load of 1.1 million rows", "PostgreSQL"),
    ("rank-valkey", "Set a score and get its rank among 10,000", "Valkey"),
    ("library-valkey", "Script with a library, pipelined", "Valkey"),
    ("reads-valkey", "Fifty reads and a write, pipelined", "Valkey"),
    ("loop-valkey", "Loop of 3,000 steps, pipelined", "Valkey"),
    ("put-64-kib", "Write of 64 KiB", "etcd"),
    ("queue-valkey", "Push, take and acknowledge a job", "Valkey"),
    ("queue-postgres", "Push, take and acknowledge a job", "PostgreSQL"),
    ("lock-etcd", "Grants of one lock to 64 contenders", "etcd"),
    ("app-file", "Static file of 256 bytes, one node", "nginx"),
    ("get-nginx", "Read of 256 bytes, one node", "nginx"),
];

/// The rows of the example app, without and with the response cache.
const APPS: [(&str, &str, &str); 4] = [
    ("article-node", "One article, uncached", "Node with SQLite"),
    ("page-node", "A page of 20 articles, uncached", "Node with SQLite"),
    (
        "page-cached",
        "The same page cached, beside 500 unrelated writes a second",
        "Node with SQLite",
    ),
    ("cache-miss", "One article on a cached route, if requests never repeat", "Uncached"),
];

/// The rows with 5 million keys, with a cache that holds them and with one that does not.
const LARGE: [(&str, &str, &str); 8] = [
    ("five-million", "Write of 256 bytes, default cache", "50,000 keys"),
    ("five-million-get", "Read, default cache", "50,000 keys"),
    ("five-million-script", "Script that swaps two values, default cache", "50,000 keys"),
    ("nvme-get", "Read, small cache and fast disk", "50,000 keys"),
    ("nvme-script", "Script that swaps two values, small cache and fast disk", "50,000 keys"),
    ("delayed-put", "Write of 256 bytes, small cache and slow disk", "50,000 keys"),
    ("delayed-get", "Read, small cache and slow disk", "50,000 keys"),
    ("delayed-script", "Script that swaps two values, small cache and slow disk", "50,000 keys"),
];

/// The rows with a delay between the nodes.
const DISTANCE: [(&str, &str, &str); 4] = [
    ("put-2-ms", "Write at 2 ms", "etcd"),
    ("put-100-ms", "Write at 100 ms", "etcd"),
    ("get-100-ms", "Linearizable read at 100 ms", "etcd"),
    ("snapshot-80-ms", "Snapshot transfer at 80 ms", "No delay"),
];

/// Returns the page of the manual.
pub fn document(results: &Results) -> String {
    fill(TEMPLATE, results, &[])
}

/// Returns the page with the whole table.
pub fn all_results(results: &Results, plots: &[Plot]) -> String {
    fill(RESULTS_TEMPLATE, results, plots)
}

fn fill(template: &str, results: &Results, plots: &[Plot]) -> String {
    let mut rows = results.rows.clone();
    rows.retain(|row| row.rounds.len() != 1 || SIZE_UNITS.contains(&row.unit.as_str()));
    let ours = results.versions.iter().find(|(name, _)| name == "KVdb");
    let lost: Vec<_> = rows.iter().filter(|row| is_lost(row) && !is_level(row)).cloned().collect();
    let ratio_of = |name| {
        rows.iter()
            .find(|row| row.name == name)
            .map_or_else(|| "not measured".to_owned(), judged_ratio)
    };
    let parts = [
        ("transfer-postgres", ratio_of("transfer-postgres")),
        ("transfer-etcd", ratio_of("transfer-etcd")),
        ("version", ours.map_or_else(|| "KVdb".to_owned(), |(_, number)| format!("KVdb {number}"))),
        ("headline", selection(&HEADLINE, &rows)),
        ("losses", selection(&LOSSES, &lost)),
        ("apps", selection(&APPS, &rows)),
        ("large", selection(&LARGE, &rows)),
        ("distance", selection(&DISTANCE, &rows)),
        ("table", table(&rows)),
        ("notes", notes(&rows) + &omitted(results)),
        ("machine", machine(results)),
        ("versions", versions(results)),
        ("how", how(results)),
        ("plots", images(plots)),
    ];
    let mut text = template.to_owned();
    for (name, part) in parts {
        text = text.replace(&format!("{{{{{name}}}}}"), part.trim_end());
    }
    text
}

/// Returns true if the interval of the ratio includes 1, at the two decimals that `results.md` shows.
fn is_level(row: &RowResult) -> bool {
    median_interval(row.rounds.iter().map(Round::ratio))
        .is_some_and(|(low, high)| low < 1.005 && high >= 0.995)
}

/// Formats the ratio for a page that shows no intervals.
fn judged_ratio(row: &RowResult) -> String {
    let ratio = format_figure(Summary::of(&row.rounds).ratio);
    if is_level(row) { format!("**level** ({ratio})") } else { format!("**{ratio}**") }
}

/// Returns true if KVdb has the lower rate, or takes more time or space.
fn is_lost(row: &RowResult) -> bool {
    let ratio = Summary::of(&row.rounds).ratio;
    if row.unit.ends_with("/s") { ratio < 1.0 } else { ratio > 1.0 }
}

fn selection(selected: &[(&str, &str, &str)], rows: &[RowResult]) -> String {
    let line = |(name, what, peer): (&str, &str, &str)| {
        let row = rows.iter().find(|row| row.name == name)?;
        let ([ours, theirs, _], ratio) = (figures(row), judged_ratio(row));
        Some(format!("| {what} | {ours} | {peer}: {theirs} | {ratio} |\n"))
    };
    let lines: String = selected.iter().copied().filter_map(line).collect();
    format!("| Workload | KVdb | Compared with | Median ratio |\n|---|---|---|---|\n{lines}")
}

fn table(rows: &[RowResult]) -> String {
    let line = |row: &RowResult| {
        let (RowResult { name, what, peer, rounds, .. }, [ours, theirs, ratio]) =
            (row, figures(row));
        let (interval, target) = (interval(rounds), row.target_text());
        let missed = if row.has_target() && !row.met() { ", missed" } else { "" };
        format!(
            "| `{name}` | {what} | {ours} | {peer} | {theirs} | {ratio} | {interval} | {target}{missed} |\n"
        )
    };
    let lines: String = rows.iter().map(line).collect();
    format!(
        "| Row | Workload | KVdb | Compared with | Its result | Ratio | Range | Target |\n|---|---|---|---|---|---|---|---|\n{lines}"
    )
}

/// Our figure and the other side's, with their unit, and the ratio.
fn figures(row: &RowResult) -> [String; 3] {
    let Summary { ours, peer, ratio } = Summary::of(&row.rounds);
    let unit = match &*row.unit {
        "1/s" => "/s".to_owned(),
        unit => format!(" {unit}"),
    };
    let [ours, peer, ratio] = [ours, peer, ratio].map(format_figure);
    [ours + &unit, peer + &unit, format!("**{ratio}**")]
}

/// Formats the interval of the ratio: `3.9–4.4, 5 rounds`.
fn interval(rounds: &[Round]) -> String {
    match (rounds.len(), median_interval(rounds.iter().map(Round::ratio))) {
        (_, None) => "-".to_owned(),
        (1, _) => "1 round".to_owned(),
        (count, Some((low, high))) => {
            format!("{}–{}, {count} rounds", format_figure(low), format_figure(high))
        }
    }
}

fn notes(rows: &[RowResult]) -> String {
    let mut text = String::new();
    for row in rows.iter().filter(|row| !row.note.is_empty() && row.rounds.len() != 1) {
        text += &format!("- `{}`: {}\n", row.name, row.note);
    }
    let noisy: Vec<_> = rows.iter().filter(|row| row.noisy_rounds() > 0).collect();
    if !noisy.is_empty() {
        let each = noisy.iter().map(|row| format!("`{}` {}", row.name, row.noisy_rounds()));
        let each = each.collect::<Vec<_>>().join(", ");
        text += &format!(
            "- Number of rounds in which other processes used over a quarter of a core, by row: {each}\n"
        );
    }
    text
}

/// Names the rows that a run of selected rows has left out, so that the table does not look complete.
fn omitted(results: &Results) -> String {
    let is_omitted = |row: &&Row| results.rows.iter().all(|done| done.name != row.name);
    let names: Vec<_> =
        ROWS.iter().filter(is_omitted).map(|row| format!("`{}`", row.name)).collect();
    match names.is_empty() {
        true => String::new(),
        false => format!("- **Not measured in this run:** {}\n", names.join(", ")),
    }
}

fn machine(results: &Results) -> String {
    let machine = &results.machine;
    format!(
        "{} cores of {}, {:.0} GiB of memory, {}; data on {}",
        machine.cores, machine.cpu, machine.memory_gib, machine.system, machine.disk
    )
}

fn versions(results: &Results) -> String {
    let named = results.versions.iter().map(|(name, version)| format!("{name} {version}"));
    format!("{}. KVdb's build: {}", named.collect::<Vec<_>>().join(", "), results.build)
}

fn how(results: &Results) -> String {
    let how = &results.how;
    let scaled =
        if how.quick { ", with data scaled down: not suitable for publication" } else { "" };
    format!(
        "Most rows have {} rounds of {} s after {} s of warm-up{scaled}",
        how.rounds, how.seconds, how.warmup_seconds
    )
}

fn images(plots: &[Plot]) -> String {
    let images =
        plots.iter().map(|plot| format!("![{}](../../docs/plots/{})\n", plot.title, plot.file));
    images.collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::example_row;

    fn rendered() -> String {
        let mut results = Results {
            rows: vec![
                example_row("put-grpc", &[(8000.0, 2000.0), (9000.0, 3000.0), (9000.0, 2000.0)]),
                example_row("get-leader", &[(3.0, 1.0)]),
                example_row("restart", &[(3.0, 2.0)]),
            ],
            versions: vec![("etcd".into(), "3.4.23".into())],
            build: "release".into(),
            ..Results::default()
        };
        results.rows[0].note = "100 keys".into();
        results.rows[1].unit = "MiB".into();
        results.rows[1].rounds[0].noise.other_cores = 0.9;
        document(&results) + &all_results(&results, &[])
    }

    #[test]
    fn the_page_opens_with_units_and_the_table_has_intervals() {
        let text = rendered();
        let first = text.lines().find(|line| line.contains("**4.00**")).unwrap();
        assert_eq!(first, "| Write of 256 bytes | 8,000/s | etcd: 2,000/s | **4.00** |");
        let line = text.lines().find(|line| line.starts_with("| `put-grpc`")).unwrap();
        assert!(
            line.ends_with("| 8,000/s | etcd | 2,000/s | **4.00** | 3.00–4.50, 3 rounds | ≥ 4 |"),
            "{line}"
        );
        let line = text.lines().find(|line| line.starts_with("| `get-leader`")).unwrap();
        assert!(line.ends_with("| **3.00** | 1 round | ≥ 4, missed |"), "{line}");
    }

    #[test]
    fn a_timing_of_one_round_is_not_published() {
        assert!(!rendered().contains("`restart`"));
    }

    #[test]
    fn the_notes_name_exactly_the_rows_that_were_left_out() {
        let notes = |rows: &[Row]| {
            let rows = rows.iter().map(|row| example_row(row.name, &[(1.0, 2.0)])).collect();
            fill("{{notes}}", &Results { rows, ..Results::default() }, &[])
        };
        assert_eq!(notes(ROWS), "");
        assert_eq!(notes(&ROWS[1..]), "- **Not measured in this run:** `transfer-etcd`");
    }

    #[test]
    fn only_lower_rates_and_longer_times_are_listed_as_losses() {
        let losses = |ours| {
            let row = |name| example_row(name, &[(ours, 2.0); 2]);
            let rows = vec![row("put-64-kib"), RowResult { unit: "s".into(), ..row("tpcc-load") }];
            let table = fill("{{losses}}", &Results { rows, ..Results::default() }, &[]);
            ["64 KiB", "million rows"].map(|name| table.contains(name))
        };
        assert_eq!([losses(1.0), losses(3.0)], [[true, false], [false, true]]);
    }

    /// The critical ranks are those of the sign test's tables.
    #[test]
    fn the_interval_narrows_with_more_rounds() {
        let of = |count: u32| median_interval((1..=count).rev().map(f64::from));
        let expected =
            [None, Some((1.0, 5.0)), Some((2.0, 8.0)), Some((8.0, 18.0)), Some((40.0, 61.0))];
        assert_eq!([0, 5, 9, 25, 100].map(of), expected);
    }

    #[test]
    fn a_ratio_whose_interval_includes_one_is_level_and_no_loss() {
        let page = |best| {
            let pairs = [(0.8, 1.0), (0.9, 1.0), (best, 1.0)];
            let rows = ["put-grpc", "put-64-kib"].map(|name| example_row(name, &pairs)).into();
            let text = document(&Results { rows, ..Results::default() });
            ["**level** (0.90)", "Write of 64 KiB"].map(|part| text.contains(part))
        };
        assert_eq!([page(1.1), page(0.99)], [[true, false], [false, true]]);
    }

    #[test]
    fn each_selected_row_exists_and_is_in_one_table() {
        let mut unused: std::collections::BTreeSet<_> = ROWS.iter().map(|row| row.name).collect();
        let mut selected = [&HEADLINE[..], &LOSSES, &APPS, &LARGE, &DISTANCE].into_iter().flatten();
        assert_eq!(selected.find(|(name, ..)| !unused.remove(name)), None);
    }

    #[test]
    fn the_readme_repeats_the_first_five_rows_of_the_page() {
        let page = include_str!("../../../../docs/performance.md");
        let table = page.split("\n\n").find(|block| block.starts_with("| Workload")).unwrap();
        let all = include_str!("../../results.md");
        let measured = HEADLINE.iter().filter(|(name, ..)| all.contains(&format!("| `{name}` |")));
        assert_eq!(table.lines().count(), measured.count() + 2);
        // The blank line ends the README's table, so that it can have no unchecked row.
        let rows = table.lines().take(2 + 5).collect::<Vec<_>>().join("\n") + "\n\n";
        assert!(include_str!("../../../../README.md").contains(&rows), "copy this:\n{rows}");
    }

    #[test]
    fn all_placeholders_of_the_template_are_replaced() {
        let text = rendered();
        assert!(!text.contains("{{"), "{text}");
        assert!(text.contains("- `put-grpc`: 100 keys"));
        assert!(text.contains("a quarter of a core, by row: `get-leader` 1"));
        assert!(text.contains("etcd 3.4.23. KVdb's build: release"));
    }
}
