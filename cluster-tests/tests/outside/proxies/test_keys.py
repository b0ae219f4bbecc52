"""Keys, and the paths that a proxy blocks."""

from urllib.parse import quote

import pytest
from data import stored
from servers import PROXIES

ODD_KEYS = [
    *("a/b/c", "a//b", "/leading", "trailing/", "two words", " ", "100%", "%2F", "%252F", "a+b", "a?b=c&d#e"),
    *("a;b", "back\\slash", "line\nbreak", "grüße/日本", "-/cluster", "metrics"),
]


def test_binary_values(http, cluster, bucket):
    for key, value in {"empty": b"", "bytes": bytes(range(256)), "largest": bytes(range(256)) * 4096}.items():
        response = http.put(f"/{bucket}/{key}", content=value, headers={"Content-Type": "image/png"})
        assert (response.status_code, response.headers["x-kvdb-applied"]) == (200, "yes")
        response = http.get(f"/{bucket}/{key}")
        with cluster.leader.client() as direct:
            expected = direct.get(f"/{bucket}/{key}")
        assert response.content == expected.content == value
        for header in ("content-type", "content-length", "etag", "cache-control", "x-kvdb-revision"):
            assert response.headers[header] == expected.headers[header]


@pytest.mark.parametrize("safe", ["/", ""], ids=["plain-slashes", "encoded-slashes"])
def test_odd_key_names(http, cluster, bucket, safe):
    # Clients resolve dot segments themselves unless the slashes are encoded.
    keys = ODD_KEYS if safe else [*ODD_KEYS, "a/../b", "./a"]
    values = {key: f"value {n}" for n, key in enumerate(keys)}
    paths = {key: f"/{bucket}/{quote(key, safe=safe)}" for key in keys}
    for key in keys:
        assert http.put(paths[key], content=values[key]).status_code == 200, key
    assert stored(cluster.leader, bucket) == values
    assert dict(http.get(f"/{bucket}/?values&format=json").json()) == values
    assert {key: http.get(paths[key]).text for key in keys} == values
    for key in keys:
        assert http.delete(paths[key]).status_code == 200, key
    assert stored(cluster.leader, bucket) == {}


def test_conditional_writes(http, cluster, bucket):
    path = f"/{bucket}/key"
    assert http.put(path, content="first", headers={"If-None-Match": "*"}).status_code == 200
    assert http.put(path, content="again", headers={"If-None-Match": "*"}).status_code == 412
    etag = http.get(path).headers["etag"]
    assert http.get(path, headers={"If-None-Match": etag}).status_code == 304
    assert http.put(path, content="second", headers={"If-Match": etag}).status_code == 200
    stale = http.put(path, content="stale", headers={"If-Match": etag})
    assert (stale.status_code, stale.headers["x-kvdb-applied"]) == (412, "no")
    assert http.delete(path, headers={"If-Match": etag}).status_code == 412
    assert stored(cluster.leader, bucket) == {"key": "second"}


def test_delete_by_prefix(http, cluster, bucket):
    kept = {"a": "kept", "a b": "kept", "b/a b/1": "kept"}
    values = kept | {f"a b/{n}": "deleted" for n in range(5)}
    txn = [{"set": key, "value": value} for key, value in values.items()]
    assert http.post(f"/{bucket}", json={"txn": txn}).status_code == 200
    for flag, count, left in [("&dry_run", 5, values), ("", 5, kept), ("", 0, kept)]:
        response = http.delete(f"/-/buckets/{bucket}/keys?prefix=a%20b%2F{flag}")
        assert response.status_code == 200, response.text
        assert response.json()["deleted"] == count
        assert stored(cluster.leader, bucket) == left


def test_start_page_names_the_address_of_the_client(http, route):
    assert f"curl {route.url}/demo/hello" in http.get("/").text


def test_openapi_document_is_public(http, cluster):
    with cluster.leader.client() as direct:
        assert http.get("/-/openapi.json").json() == direct.get("/-/openapi.json").json()


@pytest.mark.parametrize("proxy", PROXIES)
def test_admin_api_and_metrics_are_blocked(routes, proxy):
    with routes[proxy].client() as http, routes["direct"].client() as direct:
        for path in ("/metrics", "/metrics?a", "/-/cluster", "/-/digest", "/-/buckets", "/-/backup/state"):
            assert direct.get(path).status_code != 404, path
            response = http.get(path)
            assert response.status_code == 403, path
            # A node also rejects some of these, but adds this header.
            assert "access-control-allow-origin" in direct.get(path).headers
            assert "access-control-allow-origin" not in response.headers, path
        # The proxy and the node may disagree on what these mean.
        for path in ("/%6detrics", "/%2d/cluster", "/-%2fcluster", "/-/buckets/b/..%2f..%2fcluster"):
            assert http.get(path).status_code in (400, 403, 404), path
