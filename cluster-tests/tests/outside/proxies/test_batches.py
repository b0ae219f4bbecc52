"""Pipelined batches through proxies."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from data import LARGE, Batch, create_bucket, json_lines

PACED = Batch(2000, 500)
FRAMINGS = ["content-length", "chunked"]


def send(route, bucket, batch, chunks, framing, http2=False):
    headers = {"Content-Length": str(len(batch.body))} if framing == "content-length" else {}
    with route.client(http2=http2) as http:
        response = http.post(f"/{bucket}/scripts/", content=chunks, headers=headers)
    assert response.status_code == 200, response.text
    return response.content


def slowly(lines):
    # Gives the node time to respond while the body is still arriving.
    for line in lines:
        yield line
        time.sleep(0.002)


@pytest.fixture(scope="module")
def paced(cluster, routes):
    """Sends all paced batches concurrently, because each takes over four seconds."""
    sent = {}
    with ThreadPoolExecutor(len(routes) * len(FRAMINGS)) as pool:
        for name, route in routes.items():
            for framing in FRAMINGS:
                bucket = create_bucket(cluster.leader)
                sent[name, framing] = bucket, pool.submit(send, route, bucket, PACED, slowly(PACED.lines), framing)
        yield sent


@pytest.mark.parametrize("framing", FRAMINGS)
def test_paced_batch(paced, cluster, route_name, framing):
    bucket, response = paced[route_name, framing]
    PACED.check(response.result(), cluster.leader, bucket)


@pytest.mark.parametrize("framing", FRAMINGS)
def test_large_batch(route, cluster, bucket, framing):
    LARGE.check(send(route, bucket, LARGE, LARGE.chunks(), framing), cluster.leader, bucket)


def test_batch_over_http2(route, cluster, bucket):
    batch = Batch(300, 1000)
    batch.check(send(route, bucket, batch, batch.chunks(), "chunked", http2=True), cluster.leader, bucket)


@pytest.mark.parametrize("route_name", ["direct", "nginx"])
def test_large_responses_to_a_client_that_sends_first(http, bucket):
    # More responses than the node and the sockets buffer are due before the end of the request.
    value = "v" * 500_000
    assert http.put(f"/{bucket}/large", content=value).status_code == 200
    response = http.post(f"/{bucket}/scripts/", content=b'{"get":"large"}\n' * 40 + LARGE.body)
    results = json_lines(response.content)
    assert [result["status"] for result in results] == [200] * (40 + len(LARGE.lines))
    assert all(result["results"][0]["value"] == value for result in results[:40])
