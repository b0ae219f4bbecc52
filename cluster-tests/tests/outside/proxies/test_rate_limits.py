"""Each node of this cluster allows a client two requests per second."""

import itertools

import pytest
from data import create_bucket
from servers import wait_for

# Each client gets an address that has not been counted yet.
ADDRESSES = (f"127.0.1.{n}" for n in itertools.count(1))


@pytest.fixture(scope="module")
def limited(clusters, proxies_for):
    nodes = clusters["limited"].nodes
    routes = {"direct": nodes[0], **proxies_for([node.address for node in nodes])}
    return routes, f"/{create_bucket(nodes[0])}/"


def test_limits_apply_to_the_real_client(limited, route_name):
    routes, path = limited
    route = routes[route_name]
    forged = (f"127.2.{n // 256}.{n % 256}" for n in itertools.count())
    with route.client(next(ADDRESSES)) as greedy:
        wait_for("429", lambda: greedy.get(path, headers={"X-Forwarded-For": next(forged)}).status_code == 429)
    for _ in range(9):
        with route.client(next(ADDRESSES)) as other:
            response = other.get(path)
        assert (response.status_code, response.headers["x-ratelimit-remaining"]) == (200, "1")
