from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("runners", "servers", "table")

from runners import RUNNERS, Installation, start_runner  # noqa: E402
from servers import HOST, Certificates, Cluster, Server  # noqa: E402

OPTIONS = {
    "default": (3,),
    "forwarding": (3, "--script-routing", "forward", "--trusted-proxies", HOST, "--create-buckets", "open"),
    "forgetful": (1, "--idempotency-seconds", 20, "--snapshot-entries", 20, "--keep-entries", 1),
    "rate-limited": (1, "--bucket-requests-per-second", 100),
}


@pytest.fixture(scope="session")
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(scope="session")
def certificates(tmp_path_factory):
    return Certificates(tmp_path_factory.mktemp("certificates"))


@pytest.fixture(scope="session")
def clusters(stack, tmp_path_factory):
    clusters = {
        name: Cluster(stack, tmp_path_factory.mktemp(name), *flags, nodes=nodes)
        for name, (nodes, *flags) in OPTIONS.items()
    }
    for cluster in clusters.values():
        cluster.wait_until_ready()
    return clusters


@pytest.fixture(scope="session")
def single_nodes(stack, certificates, tmp_path_factory):
    directory = tmp_path_factory.mktemp("single")
    nodes = {"http": Server(directory / "http"), "https": Server(directory / "https", certificates)}
    for node in nodes.values():
        tls = ("--tls-cert", certificates.cert, "--tls-key", certificates.key) if node.ca else ()
        node.start_single_node(stack, *tls)
    for node in nodes.values():
        node.wait_until_ready()
    return nodes


@pytest.fixture(scope="session")
def installation(tmp_path_factory):
    return Installation(tmp_path_factory.mktemp("installation"))


@pytest.fixture(scope="session")
def runners(stack, installation):
    page = f"http://{stack.enter_context(installation.serve())}/"
    return {name: stack.enter_context(start_runner(name, installation, page)) for name in RUNNERS}
