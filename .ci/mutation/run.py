"""Checks that the unit tests and the simulation's fixed seeds catch each mutant. `.ci/run mutation` runs this."""

import argparse
import json
import math
import os
import re
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from mutants import Mutant, list_mutants
from tree import CRATES, Tree

SURVIVORS = Path(__file__).with_name("survivors.txt")
# These tests take minutes, or fail on a busy machine without any mutant.
LEFT_OUT = re.compile(r"\b(ci::alone|nightly)::|_releases$")
# A mutant may allocate without end.
MEMORY_LIMIT = ["prlimit", f"--data={8 << 30}"]
# Many tests mostly wait.
WORKERS = (os.cpu_count() or 1) + 1


def say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


@dataclass
class Test:
    crate: str
    name: str
    # Without a mutant, it takes this long and reaches these functions.
    seconds: float = 120
    functions: set[int] = field(default_factory=set)

    def passes(self, tree: Tree, variables: dict[str, str]) -> bool:
        """A test that hangs has not passed."""
        folder = tree.root / "src" / self.crate
        command = [*MEMORY_LIMIT, tree.programs[self.crate], "--exact", self.name]
        with tempfile.TemporaryDirectory(dir="/dev/shm") as scratch:
            variables = {**os.environ, "TMPDIR": scratch, "CARGO_MANIFEST_DIR": str(folder), **variables}
            quiet = subprocess.DEVNULL
            test = subprocess.Popen(command, cwd=folder, env=variables, stdout=quiet, stderr=quiet, process_group=0)
            try:
                return test.wait(5 * self.seconds + 5) == 0
            except subprocess.TimeoutExpired:
                return False
            finally:
                # The simulation starts processes of its own.
                with suppress(ProcessLookupError):
                    os.killpg(test.pid, signal.SIGKILL)
                test.wait()

    def measure(self, tree: Tree) -> None:
        with tempfile.NamedTemporaryFile("r") as reached:
            begun = time.monotonic()
            if not self.passes(tree, {"KVDB_REACHED": reached.name}):
                sys.exit(f"{self.crate} {self.name} fails without any mutant")
            self.seconds, self.functions = time.monotonic() - begun, set(map(int, reached))

    def catches(self, tree: Tree, mutant: Mutant) -> bool:
        """A failure must repeat, so that a busy machine does not pass for a good test."""
        variables = {"KVDB_MUTATION": str(mutant.number)}
        return not any(self.passes(tree, variables) for _ in range(2))


def list_tests(tree: Tree) -> list[Test]:
    tests = []
    for crate in CRATES:
        listed = subprocess.run([tree.programs[crate], "--list"], stdout=subprocess.PIPE, text=True, check=True).stdout
        names = re.findall(r"^(\S+): test$", listed, re.MULTILINE)
        tests += [Test(crate, name) for name in names if not LEFT_OUT.search(name)]
    return tests


def candidates(tests: list[Test], mutant: Mutant, seconds: float) -> list[Test]:
    """Returns the tests that reach a mutant: those of its own crate, and then as many others as take this long."""
    crate = mutant.file.split("/")[1]
    reaching = [test for test in tests if not mutant.is_woven or mutant.function in test.functions]
    reaching.sort(key=lambda test: test.seconds)
    chosen = [test for test in reaching if test.crate == crate]
    for test in (test for test in reaching if CRATES.index(test.crate) > CRATES.index(crate)):
        seconds -= test.seconds
        chosen += [test] * (seconds >= 0)
    return sorted(chosen, key=lambda test: test.seconds)


class Results:
    """The outcome of each mutant, in a file from which a run can be resumed. It lapses when its function changes."""

    def __init__(self, path: Path, *, resumes: bool) -> None:
        lines = path.read_text().splitlines() if resumes and path.exists() else []
        self.outcomes = {(name, function): outcome for name, function, outcome in map(json.loads, lines)}
        self.file = path.open("a" if resumes else "w", buffering=1)

    def of(self, mutant: Mutant) -> str:
        return str(self.outcomes.get((mutant.name, mutant.function), "survived"))

    def note(self, mutant: Mutant, outcome: str) -> None:
        self.outcomes[mutant.name, mutant.function] = outcome
        self.file.write(json.dumps([mutant.name, mutant.function, outcome]) + "\n")


def test_mutants(tree: Tree, mutants: list[Mutant], wanted: list[Mutant], results: Results, seconds: float) -> None:
    say("building the tests with all mutants in them")
    for mutant in tree.build_woven([own for own in mutants if own.is_woven and results.of(own) != "unviable"]):
        results.note(mutant, "unviable")
    wanted = [mutant for mutant in wanted if results.of(mutant) == "survived"]
    tests = list_tests(tree)

    def try_mutant(mutant: Mutant) -> None:
        catcher = next((test for test in candidates(tests, mutant, seconds) if test.catches(tree, mutant)), None)
        results.note(mutant, f"caught by {catcher.crate} {catcher.name}" if catcher else "survived")
        say(f"{wanted.index(mutant) + 1}/{len(wanted)} {mutant.name}: {results.of(mutant)}")

    with ThreadPoolExecutor(WORKERS) as pool:
        say(f"finding the functions that each of {len(tests)} tests reaches")
        list(pool.map(lambda test: test.measure(tree), tests))
        list(pool.map(try_mutant, [mutant for mutant in wanted if mutant.is_woven]))
    for mutant in (mutant for mutant in wanted if not mutant.is_woven):
        if tree.build_alone(mutant):
            try_mutant(mutant)
        else:
            results.note(mutant, "unviable")


def changed_since(commit: str, mutants: list[Mutant]) -> list[Mutant]:
    with tempfile.NamedTemporaryFile("w") as diff:
        command = ["git", "diff", "--find-renames", commit, "--", "src/*.rs"]
        subprocess.run(command, stdout=diff, check=True)
        places = {(own.file, own.start, own.replacement) for own in list_mutants(["--in-diff", diff.name])}
    return [own for own in mutants if (own.file, own.start, own.replacement) in places]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path, help="keeps the copy of the checkout, and the results")
    parser.add_argument("--resume", action="store_true", help="skip the mutants that the last runs have caught")
    parser.add_argument("--since", metavar="COMMIT", help="only the mutants in lines that have changed since")
    parser.add_argument("--only", metavar="TEXT", default="", help="only the mutants with this text in their names")
    parser.add_argument("--seconds", type=float, default=math.inf, help="for tests of other crates, per mutant")
    parser.add_argument("--listed", action="store_true", help="only the mutants in the list of survivors")
    options = parser.parse_args()
    mutants = list_mutants([])
    explained = {line for line in SURVIVORS.read_text().splitlines() if line and not line.startswith("#")}
    if stale := explained - {mutant.name for mutant in mutants}:
        sys.exit("\n".join([f"{SURVIVORS} names mutants that no longer exist:", *sorted(stale)]))
    chosen = changed_since(options.since, mutants) if options.since else mutants
    chosen = [mutant for mutant in chosen if options.only in mutant.name]
    if options.only and not chosen:
        sys.exit(f"no mutant has `{options.only}` in its name")
    chosen = [mutant for mutant in chosen if mutant.name in explained or not options.listed]
    options.folder.mkdir(parents=True, exist_ok=True)
    results = Results(options.folder / "results.jsonl", resumes=options.resume)
    test_mutants(Tree(options.folder / "checkout"), mutants, chosen, results, options.seconds)
    survivors = [mutant for mutant in chosen if results.of(mutant) == "survived"]
    unexplained = [mutant for mutant in survivors if mutant.name not in explained]
    refuted = [mutant for mutant in chosen if mutant.name in explained and mutant not in survivors]
    for mutant in unexplained:
        say(f"SURVIVED at line {mutant.line}: {mutant.name}")
    for mutant in refuted:
        say(f"LISTED, but {results.of(mutant)}: {mutant.name}")
    counts = Counter(results.of(mutant).split()[0] for mutant in chosen)
    say(
        f"{len(chosen)} mutants: {counts['caught']} caught, {counts['unviable']} do not compile, "
        f"{len(survivors) - len(unexplained)} survived for a listed reason, {len(unexplained)} without one"
    )
    if unexplained:
        sys.exit(f"catch each survivor with a test, delete its code, or give the reason in {SURVIVORS}")
    if refuted:
        sys.exit(f"remove the mutants that did not survive from {SURVIVORS}, and check the others with the same reason")


if __name__ == "__main__":
    main()
