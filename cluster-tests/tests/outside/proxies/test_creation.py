"""A proxy on the nodes' machine does not make its clients local."""

import pytest
from data import ADMIN
from servers import PROXIES


def test_only_the_admin_key_creates_a_bucket(http, route_name):
    policy = {"id": f"created-{route_name}", "secret_key": "s"}
    assert http.post("/", data=policy).status_code == 403
    assert http.post("/", data=policy, headers=ADMIN).status_code == 201


@pytest.fixture(scope="module")
def unannounced(clusters, proxies_for):
    """Proxies whose nodes were started without the guide's options."""
    return proxies_for([node.address for node in clusters["default"].nodes])


@pytest.mark.parametrize("name", PROXIES)
def test_nodes_that_do_not_know_of_the_proxy_create_no_bucket_for_it(clusters, unannounced, name):
    policy = {"id": f"unannounced-{name}", "secret_key": "s"}
    with unannounced[name].client() as proxied, clusters["default"].leader.client() as direct:
        assert proxied.post("/", data=policy).status_code == 403
        assert direct.post("/", data=policy).status_code == 201
