"""Every method that takes a script's parameters passes lists and objects to `kvdb.input`."""

import pytest
from test_cases import run_everywhere

SOURCE = """
    local line = {"object", of = {sku = "string", gift = "boolean", note = "string?", sizes = {"list", of = "number"}}}
    local input = kvdb.input({
        ids = {"list", of = "integer"}, lines = {"list", of = line}, none = "list", extra = "object", note = "string?",
    })
    if kvdb.req.method == "GET" then kvdb.live() end
    kvdb.print(kvdb.json.encode(input))
"""
PARAMS = {
    "ids": [7, {"$int": "9223372036854775807"}],
    "lines": [{"sku": 'é&=+"\n', "gift": False, "note": None, "sizes": [1.5]}, {"sku": "7", "gift": True, "sizes": []}],
    "none": [],
    "extra": {},
    "note": None,
}


def test_lists_and_objects_arrive(runners, clusters):
    echo, path = {"json": PARAMS}, "/$bucket/scripts/s"
    steps = [
        {"call": "run", "args": ["s", PARAMS], "expect": echo},
        {"call": "run", "args": ["s", PARAMS], "options": {"body": "x"}, "expect": echo},
        {"call": "batch", "args": [[{"run": "s", "params": PARAMS}]], "expect": [{"value": echo}]},
        {"call": "live", "args": ["s", PARAMS], "take": 1, "expect": [echo]},
        {"call": "liveRoute", "args": [path], "options": {"query": PARAMS}, "take": 1, "expect": [echo]},
    ]
    run_everywhere({"scripts": {"s?readonly": SOURCE}, "steps": steps}, runners, clusters["default"], {})


@pytest.mark.parametrize("item", [{"$float": "NaN"}, {"$hex": "ff"}, "\ud800"], ids=["nan", "bytes", "surrogate"])
def test_what_json_cannot_hold_is_never_sent(item, runners, clusters):
    params, error = {"lines": [{"n": item}]}, {"code": "invalid", "message": {"$match": "`lines`"}}
    steps = [{"call": call, "args": ["s", params], "error": error} for call in ("run", "live")]
    steps.append({"call": "batch", "args": [[{"run": "s", "params": params}]], "error": error})
    run_everywhere({"nodes": [["forward"]], "steps": steps, "requests": [[]]}, runners, clusters["default"], {})
