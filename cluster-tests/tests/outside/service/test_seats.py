"""The example of docs/getting-started.md."""

import random
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import checkout
import kvdb
import pytest
from servers import DEADLINE, GUIDE, Cluster, code_blocks, wait_for

EXAMPLE = Path(checkout.__file__).parent
PAGE = (GUIDE.parents[1] / "getting-started.md").read_text().partition("\n## Use KVdb from a service\n")[2]
CALLERS = 64


@pytest.fixture
def cluster(stack, shell, tmp_path):
    shutil.copytree(EXAMPLE, tmp_path / "seats")
    cluster = Cluster(stack, tmp_path)
    cluster.wait_until_ready()
    shell(cluster.leader, "kvdb bucket create --id seats --private --secret-key S; kvdb push seats seats/db")
    return cluster


@pytest.fixture
def token(cluster, shell):
    return shell(cluster.leader, "kvdb token create seats execute --name checkout")


def test_the_guide_shows_the_code_of_the_example():
    [code] = code_blocks(PAGE, "python")
    assert code in (EXAMPLE / "checkout.py").read_text()


def test_the_commands_for_ci_pass(cluster, shell):
    [commands] = code_blocks(PAGE, "sh")
    setup = "cd seats; CI_TOKEN=$(kvdb token create seats deploy --name ci); unset KVDB_KEY KVDB_ADMIN_KEY"
    shell(cluster.leader, f"exec >&2; {setup}\n{commands}")


def test_no_seat_is_sold_twice_when_the_leader_is_killed(stack, cluster, token):
    bucket = stack.enter_context(kvdb.Client([node.url for node in cluster.nodes])).bucket("seats", key=token)
    sales, rejected, killed = [], [], threading.Event()

    def call(caller):
        choice = random.Random(caller)
        for turn in range(8):
            # The last orders wait, so that a fast machine also has sales after the kill.
            assert turn < 6 or killed.wait(DEADLINE)
            order, seats = f"{caller}-{turn}", choice.sample(range(1, 501), 2)
            if checkout.sell(bucket, order, order, seats):
                sales.extend([(seat, order) for seat in seats])
            else:
                rejected.append(order)

    with ThreadPoolExecutor(CALLERS) as pool:
        calls = pool.map(call, range(CALLERS))
        wait_for("the first sales", lambda: len(sales) >= CALLERS)
        cluster.kill(cluster.find_leader())
        before = len(sales)
        killed.set()
        list(calls)
    assert sorted(sales) == sorted(checkout.buyers(bucket).items())
    assert rejected and len(sales) > before


def test_the_token_reaches_only_the_scripts_until_it_is_revoked(stack, cluster, token):
    def status(function, *arguments):
        with pytest.raises(kvdb.KvdbError) as failure:
            function(*arguments)
        return failure.value.status

    clients = [stack.enter_context(kvdb.Client([node.url])) for node in cluster.nodes]
    bucket, owner = (clients[0].bucket("seats", key=key) for key in (token, "S"))
    assert checkout.sell(bucket, "old", "kim", [7])
    [key] = owner.keys()
    assert status(bucket.get, key) == status(bucket.set, key, "{}") == status(bucket.delete, key) == 403

    owner.revoke_token(token)
    for client in clients:
        assert status(checkout.sell, client.bucket("seats", key=token), "old", "kim", [7]) == 401
        for credential, expected in [(token, 401), (token.partition(".")[0], 401), ("checkout", 401), (None, 403)]:
            bucket = client.bucket("seats", key=credential)
            assert status(checkout.sell, bucket, "new", "eve", [8]) == expected
            assert status(checkout.buyers, bucket) == expected
    assert checkout.buyers(owner) == {7: "kim"}
