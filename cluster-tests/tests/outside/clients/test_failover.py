"""Each client makes an exact number of increments while leaders are killed, and its watches see every one."""

import os
from collections import defaultdict

from servers import Cluster, wait_for
from table import KEY, create_bucket

ROUNDS = 4 if "KVDB_TEST_FULL" in os.environ else 1
TOTAL = 2500 * ROUNDS
COUNTERS = ["javascript", "python"]
# The counter of each runner, its increments per round, and its concurrency. The slower runners do less.
SHARES = {
    "node": ("javascript", 2400, 50),
    "chromium": ("javascript", 100, 1),
    "sync": ("python", 1300, 10),
    "async": ("python", 1200, 10),
}


def read(node, bucket):
    """Returns the counters and their revision, without the clients."""
    with node.client() as http:
        response = http.get(f"/{bucket}/", params={"values": "true", "format": "json", "key": KEY}).raise_for_status()
    return dict.fromkeys(COUNTERS, 0) | dict(response.json()), int(response.headers["x-kvdb-revision"])


def run_round(cluster, runners, bucket, done):
    """Kills the leader while the clients increment, and returns their replies."""
    leader = cluster.find_leader()
    _, since = read(leader, bucket)
    client = {"urls": [node.url for node in cluster.nodes], "key": KEY}
    for name, share in SHARES.items():
        args = [*share, done + TOTAL // ROUNDS, since]
        runners[name].send({"call": "count", "args": args, "client": client, "bucket": bucket})
    wait_for("the first increments", lambda: min(read(leader, bucket)[0].values()) > done + 50)
    cluster.kill(leader)
    finished = [name for name, runner in runners.items() if runner.has_replied()]
    assert cluster.find_leader() is not leader
    cluster.restart(leader)
    replies = {name: runner.receive() for name, runner in runners.items()}
    assert {name: reply["error"] for name, reply in replies.items() if "error" in reply} == {}
    assert not finished, "the kill came too late"
    return replies


def test_increments_survive_leader_kills(runners, stack, tmp_path):
    cluster = Cluster(stack, tmp_path)
    cluster.wait_until_ready()
    with cluster.find_leader().client() as http:
        bucket = create_bucket(http)
    sums, seen = defaultdict(list), defaultdict(list)
    for done in range(0, TOTAL, TOTAL // ROUNDS):
        for name, reply in run_round(cluster, runners, bucket, done).items():
            sums[SHARES[name][0]] += reply["value"]["sums"]
            seen[name] += reply["value"]["seen"]

    everything = list(range(1, TOTAL + 1))
    assert read(cluster.find_leader(), bucket)[0] == dict.fromkeys(COUNTERS, TOTAL)
    assert {counter: sorted(values) for counter, values in sums.items()} == dict.fromkeys(COUNTERS, everything)
    assert seen == dict.fromkeys(SHARES, everything)
