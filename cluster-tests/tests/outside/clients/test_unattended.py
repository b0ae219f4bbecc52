"""Workers and leaders in every client are left alone with one cluster, which is first slow and then down."""

import time
from collections import Counter
from contextlib import ExitStack

from links import Link
from servers import Cluster, wait_for
from test_workers import COMMANDS, Shop

ROUND_TRIP, OUTAGE, LOCK_TTL = 3, 45, 15


def story(shop):
    """Yields after each stage, so that all clients wait together, and so that the cluster can change in between."""

    def worker():
        # With this TTL, no lease ends in the outage, after which a second delivery would be correct.
        return shop.run(ttl=600, backoff=0, concurrency=2)

    def has(**counts):
        wait_for(f"{counts} with {shop.command}", lambda: counts.items() <= shop.read("queues/q").items())

    def line():
        return [int(place["client"].rpartition(":")[2]) for place in shop.read("locks/l/line")["places"]]

    def terms():
        return sum(one.lines.count("leading") for one in candidates)

    shop.push("wait killed", attempts=2)
    killed, first = shop.run(ttl=10), shop.run("lead", unattended=True)
    yield
    killed.says("run wait killed")
    killed.process.kill()
    first.says("leading")
    elected = time.monotonic()
    candidates = [first, shop.run("lead", unattended=True), shop.run("lead", unattended=True)]
    # These jobs have one attempt, so a stop or an outage that used one would leave a dead letter.
    good = [f"good {n}" for n in range(12)]
    shop.push("fail", attempts=2)
    shop.push(*good[:6])
    stopped, steady = worker(), worker()
    yield
    wait_for("a job", lambda: stopped.lines)
    stopped.process.terminate()
    successor = worker()
    yield
    time.sleep(max(0, elected + LOCK_TTL - time.monotonic()))
    has(due=0, delayed=0, leased=1, dead=1)
    assert (first.lines, terms(), len(line())) == (["leading"], 1, 3)
    yield
    shop.push(*good[6:])
    yield "stop"
    shop.gate.touch()
    yield "start"
    assert first.lines[:2] == ["leading", "lost"]
    yield
    has(due=0, delayed=0, leased=0, dead=1)
    wait_for("a leader and two standbys", lambda: terms() == 2 and len(set(line())) == len(line()) == 3)
    leader, standby, last = (one for pid in line() for one in candidates if one.process.pid == pid)
    assert all(one.process.poll() is None for one in [steady, successor, *candidates])
    leader.process.kill()
    yield
    wait_for("a leader after the kill", lambda: terms() == 3)
    for one in (standby, steady, successor):
        one.process.terminate()
    yield
    wait_for("a leader after the stop", lambda: terms() == 4)
    last.process.terminate()
    yield
    assert [one.end()[-2:] for one in (standby, last)] == [["leading", "ended"]] * 2 and line() == []
    outputs = [one.end() for one in (stopped, steady, successor)]
    assert [lines[-1] for lines in outputs] == ["ended"] * 3
    runs = Counter(line.removeprefix("run ") for lines in outputs for line in lines if line.startswith("run "))
    assert runs == Counter([*good, "wait killed", "fail", "fail"])
    [dead] = shop.read("queues/q/dead")["jobs"]
    assert (dead["payload"], dead["attempts"]) == ("fail", 2) and "boom" in dead["error"]


def test_only_the_poison_job_dies_and_no_process_exits(installation, tmp_path):
    """taskforcesh/bullmq#2466, taskforcesh/bullmq#3103."""
    with ExitStack() as stack:
        cluster = Cluster(stack, tmp_path)
        cluster.wait_until_ready()
        urls = [Link(stack, node.address, ROUND_TRIP).url for node in cluster.nodes]
        shops = [Shop(cluster.leader, installation, command, tmp_path / name) for name, command in COMMANDS.items()]
        for shop in shops:
            stack.enter_context(shop).urls = urls
        for change, *_ in zip(*map(story, shops), strict=True):
            if change == "stop":
                for node in cluster.nodes:
                    cluster.kill(node)
            elif change == "start":
                time.sleep(OUTAGE)
                for node in cluster.nodes:
                    node.start(stack, *cluster.commands[node])
                cluster.wait_until_ready()
