"""Fixtures. The tests share one node and one Chromium, and have apps and browser contexts of their own."""

from contextlib import ExitStack
from functools import partial

import pytest

pytest.register_assert_rewrite("harness", "hosting", "servers")

from harness import checked_page, chromium, start_cluster  # noqa: E402
from hosting import App  # noqa: E402
from servers import HOST  # noqa: E402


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
    return start_cluster(session_stack, tmp_path_factory.mktemp("single"), "--outbound-allow", HOST, nodes=1).leader


@pytest.fixture(scope="session")
def http(session_stack, node):
    return session_stack.enter_context(node.client())


@pytest.fixture(scope="session")
def new_app(node, http):
    """Returns a function that creates an `App`, with an optional name."""
    return partial(App, node, http)


@pytest.fixture
def app(new_app):
    return new_app()


@pytest.fixture(scope="session")
def browser(session_stack):
    return session_stack.enter_context(chromium())


@pytest.fixture
def page(browser):
    with checked_page(browser) as page:
        yield page
