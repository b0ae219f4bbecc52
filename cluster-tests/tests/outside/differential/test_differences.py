"""Sends the same cases to KVDB_RELEASED and KVDB_BIN. SEED selects others, and KVDB_TEST_SIZE multiplies them."""

import json
import os
import re
from contextlib import ExitStack
from pathlib import Path
from random import Random
from types import SimpleNamespace

import calls
import pytest
import visits
from comparison import compare, succeeded
from nodes import Echo, Node
from servers import kvdb, mock, output

SEED = int(os.environ.get("SEED") or 1)
SIZE = int(os.environ.get("KVDB_TEST_SIZE") or 1)
MANUAL = Path(__file__).resolve().parents[4] / "docs/reference/lua-api.md"

# Intended changes since the latest release, as (pattern of the case, pattern of "PLACE: NEW VALUE", reason).
# Each also belongs in docs/releases.md. Empty the list after a release.
INTENDED = [
    # The anchor excludes the valid calls of examples.txt.
    (rf"^({functions})\(.* in a \w+$", rf"/status: \({status}, .*({message})", reason)
    for functions, status, message, reason in [
        (r"(kvdb\.|index:)[\w.]+", 500, "has too many arguments", "A surplus argument fails."),
        (r"kvdb\.(get|json\.get|delete|incr)", 500, "options are a table|is no option of", "Unknown options fail."),
        (r"(kvdb\.|index:)[\w.]+", 500, "it is not a finite number", "NaN and infinity are no texts."),
        (r"(kvdb\.|index:)[\w.]+|string\.format", 500, "may have lost digits", "A float from 2^53 is not exact."),
        (r"kvdb\.get", 400, "a key ", "An error that the script does not look at is raised."),
        (r"kvdb\.(incr|exit|list|json\.list)", 500, "is nil", "An explicit nil does not select the default."),
        (r"index:\w+", 400, "another type|matches all records", "A query of the wrong type fails."),
        (r"kvdb\.hmac", 500, '"sha1", "sha256" or "sha512"', "An unsupported hash fails."),
        (r"string\.pack", 500, "cannot store this number exactly", "Integers are packed exactly."),
        (r"os\.time", 500, "IANA name", "It takes a zone."),
        (r"os\.date", 500, "time zone|IANA name|in seconds|the call failed", "It takes a zone, and no milliseconds."),
    ]
]

WITHOUT_EXAMPLE = {
    "error": "It never returns. The examples of pcall and xpcall call it.",
    "coroutine.yield": "It needs a coroutine. The example of coroutine.resume calls it.",
    "kvdb.changes": "It needs a trigger. The examples that write the key `covered` fire scripts/trigger.luau.",
}


def released():
    assert os.environ.get("KVDB_RELEASED"), "set KVDB_RELEASED to the path of a released binary"
    return Path(os.environ["KVDB_RELEASED"]).resolve(strict=True)


def words():
    """Returns a module with the names that scripts/functions.luau tries."""
    text = output(released(), "types", "-").decode() + " ".join(re.findall(r"`\w+`", MANUAL.read_text()))
    return {"words": "return {" + json.dumps(sorted(set(re.findall(r"[a-z_]\w*", text, re.ASCII))))[1:-1] + "}"}


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    directory = tmp_path_factory.mktemp("nodes")
    cases, modules = calls.generate(Random(SEED), SIZE)
    cases += visits.generate(Random(SEED), SIZE)
    with ExitStack() as stack:
        endpoint = stack.enter_context(mock(Echo))
        release, candidate = Node(stack, directory / "old", released()), Node(stack, directory / "new", kvdb())
        release.deploy(words(), endpoint)
        functions = set(release.manage("GET", "/~app/functions"))
        for node in release, candidate:
            node.deploy(words() | modules, endpoint, functions)
        run = SimpleNamespace(functions=functions, called=set(), failed=[], differences=[], requests=[])
        for case in cases:
            responses, differences = compare(case, release, candidate)
            run.differences += [found for found in differences if "/call/methods" not in found.place]
            run.requests += [succeeded(case, response) for response in responses]
            if case.example_of:
                note_example(run, case, responses[0])
    print(f"SEED={SEED}: the release accepted {sum(run.requests)} of {len(run.requests)} requests")
    return run


def note_example(run, case, response):
    run.functions.update(response["call"].get("methods", []))
    first, *others = response["call"].get("results") or [None]
    returned_error = first == "nil nil" and any(str(other).startswith("string") for other in others)
    if succeeded(case, response) and not returned_error:
        run.called.add(case.example_of)
    else:
        run.failed.append(f"{case.label}: {response['body']} {others}")


def test_every_released_function_is_called_successfully(run):
    assert not run.failed, "\n".join(run.failed)
    assert run.functions == run.called | WITHOUT_EXAMPLE.keys(), "examples.txt must have exactly the released functions"


def test_what_worked_in_the_release_is_unchanged(run):
    assert sum(run.requests) > len(run.requests) / 2, "too few requests succeed for a comparison"
    unintended = [
        str(found)
        for found in run.differences
        if not any(
            re.search(case, found.case) and re.search(change, f"{found.place}: {found.new}")
            for case, change, _ in INTENDED
        )
    ]
    if unintended:
        pytest.fail("\n".join([f"{len(unintended)} differences:", *unintended[:100]]), pytrace=False)
