//! The table of what a command costs, with a column for each load.

use crate::results::{Cost, Usage};
use crate::stats::format_figure;

/// Text in place of the table when nothing was measured.
const NOTHING: &str =
    "Not in this run: `make bench ROWS=costs` measures it, and a whole run shows it here.";

/// A line of the table: its title, and how to format the figure.
type Line = (&'static str, fn(&Cost) -> String);

const LINES: [Line; 9] = [
    ("Commands per second", |cost| format_figure(cost.commands / cost.seconds)),
    ("Commits per second (syncs of the leader's log)", |cost| {
        format_figure(cost.leader().syncs / cost.seconds)
    }),
    ("Commands per commit", |cost| format_figure(cost.commands / cost.leader().syncs)),
    ("Peer messages per command: all nodes; the leader alone", |cost| {
        let all = cost.over_nodes(|node| node.messages) / cost.commands;
        format!("{}; {}", format_figure(all), format_figure(cost.leader().messages / cost.commands))
    }),
    ("Bytes between peers per byte of keys and values", |cost| {
        format_figure(cost.over_nodes(|node| node.message_bytes) / cost.user_bytes)
    }),
    ("Bytes written to disk per byte, on each node", |cost| {
        let nodes = cost.nodes.len() as f64;
        format_figure(cost.over_nodes(|node| node.disk_bytes) / cost.user_bytes / nodes)
    }),
    ("CPU time per command on the leader", |cost| micros(cost, cost.leader().cpu)),
    ("The same on each follower", |cost| {
        let followers = cost.nodes.iter().skip(1).map(|node: &Usage| micros(cost, node.cpu));
        followers.collect::<Vec<_>>().join(", ")
    }),
    ("The same in the load generator", |cost| micros(cost, cost.generator_cpu)),
];

fn micros(cost: &Cost, cpu: f64) -> String {
    format!("{} µs", format_figure(cost.micros(cpu)))
}

/// Returns the table in Markdown.
pub(super) fn table(costs: &[Cost]) -> String {
    if costs.is_empty() {
        return NOTHING.to_owned();
    }
    let names: Vec<&str> = costs.iter().map(|cost| cost.name.as_str()).collect();
    let mut text = format!("| | {} |\n|---|{}\n", names.join(" | "), "---|".repeat(names.len()));
    for (what, figure) in LINES {
        let figures: Vec<String> = costs.iter().map(figure).collect();
        text += &format!("| {what} | {} |\n", figures.join(" | "));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_per_command_per_byte_and_per_node() {
        let usage = |syncs, messages, cpu| Usage {
            syncs,
            messages,
            message_bytes: 100_000.0,
            disk_bytes: 1_000_000.0,
            cpu,
        };
        let cost = Cost {
            name: "PUT, 64 clients".to_owned(),
            commands: 10_000.0,
            seconds: 2.0,
            user_bytes: 500_000.0,
            nodes: vec![
                usage(250.0, 600.0, 0.5),
                usage(260.0, 200.0, 0.2),
                usage(270.0, 200.0, 0.3),
            ],
            generator_cpu: 0.1,
            other_cores: 0.0,
        };
        let text = table(&[cost]);
        for line in [
            "| | PUT, 64 clients |",
            "| Commands per second | 5,000 |",
            "log) | 125 |",
            "| Commands per commit | 40.0 |",
            "alone | 0.10; 0.0600 |",
            "values | 0.60 |",
            "node | 2.00 |",
            "leader | 50.0 µs |",
            "| The same on each follower | 20.0 µs, 30.0 µs |",
            "| The same in the load generator | 10.0 µs |",
        ] {
            assert!(text.contains(line), "{line} in\n{text}");
        }
    }

    #[test]
    fn missing_costs_are_replaced_by_a_hint() {
        assert!(table(&[]).contains("make bench ROWS=costs"));
    }
}
