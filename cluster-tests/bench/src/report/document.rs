//! Fills the template of `docs/performance.md` with the figures of a run.

use super::costs;
use super::plots::Plot;
use crate::results::{Results, RowResult};
use crate::stats::{Round, Summary, format_figure};

/// The hand-written part. Edit it, and `bench docs` generates the document again.
const TEMPLATE: &str = include_str!("performance.md");

/// Returns the whole document.
#[must_use]
pub fn document(results: &Results, plots: &[Plot]) -> String {
    let parts = [
        ("table", table(&results.rows)),
        ("notes", notes(&results.rows)),
        ("costs", costs::table(&results.costs)),
        ("machine", machine(results)),
        ("versions", versions(results)),
        ("how", how(results)),
        ("plots", images(plots)),
    ];
    let mut text = TEMPLATE.to_owned();
    for (name, part) in parts {
        text = text.replace(&format!("{{{{{name}}}}}"), part.trim_end());
    }
    text
}

fn table(rows: &[RowResult]) -> String {
    let mut text =
        "| row | KVdb | compared with | ratio | ratios of the rounds |\n|---|---|---|---|---|\n"
            .to_owned();
    for row in rows {
        let ratio = format_figure(Summary::of(&row.rounds).ratio);
        let cells = [
            format!("`{}`", row.name),
            row.what.clone(),
            row.peer.clone(),
            format!("**{ratio}**"),
            spread(&row.rounds),
        ];
        text += &format!("| {} |\n", cells.join(" | "));
    }
    text
}

/// Formats the lowest and highest ratio: `3.9–4.4, 5 rounds`.
fn spread(rounds: &[Round]) -> String {
    let ratios = || rounds.iter().map(Round::ratio);
    let (least, most) = (ratios().fold(f64::NAN, f64::min), ratios().fold(f64::NAN, f64::max));
    match rounds.len() {
        0 => "-".to_owned(),
        1 => "1 round".to_owned(),
        count => format!("{}–{}, {count} rounds", format_figure(least), format_figure(most)),
    }
}

fn notes(rows: &[RowResult]) -> String {
    let mut text = String::new();
    for row in rows.iter().filter(|row| !row.note.is_empty()) {
        text += &format!("- `{}`: {}\n", row.name, row.note);
    }
    let noisy: Vec<_> = rows.iter().filter(|row| row.noisy_rounds() > 0).collect();
    if !noisy.is_empty() {
        let each = noisy.iter().map(|row| format!("`{}` {}", row.name, row.noisy_rounds()));
        let each = each.collect::<Vec<_>>().join(", ");
        text += &format!(
            "- Rounds in which something else used more than a quarter of a processor: {each}\n"
        );
    }
    text
}

fn machine(results: &Results) -> String {
    let machine = &results.machine;
    format!(
        "{} × {}, {:.0} GiB of memory, {}; data on {}",
        machine.cores, machine.cpu, machine.memory_gib, machine.system, machine.disk
    )
}

fn versions(results: &Results) -> String {
    let named = results.versions.iter().map(|(name, version)| format!("{name}: {version}"));
    let mut all: Vec<_> = named.collect();
    all.push(format!("KVdb build: {}", results.build));
    all.join("; ")
}

fn how(results: &Results) -> String {
    let how = &results.how;
    let scaled =
        if how.quick { ", with data scaled down: not suitable for publication" } else { "" };
    format!(
        "{} rounds of {} s after {} s of warm-up{scaled}",
        how.rounds, how.seconds, how.warmup_seconds
    )
}

fn images(plots: &[Plot]) -> String {
    let images = plots.iter().map(|plot| format!("![{}](plots/{})\n", plot.title, plot.file));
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
            ],
            versions: vec![("etcd".into(), "3.4.23".into())],
            build: "release".into(),
            ..Results::default()
        };
        results.rows[1].note = "100 keys".into();
        results.rows[1].rounds[0].noise.other_cores = 0.9;
        document(&results, &[])
    }

    #[test]
    fn table_has_ratios_and_no_absolute_figures() {
        let text = rendered();
        let line = text.lines().find(|line| line.starts_with("| `put-grpc`")).unwrap();
        assert!(line.ends_with("| **4.00** | 3.00–4.50, 3 rounds |"), "{line}");
        assert!(!line.contains("9,000"), "{line}");
        let line = text.lines().find(|line| line.starts_with("| `get-leader`")).unwrap();
        assert!(line.ends_with("| **3.00** | 1 round |"), "{line}");
    }

    #[test]
    fn all_placeholders_of_the_template_are_replaced() {
        let text = rendered();
        assert!(!text.contains("{{"), "{text}");
        assert!(text.contains("- `get-leader`: 100 keys"));
        assert!(text.contains("a quarter of a processor: `get-leader` 1"));
        assert!(text.contains("etcd: 3.4.23; KVdb build: release"));
    }
}
