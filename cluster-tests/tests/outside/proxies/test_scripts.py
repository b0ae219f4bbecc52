"""Script calls, and what scripts see of the client."""

import pytest
from data import stored

CLIENT = "127.0.0.9"
# It writes, so followers forward it to the leader.
ECHO = """
kvdb.incr("calls")
kvdb.say(kvdb.var.remote_addr)
kvdb.say(kvdb.req.headers.host or "")
kvdb.say(kvdb.req.headers.cookie or "")
"""


@pytest.fixture(params=[False, True], ids=["http1", "http2"])
def echo(request, route, bucket):
    """Returns a function that calls ECHO three times, which reaches each node in turn."""

    def call(field, headers=()):
        responses = [http.post(f"/{bucket}/scripts/echo", headers=list(headers)) for _ in range(3)]
        assert [response.status_code for response in responses] == [200] * 3
        return {response.text.split("\n")[("address", "host", "cookie").index(field)] for response in responses}

    with route.client(CLIENT, http2=request.param) as http:
        assert http.put(f"/{bucket}/scripts/echo", content=ECHO).is_success
        yield call


def test_calls(http, cluster, bucket):
    source = """
        kvdb.incr("sum", tonumber(kvdb.var.n))
        if kvdb.var.fail then kvdb.abort(409, "no") end
        kvdb.print(kvdb.req.body)
    """
    assert http.put(f"/{bucket}/scripts/add/one", content=source).is_success
    body = bytes(range(256))
    for n in (1, 2, 3):
        response = http.post(f"/{bucket}/scripts/add/one?n={n}", content=body, headers={"Content-Type": "image/png"})
        assert (response.status_code, response.content) == (200, body)
    response = http.post(f"/{bucket}/scripts/add/one", data={"n": "100", "fail": "yes"})
    assert (response.status_code, response.text.strip()) == (409, "no")
    assert stored(cluster.leader, bucket) == {"sum": 6}


def test_host_is_the_requested_one(echo, route):
    assert echo("host") == {route.address}


def test_cookie_fields_are_joined(echo):
    assert echo("cookie", [("Cookie", "a=1"), ("Cookie", "b=2; c=3")]) == {"a=1; b=2; c=3"}


def test_remote_addr_is_the_client(echo):
    assert echo("address") == {CLIENT}


def test_forged_addresses_are_ignored(echo):
    for headers in [
        [("X-Forwarded-For", "127.0.0.66")],
        [("X-Forwarded-For", "127.0.0.66, 127.0.0.1")],
        [("X-Forwarded-For", "127.0.0.66"), ("X-Forwarded-For", "127.0.0.67")],
        [("X-Forwarded-For", "nonsense")],
        [("X-Real-IP", "127.0.0.66"), ("Forwarded", "for=127.0.0.66")],
    ]:
        assert echo("address", headers) == {CLIENT}, headers
