"""Prints the results as Markdown, and compares their ratios with the targets."""

from collections.abc import Iterable
from statistics import median

from paired import say

from bulk.meter import Result
from bulk.rows import ROWS, TENFOLD

# For each row and system: the result of each round.
Results = dict[tuple[str, str], list[Result]]

OURS, BASE, POSTGRES = "KVdb", "base", "PostgreSQL"


def print_table(header: list[str], lines: list[list[str]]) -> None:
    if not lines:
        return
    widths = [max(map(len, column)) for column in zip(header, *lines, strict=True)]
    say("")
    for line in (header, ["-" * width for width in widths], *lines):
        say(f"| {' | '.join(cell.ljust(width) for cell, width in zip(line, widths, strict=True))} |")


def cell(values: Iterable[float | None], scale: float = 1, digits: int = 2) -> str:
    known = [value for value in values if value is not None]
    return f"{scale * median(known):,.{digits}f}" if known else ""


def cpu_ratios(these: list[Result], those: list[Result]) -> list[float]:
    """Returns one ratio for each round that both have."""
    return [this.cpu / that.cpu for this, that in zip(these, those, strict=False)]


def print_costs(results: Results) -> None:
    header = ["Row", "System", "Items", "Wall, s", "CPU per item, µs", "Of that, command", "Peak, MiB", "p99, ms"]
    lines = [
        [
            *names,
            f"{rounds[0].items:,}",
            cell(own.wall for own in rounds),
            cell((own.cpu / own.items for own in rounds), 1e6),
            cell((own.command_cpu / own.items for own in rounds), 1e6),
            cell((own.memory for own in rounds), 2**-20, 0),
            cell((own.p99 for own in rounds), 1e3, 1),
        ]
        for names, rounds in results.items()
    ]
    print_table(header, lines)


def print_ratios(results: Results, has_verdicts: bool) -> None:
    lines = []
    for name, row in ROWS.items():
        base, postgres = (
            cpu_ratios(results.get((name, other), []), results.get((name, OURS), [])) for other in (BASE, POSTGRES)
        )
        verdicts = ["", ""]
        if base and row.targets and has_verdicts:
            verdicts = [f"{target:g} {'ok' if median(base) >= target else 'short'}" for target in row.targets]
        if base or postgres:
            lines.append([name, cell(base), *verdicts, cell(postgres, digits=3)])
    print_table(["Row", f"Rate ÷ {BASE}", "Required", "Aim", f"Rate ÷ {POSTGRES}"], lines)


def print_growth(results: Results) -> None:
    lines = [
        [name, system, cell(cpu_ratios(results[name + TENFOLD, system], rounds), digits=1)]
        for (name, system), rounds in results.items()
        if (name + TENFOLD, system) in results
    ]
    print_table(["Row", "System", "CPU time of ten times the items ÷ that of the row"], lines)
