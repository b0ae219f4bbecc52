"""Generates test data, and compares what KVdb returns with it."""

import base64
import itertools
import json
import random

NUMBERS = itertools.count()
# A node that trusts a proxy creates buckets only with the admin key.
ADMIN = {"Authorization": "Bearer admin"}


def create_bucket(server):
    name = f"bucket{next(NUMBERS)}"
    with server.client() as http:
        response = http.post("/", data={"id": name, "open_writes": "true"}, headers=ADMIN)
    assert response.status_code == 201, response.text
    return name


def stored(server, bucket):
    """Returns all keys and values of a bucket. Values must be text."""
    with server.client() as http:
        response = http.get(f"/{bucket}/?values&format=json")
    assert response.status_code == 200, response.text
    assert "x-kvdb-cursor" not in response.headers
    return dict(response.json())


def json_lines(data):
    return [json.loads(line) for line in data.splitlines()]


def events(lines):
    """Yields the name and data of each server-sent event. Those of a live query have the default name."""
    fields = {}
    for line in lines:
        if line:
            name, _, value = line.partition(": ")
            fields[name] = value
        elif "data" in fields:
            yield fields.get("event", "message"), json.loads(fields["data"])
            fields = {}


class Batch:
    """`set` lines with distinct values, so that a lost or repeated piece of the body shows."""

    def __init__(self, count, size):
        noise = random.Random(count)
        # The prefix keeps a value from being listed as a number.
        values = ("v" + base64.b64encode(noise.randbytes(size)).decode()[: size - 1] for _ in range(count))
        self.values = {f"key{n:05}": value for n, value in enumerate(values)}
        self.lines = [json.dumps({"set": key, "value": value}).encode() + b"\n" for key, value in self.values.items()]
        self.body = b"".join(self.lines)

    def chunks(self):
        """Yields the body in pieces that end in the middle of lines."""
        size = min(len(self.body) // 3, 50_000)
        for start in range(0, len(self.body), size):
            yield self.body[start : start + size]

    def check(self, response, server, bucket):
        """Asserts that each line was applied once, in order, and got its response."""
        results = json_lines(response)
        failed = [result for result in results if (result["status"], result["applied"]) != (200, "yes")]
        assert not failed, f"{len(failed)} lines failed, the first with {failed[0]}"
        assert len(results) == len(self.lines)
        revisions = [result["revision"] for result in results]
        assert all(a < b for a, b in itertools.pairwise(revisions))
        found = stored(server, bucket)
        # Comparing the dictionaries would make pytest print megabytes.
        wrong = sorted(key for key in found | self.values if found.get(key) != self.values.get(key))
        assert not wrong, f"{len(wrong)} keys differ, the first is {wrong[0]}"


SMALL = Batch(10, 20)
LARGE = Batch(1200, 5000)
