"""Lists the mutants of cargo-mutants, and weaves them into one program.

cargo-mutants compiles each mutant on its own, which takes hours. Here each function gets a copy of its body for each of
its mutants, and the variable KVDB_MUTATION chooses one when a test starts.
"""

import hashlib
import json
import re
import subprocess
from collections import Counter
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

# Each crate gets this module. Without a mutation, it notes the functions that a test reaches.
SWITCH = """
pub(crate) mod mutation {
    use std::io::Write;
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

    static CHOSEN: LazyLock<u64> =
        LazyLock::new(|| std::env::var("KVDB_MUTATION").map_or(0, |id| id.parse().unwrap()));

    pub(crate) fn chosen(function: u64, is_reached: &AtomicBool) -> u64 {
        if !is_reached.load(Relaxed) && !is_reached.swap(true, Relaxed)
            && let Ok(path) = std::env::var("KVDB_REACHED") {
            let mut file = std::fs::File::options().append(true).open(path).unwrap();
            file.write_all(format!("{function}\\n").as_bytes()).unwrap();
        }
        *CHOSEN
    }
}
"""
FLAG = "std::sync::atomic::AtomicBool"


@cache
def read(file: str) -> bytes:
    """Reads each file once, so that the checkout can be edited during a run."""
    return Path(file).read_bytes()


def number_of(text: str) -> int:
    """Returns a number that stays the same from run to run, so that an edit recompiles only its own file."""
    return int(hashlib.sha256(text.encode()).hexdigest()[:15], 16)


@dataclass(frozen=True)
class Mutant:
    """One change of a file. Positions are offsets into its text."""

    name: str
    file: str
    line: int
    start: int
    end: int
    replacement: str
    # The body of its function, with the braces; that of a constant is empty.
    body: range
    # Identifies the code of that function.
    function: int
    # A constant cannot choose, and copies of a body cannot return one `impl` type. Such mutants need their own build.
    is_woven: bool
    # An iterator is the exception, because each copy can return it in a box.
    is_boxed: bool

    @property
    def number(self) -> int:
        return number_of(self.name)

    def applied(self, source: str, part: range) -> str:
        return source[part.start : self.start] + self.replacement + source[self.end : part.stop]


def offsets(source: str, span: dict[str, dict[str, int]]) -> range:
    lines = source.split("\n")
    places = span["start"], span["end"]
    start, end = (sum(len(line) + 1 for line in lines[: at["line"] - 1]) + at["column"] - 1 for at in places)
    return range(start, end)


def parse(listed: dict[str, Any], source: str, seen: Counter[str]) -> Mutant:
    file, span = listed["file"], offsets(source, listed["span"])
    # Names have no line numbers, so that the list of survivors outlasts an edit. Repeated names are counted instead.
    name = re.sub(r":\d+:\d+:", ":", " ".join(listed["name"].split()), count=1)
    seen[name] += 1
    name += f" ({seen[name]})" if seen[name] > 1 else ""
    body, is_woven, is_boxed = range(0), False, False
    if listed["function"]:
        whole = offsets(source, listed["function"]["span"])
        signature = re.compile(r"^[^/\n]*\bfn .*?\{\n", re.MULTILINE | re.DOTALL)
        if found := signature.search(source, source.rfind("\n", 0, whole.start) + 1, whole.stop):
            body = range(found.end() - 2, whole.stop)
            returned = listed["function"]["return_type"]
            is_boxed = returned.startswith("-> impl Iterator")
            is_woven = (is_boxed or "impl " not in returned) and "const fn" not in found[0]
    function_name = listed["function"] and listed["function"]["function_name"]
    function = number_of(f"{file} {function_name} {source[body.start : body.stop]}")
    line = listed["span"]["start"]["line"]
    return Mutant(name, file, line, span.start, span.stop, listed["replacement"], body, function, is_woven, is_boxed)


def list_mutants(options: list[str]) -> list[Mutant]:
    """Lists those in the files that .cargo/mutants.toml names."""
    command = ["cargo", "mutants", "--workspace", "--list", "--json", *options]
    listed = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout or "[]")
    sources = {file: read(file).decode() for file in {own["file"] for own in listed}}
    seen: Counter[str] = Counter()
    return [parse(own, sources[own["file"]], seen) for own in listed]


def weave(source: str, mutants: list[Mutant]) -> tuple[str, dict[int, Mutant]]:
    """Returns a file with all these mutants, and the mutant to which each added line belongs."""
    text, owners, done = "", {}, 0
    for body in sorted({mutant.body for mutant in mutants}, key=lambda body: body.start):
        own = [mutant for mutant in mutants if mutant.body == body]
        form = "Box::new({}) as Box<dyn Iterator<Item = _>>" if own[0].is_boxed else "{}"
        text += source[done : body.start + 1]
        text += f"\nstatic REACHED: {FLAG} = {FLAG}::new(false);"
        text += f"\nmatch crate::mutation::chosen({own[0].function}, &REACHED) {{\n"
        for mutant in own:
            first = text.count("\n") + 1
            text += f"{mutant.number} => return {form.format(mutant.applied(source, body))},\n"
            owners.update(dict.fromkeys(range(first, text.count("\n") + 1), mutant))
        text += "_ => {}\n}"
        done = body.start + 1
        if own[0].is_boxed:
            text += form.format(source[body.start : body.stop]) + "}"
            done = body.stop
    return text + source[done:], owners
