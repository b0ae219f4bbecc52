"""Tests the service against a throwaway node. It needs `kvdb` in PATH, and the Python client."""

import re
import subprocess
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

import checkout
import kvdb
import pytest


@pytest.fixture(scope="session")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    log = tmp_path_factory.mktemp("kvdb") / "log"
    command = ["kvdb", "start", "--data", "data", "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]
    with log.open("w") as file, subprocess.Popen(command, cwd=log.parent, stderr=file) as node:
        try:
            deadline = time.monotonic() + 30
            while not (ready := re.search(r' ready .*url="(.+?)"', log.read_text())):
                assert node.poll() is None and time.monotonic() < deadline, log.read_text()
                time.sleep(0.05)
            yield ready[1]
        finally:
            node.kill()


@pytest.fixture
def bucket(url: str) -> Iterator[kvdb.Bucket]:
    """Yields a new bucket, with only the rights that the service has in production."""
    name = uuid.uuid4().hex
    with kvdb.Client([url]) as client:
        owner = client.create_bucket(name, secret_key="S", write_key="W", read_key="R")
        subprocess.run(["kvdb", "push", name, Path(__file__).parent / "db", "--url", url, "--key", "S"], check=True)
        yield client.bucket(name, key=owner.create_token("checkout", ["execute"]))


def test_an_order_gets_all_its_seats_or_none(bucket: kvdb.Bucket) -> None:
    assert checkout.sell(bucket, "order-1", "kim", [7, 8])
    assert not checkout.sell(bucket, "order-2", "ann", [6, 7])
    assert checkout.buyers(bucket) == {7: "kim", 8: "kim"}


def test_a_repeated_order_gets_its_first_result(bucket: kvdb.Bucket) -> None:
    assert checkout.sell(bucket, "order-1", "kim", [7])
    assert checkout.sell(bucket, "order-1", "kim", [7])
