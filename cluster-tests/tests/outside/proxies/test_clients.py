"""Batches from ordinary HTTP clients, sent directly to nodes with the default routing."""

import asyncio
import json
import socket
from pathlib import Path

import aiohttp
import h2.connection
import h2.events
import httpx
import pytest
import requests
from data import LARGE, SMALL, Batch, create_bucket, stored
from servers import DEADLINE, HOST, output, tool


@pytest.fixture
def redirecting(clusters):
    return clusters["default"]


@pytest.fixture
def bucket(redirecting):
    return create_bucket(redirecting.leader)


@pytest.fixture(params=["leader", "follower"])
def node(request, redirecting):
    return getattr(redirecting, request.param)


def with_requests(url, kind, batch, file):
    body = {"bytes": batch.body, "file": file, "stream": batch.chunks()}[kind]
    with requests.Session() as session:
        session.trust_env = False
        response = session.post(url, data=body, timeout=DEADLINE)
    assert response.status_code == 200, response.text
    return response.content


def with_httpx(url, kind, batch, file):
    body = {"bytes": batch.body, "file": file, "stream": batch.chunks()}[kind]
    response = httpx.post(url, content=body, follow_redirects=True, timeout=DEADLINE, trust_env=False)
    assert response.status_code == 200, response.text
    return response.content


def with_aiohttp(url, kind, batch, file):
    async def chunks():
        for chunk in batch.chunks():
            yield chunk

    async def post():
        body = {"bytes": batch.body, "file": file, "stream": chunks()}[kind]
        timeout = aiohttp.ClientTimeout(DEADLINE)
        async with aiohttp.ClientSession(timeout=timeout) as session, session.post(url, data=body) as response:
            assert response.status == 200, await response.text()
            return await response.read()

    return asyncio.run(post())


def with_fetch(url, kind, _batch, file):
    return output(tool("node"), Path(__file__).with_name("fetch.mjs"), url, kind, file.name)


# These bodies have a length, so a follower redirects them, but the client cannot send them twice to any server:
# httpx does not rewind a file.
UNREPEATABLE = {
    (with_httpx, "file"): "Too little data for declared Content-Length",
}


@pytest.mark.filterwarnings("ignore:Sending a large body directly:ResourceWarning")
@pytest.mark.parametrize("batch", [SMALL, LARGE], ids=["small", "large"])
@pytest.mark.parametrize("kind", ["bytes", "file", "stream"])
@pytest.mark.parametrize("post", [with_requests, with_httpx, with_aiohttp, with_fetch])
def test_batch(redirecting, node, bucket, tmp_path, post, kind, batch):
    path = tmp_path / "batch.jsonl"
    path.write_bytes(batch.body)
    with path.open("rb") as file:
        try:
            response = post(f"{node.url}/{bucket}/scripts/", kind, batch, file)
        except Exception as error:
            known = UNREPEATABLE.get((post, kind))
            if node is redirecting.leader or not known or known not in str(error):
                raise
            assert stored(redirecting.leader, bucket) == {}
            return
    batch.check(response, redirecting.leader, bucket)


def test_httpx_iter_lines(node, bucket):
    # iter_lines also splits at these characters unless they are escaped.
    values = {f"key{separator}": f"a{separator}b" for separator in "\u2028\u2029\u0085"}
    calls = [{"set": key, "value": value} for key, value in values.items()] + [{"get": key} for key in values]
    body = "".join(json.dumps(call, ensure_ascii=False) + "\n" for call in calls)

    def lines(method, path, content=None):
        with node.client() as http, http.stream(method, path, content=content, follow_redirects=True) as response:
            assert response.status_code == 200
            return [json.loads(line) for line in response.iter_lines()]

    results = lines("POST", f"/{bucket}/scripts/", body)
    assert [result["results"][0]["value"] for result in results[len(values) :]] == list(values.values())
    assert dict(lines("GET", f"/{bucket}/?values&format=jsonl")) == values
    assert {line["key"]: line["value"] for line in lines("GET", f"/{bucket}/?export") if "key" in line} == values


def batch_requests(node):
    with node.client() as http:
        lines = http.get("/metrics").text.splitlines()
    return sum(int(line.split()[-1]) for line in lines if line.startswith('kvdb_http_requests_total{route="scripts"'))


def test_one_http2_frame_per_line(redirecting, node, bucket):
    before = batch_requests(redirecting.leader)
    batch = Batch(3000, 4)
    pending = batch.lines[::-1]
    connection = h2.connection.H2Connection()
    connection.initiate_connection()
    target = {":method": "POST", ":scheme": "http", ":authority": node.address, ":path": f"/{bucket}/scripts/"}
    connection.send_headers(1, list(target.items()))
    response, ended = bytearray(), False
    with socket.create_connection((HOST, node.port), DEADLINE) as stream:
        while not ended:
            while pending and connection.local_flow_control_window(1) >= len(pending[-1]):
                line = pending.pop()
                connection.send_data(1, line, end_stream=not pending)
            stream.sendall(connection.data_to_send())
            data = stream.recv(1 << 16)
            assert data, "the node closed the connection"
            for event in connection.receive_data(data):
                assert not isinstance(event, h2.events.ConnectionTerminated | h2.events.StreamReset), event
                if isinstance(event, h2.events.ResponseReceived):
                    assert dict(event.headers)[b":status"] == b"200"
                elif isinstance(event, h2.events.DataReceived):
                    response += event.data
                    connection.acknowledge_received_data(event.flow_controlled_length, 1)
                ended |= isinstance(event, h2.events.StreamEnded)
    batch.check(response, redirecting.leader, bucket)
    # A follower forwards lines in groups, not each frame alone.
    assert 0 < batch_requests(redirecting.leader) - before < 1000
