"""Every client's index queries agree with a list that the test sorts itself."""

import json
from urllib.parse import quote

import pytest
from faults import faulty
from runners import RUNNERS
from servers import wait_for
from table import KEY, check, create_bucket

NULL, UNSET = {"$null": 1}, {"$unset": 1}
# A float cannot tell these from their neighbours.
BIG = [2**53 + 1, 2**53, 2**64 - 1, 2**64 - 2, -(2**63), 1 - 2**63]
ORG = 'a&b=c+d "é" 100%'
RECORDS = {
    **{f"r:{n:02}": {"org": ORG if n % 3 else "other", "score": n * 7 % 11 - 2.5} for n in range(30)},
    **{f"r:big{n}": {"org": ORG, "score": score} for n, score in enumerate(BIG)},
    "r:é /%41+": {"org": "7", "score": 0, "email": "kim@example.com"},
    "r:number": {"org": 7, "score": 0},
    "r:false": {"org": False, "score": 0},
    "r:null": {"org": None, "score": 2},
    "r:missing": {"score": 1},
}
INDEXES = {
    "scores": {"prefix": "r:", "fields": ["org", "score"], "counted": True},
    "emails": {"prefix": "r:", "fields": ["email"], "unique": True},
    "search": {"prefix": "r:", "fields": ["words(org)"]},
    "binary": {"prefix": "b:", "fields": ["n"]},
    "failed": {"prefix": "r:", "fields": ["org"], "unique": True},
}


def wire(value):
    return {"$int": str(value)} if isinstance(value, int) and abs(value) >= 2**53 else value


def ordered(start=-(2**70), end=2**70):
    """Returns the keys of the records of `ORG`, by score and then by key."""
    rows = [(record["score"], key) for key, record in RECORDS.items() if record.get("org") == ORG]
    return [key for score, key in sorted(rows) if start <= score < end]


def contents(entries):
    return [(entry["key"], json.loads(entry["text"])) for entry in entries]


def records(keys):
    return [(key, RECORDS[key]) for key in keys]


@pytest.fixture(scope="module")
def bucket(clusters):
    with clusters["default"].leader.client() as http:
        name = create_bucket(http)
        for key, record in {**RECORDS, b"b:\xff%41": {"n": 1}}.items():
            http.put(f"/{name}/{quote(key, safe='')}", json=record).raise_for_status()
        path = f"/-/buckets/{name}/indexes/"
        for index, definition in INDEXES.items():
            http.put(path + index, json=definition).raise_for_status()

        def states():
            return {index["name"]: index["state"] for index in http.get(path, params={"format": "json"}).json()}

        wait_for("the builds", lambda: states() == dict.fromkeys(INDEXES, "ready") | {"failed": "failed"})
    return name


class Caller:
    """Calls the index `scores` on a follower, with the bucket's credential, unless `step` says otherwise."""

    def __init__(self, runner, url, bucket):
        self.runner = runner
        self.defaults = {"client": {"urls": [url], "deadline": 5}, "bucket": bucket, "key": KEY}

    def perform(self, call, *args, step=None, **options):
        step = {"index": "scores"} if step is None else step
        return self.runner.perform({**self.defaults, **step, "call": call, "args": args, "options": options})

    def __call__(self, *args, **options):
        reply = self.perform(*args, **options)
        assert "error" not in reply, reply
        return reply["value"]

    def error(self, *args, **options):
        error = self.perform(*args, **options).get("error", {})
        return error.get("status"), error.get("code")


@pytest.fixture(params=RUNNERS)
def call(request, runners, clusters, bucket):
    return Caller(runners[request.param], clusters["default"].follower.url, bucket)


def test_iterators_follow_cursors(call):
    assert contents(call("list", [ORG], pageSize=4)) == records(ordered())
    assert call("keys", [ORG], pageSize=4, reverse=True, limit=10) == ordered()[::-1][:10]
    assert call("keys", [ORG], pageSize=2, start=0, end=4.5) == ordered(0, 4.5)
    assert contents(call("list", [ORG], start=0, end=4.5, reverse=True)) == records(ordered(0, 4.5)[::-1])
    assert sorted(call("keys", [])) == sorted(RECORDS)


def test_a_page_has_the_cursor_of_the_next(call):
    expected, options = records(ordered(0, 2**53)[::-1]), {"start": 0, "end": wire(2**53), "reverse": True}
    first = call("page", [ORG], limit=5, skip=2, cursor=None, **options)
    assert contents(first["entries"]) == expected[2:7]
    last = call("page", [ORG], cursor=first["cursor"], **options)
    assert (contents(last["entries"]), last["cursor"]) == (expected[7:], None)
    assert call.error("page", ["other"], cursor=first["cursor"]) == (400, "invalid")


def test_a_partial_search_completes_the_last_word(call):
    expected, search = sorted(key for key in RECORDS if RECORDS[key].get("org") == "other"), {"index": "search"}
    assert call("count", ["oth"], step=search) == 0
    assert call("count", ["oth"], step=search, partial=True) == len(expected)
    assert call("keys", ["oth"], step=search, partial=True, pageSize=4) == expected
    assert contents(call("list", ["oth"], step=search, partial=True)) == records(expected)
    assert contents(call("page", ["oth"], step=search, partial=True)["entries"]) == records(expected)


def test_counts_and_ranks(call):
    assert call("count", []) == len(RECORDS)
    assert call("count", ["nobody"]) == 0
    keys = ordered(0, 4.5)
    assert call("count", [ORG], start=0, end=4.5) == len(keys)
    assert call("rank", keys[1], [ORG]) == ordered().index(keys[1]) + 1
    assert call("rank", keys[1], [ORG], start=0) == 2
    assert call("rank", keys[1], [ORG], end=4.5, reverse=True) == len(keys) - 1
    assert call("rank", keys[1], ["other"]) is None


def test_get_returns_the_key_and_the_version(call):
    key = "r:é /%41+"
    entry = call("get", ["7", 0])
    assert contents([entry]) == records([key])
    assert entry["version"] == call("get", key, step={})["version"]
    assert call("get", ["7", 1]) is None
    binary = {"$hex": b"b:\xff%41".hex()}
    assert call("get", [1], step={"index": "binary"})["key"] == binary
    assert call("rank", binary, [], step={"index": "binary"}) == 1


def test_values_keep_their_type_and_all_their_digits(call):
    for n, score in enumerate(BIG):
        entry = call("get", [ORG, wire(score)])
        assert (entry["key"], entry["json"]["score"]) == (f"r:big{n}", wire(score))
    assert call("keys", [ORG], start=wire(2**53 + 1), end=wire(2**64 - 1)) == ordered(2**53 + 1, 2**64 - 1)
    assert call("keys", [7]) == ["r:number"]
    assert call("keys", [False]) == ["r:false"]
    assert call("keys", [NULL]) == call("keys", [], start=NULL, end=False) == ["r:missing", "r:null"]


QUERIES = [("list",), ("keys",), ("page",), ("get",), ("count",), ("rank", "r:false")]


def test_a_missing_or_nested_value_is_never_sent(call):
    floats = [{"$float": text} for text in ("NaN", "Infinity")]
    values = [None, UNSET, *floats, [], ["a"], {"a": 1}, {"$hex": "61"}, wire(2**64), wire(-(2**63) - 1)]
    with faulty([{"error": "invalid"}]) as (url, requests):
        call.defaults["client"] = {"urls": [url]}
        for query in QUERIES:
            for wrong in [None, UNSET, "", "acme", *([ORG, value] for value in values)]:
                assert call.error(*query, wrong) == (0, "invalid"), (query, wrong)
            for bound in () if query == ("get",) else ("start", "end"):
                for value in values:
                    assert call.error(*query, [], **{bound: value}) == (0, "invalid"), (query, bound, value)
        assert call.error("rank", None, []) == (0, "invalid")
        for name in ("", "..", "a/b", None):
            assert call.error("count", [], step={"index": name}) == (0, "invalid")
        assert requests == []


def test_every_query_sends_its_consistency(call, clusters):
    with faulty(["forward"], clusters["default"].follower) as (url, requests):
        call.defaults["client"] = {"urls": [url]}
        for query in QUERIES:
            assert call(*query, [False, 0], consistency="stale", minRevision=1)
    paths = [{"path": {"$match": r"(?=.*[?&]consistency=stale\b).*[?&]min_revision=1\b"}}] * len(QUERIES)
    check(requests, paths, {}, "requests")


def test_errors_keep_their_codes(call):
    for query in QUERIES:
        assert call.error(*query, [1], step={"index": "absent"}) == (404, "index_not_found")
        assert call.error(*query, [1], step={"index": "failed"}) == (409, "index_not_ready")
    assert call.error("set", "r:new", '{"email":"kim@example.com"}', step={}) == (409, "duplicate")


def test_a_query_of_the_wrong_type_is_invalid(call):
    for query in QUERIES:
        assert call.error(*query, [7], step={"index": "emails"}) == (400, "invalid")
