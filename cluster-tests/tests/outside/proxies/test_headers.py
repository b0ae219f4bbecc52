"""Each proxy passes the largest headers that a node accepts, and all paths of an app."""

import itertools

import pytest
from data import ADMIN
from servers import APP_HOST, PROXIES, kvdb, output

SOURCE = """
kvdb.serve({
  ["POST /cookie"] = function() kvdb.cookie("big", string.rep("c", 4000)) end,
  ["POST /headers/:count/:size"] = function(p)
    for n = 1, tonumber(p.count) do kvdb.header["x-" .. n] = string.rep("h", tonumber(p.size)) end
  end,
  ["POST /cookies"] = function() kvdb.print(#kvdb.req.headers.cookie) end,
  ["GET /metrics"] = function() kvdb.print("the app's") end,
  ["GET /-/cluster"] = function() kvdb.print("the app's") end,
})
"""
INTERNAL = ["/metrics", "/-/cluster"]
PROTOCOLS = pytest.mark.parametrize("http2", [False, True], ids=["http1", "http2"])


@pytest.fixture(scope="module", autouse=True)
def app(cluster):
    app = {"config": {"main": "m"}, "scripts": {"m": {"source": SOURCE}}, "files": {}}
    with cluster.leader.client() as http:
        assert http.post("/", data={"id": "headers", "secret_key": "s"}, headers=ADMIN).status_code == 201
        assert http.put("/-/buckets/headers/app", json=app, headers={"Authorization": "Bearer s"}).status_code == 200
    output(kvdb(), "--url", cluster.leader.url, "--admin-key", "admin", "host", "add", APP_HOST, "headers")
    for node in cluster.nodes:
        with node.client() as http:
            # After this linearizable read, the node knows the host.
            assert http.get("/~headers/metrics").status_code == 200


@pytest.fixture
def visitor(route, http2):
    with route.client(http2=http2) as http:
        http.headers["Host"] = f"{APP_HOST}:{route.port}"
        yield http


@PROTOCOLS
def test_a_large_cookie_is_set(visitor):
    response = visitor.post("/cookie")
    assert response.is_success, response.text
    assert "c" * 4000 in response.headers["set-cookie"]


@PROTOCOLS
@pytest.mark.parametrize(("count", "size"), [(2, 4080), (62, 120)])
def test_response_headers_of_8_kib_arrive(visitor, count, size):
    response = visitor.post(f"/headers/{count}/{size}")
    assert response.is_success, response.text
    assert all(response.headers[f"x-{n}"] == "h" * size for n in range(1, count + 1))


@PROTOCOLS
def test_the_node_sets_the_limit_for_request_cookies(visitor):
    def cookies(size):
        return "; ".join(f"c{n}={'v' * size}" for n in range(3))

    fitting = cookies(3750)
    assert visitor.post("/cookies", headers={"Cookie": fitting}).text == str(len(fitting))
    assert visitor.post("/cookies", headers={"Cookie": cookies(4090)}).status_code == 431


@PROTOCOLS
@pytest.mark.parametrize("path", INTERNAL)
def test_an_app_may_use_the_internal_paths(visitor, path):
    assert visitor.get(path).text == "the app's"


@pytest.mark.parametrize("path", INTERNAL)
@pytest.mark.parametrize("proxy", PROXIES)
def test_other_hosts_do_not_reach_the_internal_paths(routes, proxy, path):
    """A node serves its API under every name that is not bound."""
    names = ["unknown.localhost", f"a.{APP_HOST}", f"{APP_HOST}.a", f"a,{APP_HOST}", f"{APP_HOST},a", f"[{APP_HOST}]:1"]
    # A proxy may route by the host in the request line, and forward the other.
    targets = [path, f"https://{APP_HOST}{path}"]
    with routes[proxy].client() as http:
        for name, target in itertools.product(names, targets):
            response = http.get(path, headers={"Host": name}, extensions={"target": target.encode()})
            # Caddy's response to an unknown host is an empty 200.
            assert response.status_code in (400, 403) or response.text in ("", "the app's"), (name, target)
