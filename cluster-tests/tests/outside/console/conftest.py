"""Fixtures. Most tests share one node and one console, and have a bucket and a browser context of their own."""

from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("harness", "servers")

from harness import ADMIN_KEY, SECRET_KEY, Bucket, Console, checked_page, chromium, start_cluster  # noqa: E402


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
