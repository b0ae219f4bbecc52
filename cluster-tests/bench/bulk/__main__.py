"""Measures KVdb's bulk commands, in turns with another binary and PostgreSQL. `make bench ARGS=bulk` runs this."""

import argparse
import os
import signal
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from paired import say

from bulk.data import RESTORED_SHARE, Data
from bulk.meter import Result, measuring
from bulk.rows import ROWS
from bulk.systems import Kvdb, Postgres
from bulk.table import BASE, OURS, POSTGRES, Results, print_costs, print_growth, print_ratios

SIGNALS = (signal.SIGHUP, signal.SIGINT, signal.SIGTERM)


def take_turn(name: str, system: str, data: Data, options: argparse.Namespace) -> Result:
    """Runs a row on new servers, so that it inherits no memory, tombstones or compaction from another row."""
    row, label = ROWS[name], f"{name}, {system}"
    results: list[Result] = []
    with tempfile.TemporaryDirectory(dir=data.folder) as folder, ExitStack() as stack:
        if system == POSTGRES and row.postgres:
            postgres = Postgres(stack, Path(folder), data, options.nodes)
            row.postgres(postgres, partial(measuring, label, postgres, options.latency, results))
        else:
            kvdb = Kvdb(stack, Path(folder), data, options.nodes, options.base if system == BASE else options.binary)
            row.kvdb(kvdb, partial(measuring, label, kvdb, options.latency, results))
    return results[0]


def measure(data: Data, options: argparse.Namespace, results: Results) -> None:
    for name in options.only:
        has_postgres = ROWS[name].postgres and not options.no_postgres
        systems = [OURS, *([BASE] if options.base else []), *([POSTGRES] if has_postgres else [])]
        for number in range(options.rounds):
            for system in systems[:: -1 if number % 2 else 1]:
                result = take_turn(name, system, data, options)
                results.setdefault((name, system), []).append(result)


def executable(path: str) -> str:
    if not (Path(path).is_file() and os.access(path, os.X_OK)):
        raise argparse.ArgumentTypeError(f"{path} is not an executable file")
    return str(Path(path).resolve())


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m bulk", description=__doc__)
    parser.add_argument("binary", type=executable, help="the path of kvdb")
    parser.add_argument("--base", type=executable, help="another kvdb; the targets are relative to release 0.9")
    parser.add_argument("--rows", type=int, default=100_000, help="the number of records")
    parser.add_argument("--nodes", type=int, choices=(1, 3), default=3)
    parser.add_argument("--only", default=",".join(ROWS), help=f"some of these, with commas: {', '.join(ROWS)}")
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--no-postgres", action="store_true", help="leave PostgreSQL out")
    parser.add_argument("--latency", action="store_true", help="time another client's writes, which adds CPU time")
    options = parser.parse_args()
    options.only = list(dict.fromkeys(options.only.split(",")))
    if unknown := [name for name in options.only if name not in ROWS]:
        parser.error(f"there is no row `{unknown[0]}`: choose from {', '.join(ROWS)}")
    if options.rows < RESTORED_SHARE:
        parser.error(f"--rows takes at least {RESTORED_SHARE}")
    if options.rounds < 1:
        parser.error("--rounds takes at least 1")
    return options


def interrupt(*_: object) -> None:
    """Raises an exception, which stops the servers and deletes their data. A second signal must not cut that short."""
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    sys.exit("interrupted")


def main() -> None:
    options = parse_options()
    for number in SIGNALS:
        signal.signal(number, interrupt)
    # Both the nodes and the commands read it.
    os.environ["KVDB_ADMIN_KEY"] = "bulk-benchmark-admin"
    results: Results = {}
    try:
        with tempfile.TemporaryDirectory(prefix="kvdb-bulk-") as folder:
            measure(Data(Path(folder), options.rows), options, results)
    finally:
        # A late failure keeps the rows before it.
        say(f"Records: {options.rows:,}; nodes: {options.nodes}; rounds: {options.rounds}")
        print_costs(results)
        print_ratios(results, has_verdicts=not options.latency)
        print_growth(results)


if __name__ == "__main__":
    main()
