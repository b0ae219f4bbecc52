"""Recovery of live queries, and the timeout of watches. Comments name reports of such bugs in other clients."""

import json

import pytest
from runners import RUNNERS
from table import run_case

FOREVER = {"deadline": {"$float": "Infinity"}}
DOWN, REJECTED = {"error": "no_leader"}, {"error": "unauthorized"}
PYTHON = ["sync", "async"]


def on(names=RUNNERS):
    return pytest.mark.parametrize("play", names, indirect=True)


@pytest.fixture
def play(request, runners, clusters):
    """Returns a function that runs steps of table.py against a mock with these actions."""

    def play(actions, *steps, **case):
        run_case({"nodes": [actions], "steps": steps, **case}, runners[request.param], clusters["default"], {})

    return play


def stream(*texts, tail="", **action):
    body = "".join(f"id: {n}\ndata: {text}\n\n" for n, text in enumerate(texts, 1)) + tail
    headers = {"content-type": "text/event-stream", "x-kvdb-revision": "1"}
    return {"status": 200, "headers": headers, "body": body, **action}


def end(status):
    return f"event: end\ndata: {json.dumps({'end': 'response', 'status': status, 'body': ''})}\n\n"


def live(*texts, **step):
    """Expects these updates, and then the step's error if it has one."""
    expect = [{"text": text} for text in texts]
    return {"call": "live", "args": ["s", {}], "take": len(texts) + ("error" in step), "expect": expect, **step}


def states(*expected):
    return {"call": "states", "expect": list(expected)}


@on()
def test_latest_skips_to_the_last_complete_update(play):
    # anomalyco/opencode#31922
    backlog = stream("a", "b", "c", tail="id: 4\ndata: cut off\n", hang=True)
    play([backlog], live("a", "b", "c"), live("c", options={"latest": True}))


@on(["node"])
def test_latest_skips_a_backlog_that_is_slow_to_parse(play):
    backlog = stream("a", tail=":\n" * 14_000 + "id: 2\ndata: b\n\n", hang=True)
    play([backlog], live("b", options={"latest": True}))


@on()
def test_latest_loses_neither_the_last_update_nor_the_failure(play):
    actions = [stream("a", "b"), stream("c", "b"), stream("d", "e", tail=end(403)), REJECTED]
    play(actions, live("b", "e", options={"latest": True}, error={"status": 403}))


@on()
def test_an_own_deadline_outlasts_the_clients(play):
    # hasura/go-graphql-client#64, akka/alpakka#375
    actions = [*[DOWN] * 6, stream("a"), DOWN]
    write = {"call": "set", "args": ["k", 1], "error": {"code": {"$match": "no_leader|timeout"}}}
    play(actions, live("a", options=FOREVER), write, client={"deadline": 0.6})


@on()
def test_status_500_is_retried_only_with_an_own_deadline(play):
    # Yaffle/EventSource#88, EventSource/eventsource#74
    actions = [stream("a", tail=end(500)), {"error": "script_error"}, {"status": 502}, stream("b", tail=end(404))]
    play(actions, live("a", error={"status": 500}))
    play(actions, live("a", "b", options=FOREVER, error={"status": 404}))


@on()
def test_a_connection_without_a_response_is_no_recovery(play):
    # enisdenjo/graphql-sse#55, apollographql/subscriptions-transport-ws#135
    step = live(options={"deadline": 0.3}, recordStates=True, error={"status": 0})
    play([*[stream()] * 7, stream("late")], step, states("reconnecting connection"))


@on()
def test_each_change_of_state_is_reported_once(play):
    actions = [DOWN, DOWN, stream("a", "b"), stream("b", tail=end(403))]
    expected = states("reconnecting no_leader", "connected", "reconnecting connection", "connected")
    play(actions, live("a", "b", recordStates=True, error={"status": 403}), expected)


@on()
def test_endless_retries_can_be_stopped(play):
    # enisdenjo/graphql-ws#163
    abort = {"call": "abort", "error": {"code": "aborted"}}
    play([stream("a"), DOWN], live("a", options=FOREVER, abortable=True), abort)


@on(["node"])
def test_a_huge_retry_after_does_not_overflow_the_timer(play):
    actions = [{"status": 503, "headers": {"retry-after": "9999999"}}, stream("early")]
    play(actions, live(options=FOREVER, cancelAfter=0.3, error={"code": "aborted"}))


@on()
def test_reconnections_use_the_renewed_key(play):
    # supabase-community/realtime-csharp#11. Then a key expires during an outage: onx2/bevy_stdb#33
    actions = [REJECTED, stream("a", tail=end(401)), DOWN, REJECTED, stream("b")]
    sent = [{"authorization": f"Bearer {key}"} for key in ("$key", 1, 2, 2, 3)]
    play(actions, live("a", "b", renewals=["1", "2", "3"]), requests=[sent])


@on()
def test_a_failed_renewal_is_final(play):
    # kragniz/python-etcd3#1227
    play([REJECTED], live(renewals=["1", "2"], options=FOREVER, error={"status": 401}), requests=[[{}, {}]])
    play([REJECTED], live(renewals=["throw"], error={"crash": {"$match": "boom"}}))
    play([REJECTED], *(live(renewals=[key], error={"code": "invalid"}) for key in (None, "", "a\nb")))


@on(["node", "async"])
def test_a_renewal_that_hangs_can_be_stopped(play):
    play([REJECTED], live(renewals=["hang"], cancelAfter=0.2, error={"code": "aborted"}))


@on(["async"])
def test_a_cancelled_wait_does_not_repeat_a_renewal(play):
    aborted = {"error": {"code": "aborted"}}
    first = live(renewals=["hang", "throw"], cancelAfter=0.2, **aborted)
    play([REJECTED], first, {"call": "next", "cancelAfter": 0.1, **aborted}, {"call": "abort", **aborted})


@on()
def test_bad_options_are_rejected(play):
    bad = [{"deadline": 0}, {"deadline": {"$float": "NaN"}}, {"renewKey": "token"}, {"onState": 1}]
    error = {"code": "invalid", "message": {"$match": "above 0|function"}}
    play([REJECTED], *({"call": "live", "args": ["s", {}], "options": options, "error": error} for options in bad))


@on(PYTHON)
@pytest.mark.parametrize("node", ["silent", "quiet", "reconnecting", "waiting"])
def test_a_watch_times_out(play, node):
    # jplana/python-etcd#81, kragniz/python-etcd3#88
    marker = 'event: at\ndata: {"revision":1}\n\n'
    actions = {
        "silent": ["hang"],
        "quiet": [stream(tail=marker, hang=True)],
        "reconnecting": [*[stream(tail=marker)] * 7, REJECTED],
        "waiting": [{"status": 503, "headers": {"retry-after": "600"}}],
    }[node]
    error = {"code": "timeout", "reason": "no_event"}
    step = {"call": "watch", "options": {"timeout": 0.2, "idle": 900}, "error": error}
    play(actions, step, client={"timeout": 900, "deadline": 900})
