"""A node with a private CA that requires client certificates. Browsers have their own settings for both."""

import pytest
from servers import Server, kvdb, output, run, tool, wait_for

pytestmark = pytest.mark.parametrize("name", ["node", "sync", "async"])


@pytest.fixture(scope="module")
def tls(certificates, tmp_path_factory):
    directory = tmp_path_factory.mktemp("clients")
    output(kvdb(), "cert", "ca", "--dir", directory)
    output(kvdb(), "cert", "client", "shop", "--dir", directory)
    files = {"ca": certificates.ca, "cert": directory / "shop.pem", "key": directory / "shop.key"}
    return {name: str(path) for name, path in files.items()}, str(directory / "ca.pem")


@pytest.fixture(scope="module")
def node(stack, certificates, tls, tmp_path_factory):
    files, client_ca = tls
    node = Server(tmp_path_factory.mktemp("tls") / "node", certificates)
    options = ("--tls-cert", certificates.cert, "--tls-key", certificates.key, "--tls-client-ca", client_ca)
    node.start_single_node(stack, *options)
    curl = (tool("curl"), "--fail", "--cacert", files["ca"], "--cert", files["cert"], "--key", files["key"])
    wait_for(f"readiness, see {node.log}", lambda: run(*curl, f"{node.url}/readyz").returncode == 0)
    return node


def create_bucket(runner, node, **options):
    client = {"urls": [node.url], **options}
    return runner.perform({"call": "createBucket", "options": {"id": runner.name}, "bucket": "b", "client": client})


def test_a_private_ca_and_a_client_certificate(name, runners, node, tls):
    assert create_bucket(runners[name], node, tls=tls[0]) == {"value": name}


def test_an_untrusted_server_gets_no_request(name, runners, node):
    error = create_bucket(runners[name], node)["error"]
    assert (error["code"], error["applied"]) == ("tls", "no")


def test_a_missing_client_certificate_is_an_error(name, runners, node, tls):
    error = create_bucket(runners[name], node, tls={"ca": tls[0]["ca"]}, deadline=0.3)["error"]
    assert error["code"] in ("connection", "timeout")
