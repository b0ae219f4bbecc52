"""The recipes of docs/guides/triggers.md, as they are printed."""

import json
import re
import sqlite3
from contextlib import closing

import kvdb
import pytest
from servers import GUIDE, Cluster, code_blocks, wait_for

PAGE = GUIDE.with_name("triggers.md").read_text()


def user(name):
    return json.dumps({"email": f"{name}@example.com"})


@pytest.fixture
def cluster(stack, tmp_path):
    cluster = Cluster(stack, tmp_path, "--admin-key", "admin", nodes=1)
    cluster.wait_until_ready()
    return cluster


@pytest.fixture
def sh(cluster, shell):
    return lambda commands: shell(cluster.leader, commands)


@pytest.fixture
def club(stack, cluster, sh):
    """Returns the guide's bucket, with one user who is older than the feed."""
    sh(f"kvdb bucket create --id club --private --secret-key S; kvdb set club user:first '{user('first')}'")
    files = re.findall(r"^\$ (cat >.*?^END\n)", PAGE, re.MULTILINE | re.DOTALL)
    sh(f"mkdir -p club/scripts; cd club; {''.join(files)} kvdb push club .")
    return stack.enter_context(kvdb.Client([cluster.leader.url])).bucket("club", key="S")


@pytest.mark.parametrize("kind", ["in place", "cluster"])
def test_the_consumer_has_an_equal_copy_after_a_restore(cluster, club, sh, tmp_path, kind):
    [consumer] = code_blocks(PAGE, "python")
    (tmp_path / "consume.py").write_text(consumer)

    def consume():
        """Returns the one entry that stays in the feed."""
        sh("python consume.py")
        with closing(sqlite3.connect(tmp_path / "copy.db")) as copy:
            users = dict(copy.execute("SELECT * FROM copy WHERE key LIKE 'user:%'"))
        assert users == {entry.key: entry.text for entry in club.list(prefix="user:")}
        [position] = club.keys(prefix="feed:")
        return position

    consume()
    club.txn([kvdb.Set(f"user:{n}", user(n)) for n in range(120)])
    newest = max(club.keys(prefix="feed:"))
    assert consume() == newest, "the consumer has started over without a restore"
    sh("kvdb backup create backups")
    club.set("user:undone", user("undone"))
    club.set("user:1", user("changed"))
    club.delete("user:2")
    consume()

    if kind == "in place":
        sh("kvdb restore --from backups --bucket club --in-place --yes")
    else:
        cluster.kill(cluster.leader)
        sh("rm -r node-1/data; kvdb restore --from backups --data node-1/data")
        cluster.restart(cluster.leader)
    assert club.get("user:undone") is None
    for name in ("later", "last"):
        club.set(f"user:{name}", user(name))
        consume()


def test_the_repair_loses_no_expiry(club, sh):
    bypass, fix = re.findall(r"^\$ (.*)", PAGE.partition("## Repair a trigger")[2], re.MULTILINE)

    def failures(line):
        return sh("kvdb logs club").count(f"script `restock` line {line}")

    sh("cp -r club broken; sed -i s/hold.count/hold.cuont/ broken/scripts/restock.luau; kvdb push club broken")
    club.txn([kvdb.Set(f"hold:{n}", '{"item": "apples", "count": 1}', ttl=0.2) for n in range(20)])
    wait_for("the trigger's failure", lambda: failures(""))
    sh(bypass)
    wait_for("an expiry to reach the substitute", lambda: failures("1:"))
    club.set("hold:unchecked", "{}")
    assert club.get("stock:apples") is None
    sh(f"cd club; {fix}")
    wait_for("all 20 apples", lambda: (stock := club.get("stock:apples")) and stock.text == "20")


def test_the_recipes_accept_only_keys_that_can_be_removed(club):
    holds = ["text", "null", '{"item": "apples"}', json.dumps({"item": "a" * 1024, "count": 1})]
    for key, value in [("user:".ljust(992, "a"), user("long")), *(("hold:1", hold) for hold in holds)]:
        with pytest.raises(kvdb.KvdbError) as failure:
            club.set(key, value)
        assert failure.value.reason == "trigger_rejected"
    # Each colon takes three bytes in the keys of the feed and the history.
    longest = "user:".ljust(256, ":")
    club.set(longest, user("long"))
    club.delete(longest)
