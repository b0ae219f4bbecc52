"""Fixtures. Most tests share one node and one console, and have a bucket and a browser context of their own."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("harness", "servers")

from harness import ADMIN_KEY, APP_FILES, SECRET_KEY, Bucket, Console, checked_page, chromium, start_cluster  # noqa: E402


@pytest.fixture(scope="session")
def session_stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(scope="session")
def node(session_stack, tmp_path_factory):
    return start_cluster(session_stack, tmp_path_factory.mktemp("single"), nodes=1).leader


@pytest.fixture(scope="session")
def http(session_stack, node):
    return session_stack.enter_context(node.client())


@pytest.fixture(scope="session")
def console(session_stack, node):
    return Console(session_stack, node.url, "--key", SECRET_KEY, "--admin-key", ADMIN_KEY)


@pytest.fixture(scope="session")
def browser(session_stack):
    return session_stack.enter_context(chromium())


@pytest.fixture
def page(browser):
    with checked_page(browser) as page:
        yield page


@pytest.fixture
def bucket(node, http):
    return Bucket(node, http)


@pytest.fixture
def app(bucket, tmp_path):
    for name, text in APP_FILES.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    bucket.push(tmp_path)
    return bucket


def load_million(bucket):
    """Loads the keys from `k:000:000` to `k:999:999`."""
    line = json.dumps({"txn": [{"set": f"k:FOLDER:{n:03}", "value": ""} for n in range(1000)]}) + "\n"
    for first in range(0, 1000, 100):
        bucket.call("POST", "/scripts/", content="".join(line.replace("FOLDER", f"{first + n:03}") for n in range(100)))
    assert bucket.call("GET", "?policy").json()["keys"] == 1_000_000
    return bucket


@pytest.fixture(scope="session")
def million(session_stack, tmp_path_factory):
    """A future of a bucket with a million keys, on a node of its own."""
    node = start_cluster(session_stack, tmp_path_factory.mktemp("million"), nodes=1).leader
    bucket = Bucket(node, session_stack.enter_context(node.client()))
    return session_stack.enter_context(ThreadPoolExecutor()).submit(load_million, bucket)


@pytest.fixture(scope="session", autouse=True)
def load_early(request):
    """Loads them while the other tests wait for the page."""
    if any("million" in test.fixturenames for test in request.session.items):
        request.getfixturevalue("million")
