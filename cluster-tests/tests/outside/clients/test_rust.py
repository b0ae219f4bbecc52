"""The Rust crate passes the table's cases for what it offers. `make build` builds its driver.

The other cases need batches, indexes, tokens, raw requests, or options that the crate lacks, such as a caller's
idempotency key. Also, after an unknown outcome the crate returns that error, and not the status of a later rejection.
"""

import subprocess

import pytest
from runners import Runner
from servers import child, kvdb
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
    "a script's redirect is a result",
    "a follower alone is enough for a script",
    "a lost response is replayed",
    "unknown survives a refused connection",
    "rejections leave the outcome at no",
    "a refused connection applies nothing",
    "nodes that hang or refuse are passed over",
    "a body that stalls is passed over",
    "a watch delivers transactions under its prefix",
    "a watch resumes after its last whole transaction",
    "a watch resets when history is gone",
    "a watch continues after a reset",
    "a watch fails when its bucket is deleted",
    "a lock has one holder",
    "a lock survives lost responses",
    "a lock's holders are followed",
    "a lock with bad arguments is never sent",
    "a lock needs permission",
    "a registered key is deleted unless it has a successor",
    "a queue delivers a job until it is acknowledged",
    "a queue has delays, leases and dead letters",
    "a queue survives lost responses",
    "a rate limit counts a retried call once",
]


@pytest.mark.parametrize("name", NAMES)
def test_case(name, clusters):
    [case] = [case for case in CASES if case["name"] == name]
    driver = kvdb().parent / "examples/client-driver"
    with child(driver, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8") as process:
        run_case(case, Runner("rust", process), clusters[case.get("cluster", "default")], {})
