"""Compares `kvdb.muldiv` with Python's integers, and dates in time zones with `zoneinfo`. SEED selects other inputs."""

import os
from datetime import UTC, datetime, timedelta
from random import Random
from zoneinfo import ZoneInfo

import pytest
from servers import Server

SEED = int(os.environ.get("SEED") or 1)
# They include offsets and changes of less than an hour, a change at midnight, and Samoa's skipped day.
ZONES = [
    *("Europe/Berlin", "America/New_York", "America/St_Johns", "America/Sao_Paulo", "Australia/Lord_Howe"),
    *("Pacific/Chatham", "Pacific/Apia", "Asia/Kathmandu", "Asia/Tokyo", "UTC"),
]
# Only the past, on which the machine's rules and the binary's agree even if their versions differ.
FIRST, LAST = (int(datetime(year, 1, 1, tzinfo=UTC).timestamp()) for year in (1990, 2023))
WEEK = 7 * 86400
FORMAT = "%Y-%m-%d %H:%M:%S %a %j %G-%V %z %Z"

MULDIV = """
local a, b, c = kvdb.int64(case[1]), kvdb.int64(case[2]), kvdb.int64(case[3])
local ok, quotient, remainder = pcall(kvdb.muldiv, a, b, c)
if ok then return {quotient, remainder} end
return string.match(quotient, "division by zero") or string.match(quotient, "does not fit") or quotient
"""
DATE = """
local fields = os.date("*t", case.time, case.zone)
return {os.date(case.format, case.time, case.zone), fields.isdst, os.time(fields)}
"""


@pytest.fixture
def evaluate(stack, tmp_path):
    """Returns a function that runs the body of a Lua function for each `case`."""
    node = Server(tmp_path / "node")
    node.start_single_node(stack)
    node.wait_until_ready()
    http = stack.enter_context(node.client())
    http.post("/", data={"id": "b"}).raise_for_status()

    def evaluate(body, cases):
        source = f"""
            local function evaluate(case) {body} end
            local results = {{}}
            for n, case in kvdb.req.json do results[n] = evaluate(case) end
            kvdb.respond(200, results)
        """
        http.put("/b/scripts/evaluate", content=source).raise_for_status()
        for start in range(0, len(cases), 200):
            response = http.post("/b/scripts/evaluate", json=cases[start : start + 200])
            assert response.status_code == 200, response.text
            yield from response.json()

    return lambda body, cases: zip(cases, evaluate(body, cases), strict=True)


def test_muldiv_agrees_with_integers(evaluate):
    random = Random(SEED)

    def expected(a, b, c):
        if c == 0:
            return "division by zero"
        quotient, remainder = divmod(a * b, c)
        return [quotient, remainder] if -(2**63) <= quotient < 2**63 else "does not fit"

    edges = [0, 1, -1, 2**53 - 1, 2**53, 2**53 + 1, -(2**53), 2**63 - 1, -(2**63)]
    cases = [(a, b, c) for a in edges for b in edges for c in edges]
    cases += [[random.choice([1, -1]) * random.getrandbits(random.randint(1, 63)) for _ in "abc"] for _ in range(3000)]
    for case, result in evaluate(MULDIV, [list(map(str, case)) for case in cases]):
        # As text, because a float may equal an integer.
        assert repr(result) == repr(expected(*map(int, case))), f"SEED={SEED}: {case}"


def changes(zone):
    """Yields the first second of each new offset."""

    def offset(time):
        return datetime.fromtimestamp(time, zone).utcoffset()

    for before in range(FIRST, LAST, WEEK):
        after = before + WEEK
        if offset(before) != offset(after):
            while after - before > 1:
                middle = (before + after) // 2
                before, after = (middle, after) if offset(middle) == offset(before) else (before, middle)
            yield after


@pytest.fixture(scope="module")
def moments():
    """Returns local times: at random, and around every change of a zone's offset."""
    random, moments = Random(SEED), []
    for zone in map(ZoneInfo, ZONES):
        times = [random.randrange(FIRST, LAST) for _ in range(50)]
        for change in changes(zone):
            times += [change - 1, change, change + random.randint(-7200, 7200)]
        moments += [datetime.fromtimestamp(time, zone) for time in times]
    return moments


def test_date_agrees_with_zoneinfo(evaluate, moments):
    assert any(moment.fold for moment in moments), "no time is repeated"
    cases = [{"format": FORMAT, "time": int(moment.timestamp()), "zone": moment.tzinfo.key} for moment in moments]
    for moment, (case, result) in zip(moments, evaluate(DATE, cases), strict=True):
        # A table does not say which occurrence of a repeated time it means.
        first = moment.replace(fold=0).timestamp()
        assert result == [moment.strftime(FORMAT), bool(moment.dst()), first], f"SEED={SEED}: {case}"


def test_time_agrees_with_zoneinfo(evaluate, moments):
    """Python's `fold=0` is the same rule: the first of a repeated time, and a skipped time moves forward by the gap."""
    random = Random(SEED)
    # Python adds to what the clocks show, so the sums include skipped times.
    shown = [moment + timedelta(seconds=shift) for moment in moments for shift in (1, random.randint(-3600, 3600))]
    assert any(time.replace(fold=1).utcoffset() > time.utcoffset() for time in shown), "no time is skipped"
    assert any(time.replace(fold=1).utcoffset() < time.utcoffset() for time in shown), "no time is repeated"
    names = ("year", "month", "day", "hour", "min", "sec")
    cases = [dict(zip(names, time.timetuple()[:6], strict=True), timezone=time.tzinfo.key) for time in shown]
    for time, (case, result) in zip(shown, evaluate("return os.time(case)", cases), strict=True):
        assert result == time.timestamp(), f"SEED={SEED}: {case}"
