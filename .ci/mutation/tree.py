"""A copy of the checkout with mutants in it, and the unit tests that are built from it."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from mutants import SWITCH, Mutant, read, weave

CRATES = ("rows", "engine", "replica", "node", "server")
# The copy has its own target directory: cargo would take its crates for those of the checkout.
BUILD = [
    *["cargo", "build", "--locked", "--keep-going", "--tests", "--message-format=json", "--profile=test"],
    *["--target-dir=target", '--config=build.rustflags=["--cap-lints=allow"]', "--package=bench"],
    "--features=kvdb-engine/testing",
    *[f"--package=kvdb-{crate}" for crate in CRATES],
]


def error_lines(spans: list[dict[str, Any]]) -> Iterator[tuple[str, int]]:
    """Yields the places of an error, also through the macros that have produced it."""
    for span in spans:
        yield span["file_name"], span["line_start"]
        if span["expansion"]:
            yield from error_lines([span["expansion"]["span"]])


@dataclass
class Tree:
    root: Path
    # The test program of each crate.
    programs: dict[str, str] = field(default_factory=dict)

    def write(self, file: str, content: bytes) -> None:
        """Leaves an unchanged file alone, so that cargo does not compile it again."""
        path = self.root / file
        if not path.exists() or path.read_bytes() != content:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(content)
            shutil.copymode(file, path)

    def copy(self, changed: dict[str, str]) -> None:
        """Copies the checkout, with other contents for some files."""
        listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        files = subprocess.run(listing, stdout=subprocess.PIPE, text=True, check=True).stdout.split("\0")
        libraries = {f"src/{crate}/lib.rs" for crate in CRATES}
        for file in filter(os.path.isfile, [*files, ".cargo/config.toml"]):
            content = changed[file].encode() if file in changed else read(file)
            self.write(file, content + SWITCH.encode() * (file in libraries))

    def build(self) -> list[dict[str, Any]]:
        """Builds the tests, and returns the compiler's errors."""
        result = subprocess.run(BUILD, cwd=self.root, capture_output=True, text=True, check=False)
        errors = []
        for message in map(json.loads, result.stdout.splitlines()):
            if message.get("executable") and message["profile"]["test"]:
                self.programs[message["target"]["name"].removeprefix("kvdb_")] = message["executable"]
            if message["reason"] == "compiler-message" and message["message"]["level"] == "error":
                errors.append(message["message"])
        if result.returncode != 0 and not errors:
            sys.exit(result.stderr)
        return errors

    def build_woven(self, mutants: list[Mutant]) -> Iterator[Mutant]:
        """Builds the tests with all these mutants, and yields those that do not compile."""
        while True:
            by_file = {own.file: [other for other in mutants if other.file == own.file] for own in mutants}
            woven = {file: weave(read(file).decode(), own) for file, own in by_file.items()}
            self.copy({file: text for file, (text, _) in woven.items()})
            if not (errors := self.build()):
                return
            places = error_lines([span for error in errors for span in error["spans"] if span["is_primary"]])
            unviable = {woven[file][1][line] for file, line in places if file in woven and line in woven[file][1]}
            if not unviable:
                sys.exit("".join(error["rendered"] for error in errors))
            yield from unviable
            mutants = [mutant for mutant in mutants if mutant not in unviable]

    def build_alone(self, mutant: Mutant) -> bool:
        """Builds the tests with one mutant that is always on, and returns false if it does not compile."""
        source = read(mutant.file).decode()
        self.copy({mutant.file: mutant.applied(source, range(len(source)))})
        return not self.build()
