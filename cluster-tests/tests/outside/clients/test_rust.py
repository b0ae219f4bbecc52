"""The Rust crate passes the table's cases for what it offers. `make test` builds its driver.

The other cases need batches, indexes, tokens, raw requests, or options that the crate lacks, such as a caller's
idempotency key.
"""

import pytest
from runners import start_rust
from table import CASES, run_case

NAMES = [
    "a value has a version, a type and an expiry",
    "conditional writes",
    "ifPresent does not bring back a deleted key",
    "keys are intact",
    "names that a URL would misread are never sent",
    "values of 1 MiB",
    "lists are paged",
    "a page that is cut off is read again",
    "transactions are atomic",
    "scripts",
    "a checked script fails unless it is applied",
    "a script's redirect is a result",
    "a follower alone is enough for a script",
    "the read options run a read-only script at a follower",
    "a watch delivers transactions under its prefix",
    "a watch resumes after its last whole transaction",
    "a watch resets when history is gone",
    "a watch continues after a reset",
    "a watch fails when its bucket is deleted",
    "a lock has one holder",
    "a lock's holders are followed",
    "a lock with bad arguments is never sent",
    "a lock needs permission",
    "a registered key is deleted unless it has a successor",
    "a queue delivers a job until it is acknowledged",
    "a queue has delays, leases and dead letters",
]


@pytest.mark.parametrize("name", NAMES)
def test_case(name, clusters):
    [case] = [case for case in CASES if case["name"] == name]
    with start_rust() as rust:
        run_case(case, rust, clusters[case.get("cluster", "default")], {})
