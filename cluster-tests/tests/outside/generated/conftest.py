import os
import uuid
from contextlib import ExitStack
from pathlib import Path

import pytest

pytest.register_assert_rewrite("servers")

from servers import Cluster  # noqa: E402


@pytest.fixture(scope="session")
def installed():
    """Returns a function that finds a tool. A missing one fails the test."""

    def find(name):
        path = Path(os.environ["KVDB_TOOLS"]) / name
        assert path.exists(), f"{name} is missing: run make setup ARGS='clients generated'"
        return path

    return find


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with ExitStack() as stack:
        cluster = Cluster(stack, tmp_path_factory.mktemp("cluster"))
        cluster.wait_until_ready()
        yield cluster


@pytest.fixture(scope="session")
def http(cluster):
    with cluster.leader.client() as http:
        yield http


@pytest.fixture
def bucket(http):
    """A new bucket that anyone can read. Its secret key is `owner`."""
    name = uuid.uuid4().hex
    policy = {"id": name, "secret_key": "owner", "write_key": "writer", "open_reads": "true"}
    http.post("/", data=policy).raise_for_status()
    return name
