"""Fixtures. A test that takes `route` runs without a proxy and through each proxy, with the same expectations."""

from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("data", "servers")

from data import create_bucket, events  # noqa: E402
from servers import HOST, PROXIES, Certificates, Cluster, start_proxies  # noqa: E402

BEHIND_PROXY = ("--script-routing", "forward", "--trusted-proxies", HOST, "--create-buckets", "admin")
BEHIND_PROXY += ("--admin-key", "admin")
# It measures rates, so `.ci/run overload` runs it alone.
collect_ignore = ["test_overload.py"]


@pytest.fixture(scope="session")
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(scope="session")
def certificates(tmp_path_factory):
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="session")
def clusters(stack, tmp_path_factory):
    """Starts all clusters together, so that their elections overlap."""
    options = {
        "proxied": BEHIND_PROXY,
        "limited": (*BEHIND_PROXY, "--client-requests-per-second", 2),
        "default": (),
    }
    clusters = {name: Cluster(stack, tmp_path_factory.mktemp(name), *flags) for name, flags in options.items()}
    for cluster in clusters.values():
        cluster.wait_until_ready()
    return clusters


@pytest.fixture(scope="session")
def cluster(clusters):
    return clusters["proxied"]


@pytest.fixture(scope="session")
def proxies_for(stack, tmp_path_factory, certificates):
    return lambda upstreams: start_proxies(stack, tmp_path_factory.mktemp("proxies"), upstreams, certificates)


@pytest.fixture(scope="session")
def routes(cluster, proxies_for):
    return {"direct": cluster.follower, **proxies_for([node.address for node in cluster.nodes])}


@pytest.fixture(params=["direct", *PROXIES])
def route_name(request):
    return request.param


@pytest.fixture
def route(routes, route_name):
    return routes[route_name]


@pytest.fixture
def http(route):
    with route.client() as http:
        yield http


@pytest.fixture
def bucket(cluster):
    return create_bucket(cluster.leader)


@pytest.fixture(scope="session", autouse=True)
def idle_watches(cluster, routes):
    """Opens a watch on each route before the first test, so that the other tests fill its idle time."""
    watches = {}
    with ExitStack() as stack:
        for name, route in routes.items():
            bucket = create_bucket(cluster.leader)
            response = stack.enter_context(stack.enter_context(route.client()).stream("GET", f"/{bucket}/?watch"))
            watches[name] = bucket, events(response.iter_lines())
        yield watches
