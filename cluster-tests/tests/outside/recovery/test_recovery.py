"""The commands of docs/guides/recovery.md, as they are printed. Only addresses, paths and placeholders are replaced."""

import os
import re
import shutil
import signal
import struct
import textwrap
from contextlib import ExitStack

import httpx
import pytest
from servers import GUIDE, Cluster, code_blocks, kvdb, output, tool, wait_for

CHECKOUT = GUIDE.parents[2]
PAGE = GUIDE.with_name("recovery.md").read_text()
SHIM = CHECKOUT / "cluster-tests/shim/clock.c"
OPTIONS = ("--admin-key", "admin")
ELECTION_MS = 800
# A difference is the expected result of the guide's `diff`, so it must not end the shell.
PRELUDE = 'diff() { command diff "$@" || [ $? = 1 ]; }\n'


def blocks(heading):
    """Returns the shell blocks between a heading and the next one."""
    _, found, rest = PAGE.partition(f"# {heading}\n")
    assert found, f"the guide has no heading `{heading}`"
    return code_blocks(re.split(r"^##+ ", rest, flags=re.MULTILINE)[0], "sh")


def fill(block, values):
    for placeholder, value in values.items():
        block, count = re.subn(rf"(?<!\w){re.escape(placeholder)}(?!\w)", str(value), block)
        assert count, f"`{placeholder}` is not in:\n{block}"
    assert "10.0.0." not in block, f"an address is not replaced in:\n{block}"
    return block


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def sh(tmp_path):
    """Returns a function that runs commands in bash, which stops at the first failure."""
    tool("jq")
    (tmp_path / "kvdb").symlink_to(kvdb())
    variables = (f"PATH={tmp_path}:{os.environ['PATH']}", f"HOME={tmp_path}")

    def shell(commands):
        bash = ("bash", "-e", "-o", "pipefail", "-c", PRELUDE + textwrap.dedent(commands))
        return output("env", "-C", tmp_path, *variables, *bash).decode().strip()

    return shell


def owner(node):
    """Returns the line that lets a shell use this node, as the admin and as the owner of `stock`."""
    return f"export KVDB_URL={node.url} KVDB_KEY=S KVDB_ADMIN_KEY=admin\n"


def request(node, method, path, key="S", headers=None, **options):
    with node.client() as http:
        return http.request(method, path, headers={"Authorization": f"Bearer {key}", **(headers or {})}, **options)


def take_lock(node, key="S", bucket="stock"):
    """Takes and releases a lock, and returns its token."""
    lock = f"/-/buckets/{bucket}/locks/door"
    token = request(node, "POST", f"{lock}/acquire", key).raise_for_status().json()["token"]
    request(node, "POST", f"{lock}/release?token={token}", key).raise_for_status()
    return token


def put(node, path, value):
    """Returns the new ETag."""
    return request(node, "PUT", path, content=value).raise_for_status().headers["etag"]


def status(node):
    try:
        return request(node, "GET", "/-/cluster", "admin").text
    except httpx.TransportError:
        return ""


def data(node):
    return node.directory / "data"


def take_snapshot(node):
    node.process.send_signal(signal.SIGSTOP)
    os.waitpid(node.process.pid, os.WUNTRACED)
    shutil.copytree(data(node), node.directory / "snapshot")
    node.process.send_signal(signal.SIGCONT)


def restore_snapshot(node):
    shutil.rmtree(data(node))
    (node.directory / "snapshot").rename(data(node))


def start(cluster, node, *options, env=None):
    node.start(cluster.stack, *cluster.commands[node], *options, env=env)


def test_every_block_has_a_test():
    assert len(code_blocks(PAGE, "sh")) == 12, "run the new block in one of these tests"


def test_a_rescue_after_the_rollback_of_a_voter(stack, tmp_path, sh):
    cluster = Cluster(stack, tmp_path, *OPTIONS, election_ms=ELECTION_MS)
    cluster.wait_until_ready()
    ahead = cluster.leader
    restored, absent = (node for node in cluster.nodes if node is not ahead)
    token, cluster_token, tenant_token = sh(
        owner(ahead)
        + """
        kvdb bucket create --id stock --private --secret-key S --write-key leaked >/dev/null
        kvdb bucket create --id tenant --private --secret-key T >/dev/null
        kvdb bucket create --id idle --private >/dev/null
        kvdb incr stock apples 100 >/dev/null
        kvdb token create stock read --name ci
        kvdb cluster token create monitor --name nightly
        kvdb token create tenant read --name ci --key T
        """
    ).split()

    # Only `ahead` keeps the next writes: one voter misses them, and the other is rolled back.
    cluster.kill(absent)
    put(ahead, "/stock/kept", "1")
    take_snapshot(restored)
    sh(
        owner(ahead)
        + """
        kvdb token revoke stock ci
        kvdb cluster token revoke nightly
        kvdb bucket change stock --write-key rotated
        kvdb incr stock apples -10
        kvdb token revoke tenant ci --key T
        kvdb set tenant pears 'of the tenant' --key T
        kvdb bucket create --id orders --private --secret-key O
        kvdb set orders first paid --key O
        """
    )
    lost_tokens = [take_lock(ahead) for _ in range(3)]
    lost_order_token = take_lock(ahead, "O", "orders")
    # The node crashes before it records that the last of these writes has committed.
    lost_etags = [put(ahead, "/stock/pears", str(count)) for count in range(8)]
    cluster.kill(ahead)
    cluster.kill(restored)
    restore_snapshot(restored)
    start(cluster, restored)
    cluster.restart(absent)
    healthy = cluster.find_leader()
    assert sh(owner(healthy) + "kvdb incr stock apples -5") == "95"
    start(cluster, ahead)
    wait_for("the quarantine", lambda: "--quarantined" in status(ahead))

    def accepted():
        """Tries each credential that the lost writes have ended."""
        return [
            request(healthy, "GET", "/stock/apples", token).is_success,
            request(healthy, "GET", "/-/buckets", cluster_token).is_success,
            request(healthy, "PUT", "/stock/kept", "leaked", content="1").is_success,
            request(healthy, "GET", "/tenant/pears", tenant_token).status_code != 401,
        ]

    assert accepted() == [True] * 4
    assert take_lock(healthy) <= max(lost_tokens), "the scenario repeats no revision"

    save, import_bucket = blocks("1. Save the node's data")
    addresses = {"10.0.0.1:7400": ahead.address, "10.0.0.2:7400": healthy.address}
    save = fill(save, {**addresses, "ADMIN_KEY": "admin"})
    differences = re.findall(r"^([<>]) (\S+)", sh(save), re.MULTILINE)
    assert sorted(differences) == [("<", "orders"), ("<", "stock"), ("<", "tenant"), (">", "stock"), (">", "tenant")]

    # The reader stays in one shell, with the variables and the directory of step 1.
    session = f"{save.splitlines()[0]}\ncd rescue\n"
    sh(session + fill(import_bucket, {"SECRET_KEY": "O"}))

    [raise_revision] = blocks("2. Raise the revisions")
    sh(session + fill(raise_revision, {"SECRET_KEY": "S"}))
    sh(session + fill(raise_revision, {"SECRET_KEY": "T", "stock": "tenant"}))
    stock, tenant = (f"{session}export KVDB_KEY={key}\n" for key in "ST")

    read_audit_log, revoke = blocks("3. Repeat revocations and rotations")
    audit = sh(f"journalctl() {{ cat {tmp_path}/node-*/log; }}\n{read_audit_log}")
    assert 'done action="change a policy" path="/stock"' in audit
    ids = dict(re.findall(r'done action="revoke a (?:cluster )?token" path="/([^/]+)/tokens/([^"]+)"', audit))
    values = {"TOKEN_ID": ids["stock"], "CLUSTER_TOKEN_ID": ids["-"], "NEW_WRITE_KEY": "rotated"}
    sh(stock + fill(revoke, values))
    sh(tenant + fill(revoke.splitlines()[0], {"TOKEN_ID": ids["tenant"], "stock": "tenant"}))

    compare, repair = blocks("4. Repeat the lost writes")
    differences = re.findall(r'^([<>]) \{"key":"(\w+)","value":"(\w+)"', sh(stock + compare), re.MULTILINE)
    assert sorted(differences) == [("<", "apples", "90"), ("<", "pears", "7"), (">", "apples", "95")]
    history = sh(stock + repair)
    assert re.findall(r"apples=(\d+)", history) == ["100", "95"]
    assert "of the tenant" in sh(tenant + fill(compare, {"stock": "tenant"}))
    sh(tenant + fill(repair.splitlines()[0], {"stock": "tenant"}))

    # Step 5 names its options in the text.
    assert "`--node-id auto --voter`" in PAGE
    cluster.stop(ahead)
    shutil.rmtree(data(ahead))
    command = list(cluster.commands[ahead])
    command[command.index("--node-id") + 1] = "auto"
    cluster.commands[ahead] = (*command, "--voter")
    cluster.restart(ahead)
    wait_for("three voters", lambda: re.search(r"^4 +voter", sh(owner(healthy) + "kvdb cluster list"), re.MULTILINE))

    assert accepted() == [False] * 4
    assert request(ahead, "GET", "/stock/apples").text == "85"
    assert request(ahead, "GET", "/tenant/pears", "T").text == "of the tenant"
    assert request(ahead, "GET", "/orders/first", "O").text == "paid"
    pears = request(ahead, "GET", "/stock/pears")
    assert pears.text == "7"
    etags = [pears.headers["etag"], *(put(ahead, "/stock/pears", "new") for _ in range(20))]
    assert not set(etags) & set(lost_etags)
    assert take_lock(ahead) > max(lost_tokens)
    assert take_lock(ahead, "O", "orders") > lost_order_token


def test_late_deadlines_are_listed_and_ended(stack, tmp_path, sh):
    output("env", f"PATH={os.environ['PATH']}", "cc", "-shared", "-fPIC", "-o", tmp_path / "clock.so", SHIM)
    (tmp_path / "epoch").write_bytes(bytes(16))
    (tmp_path / "offset").write_bytes(struct.pack("=qq", 400 * 86_400 * 10**9, 0))
    files = {"LD_PRELOAD": "clock.so", "KVDB_CLOCK": "offset", "KVDB_CLOCK_EPOCH": "epoch"}
    cluster = Cluster(stack, tmp_path, *OPTIONS, nodes=1, election_ms=ELECTION_MS)
    [node] = cluster.nodes
    cluster.wait_until_ready()
    cluster.stop(node)
    start(cluster, node, env={name: str(tmp_path / file) for name, file in files.items()})
    node.wait_until_ready()
    sh(owner(node) + "kvdb bucket create --id stock --private --secret-key S --signing-key G; kvdb set stock lasting 1")
    cluster.stop(node)
    cluster.restart(node)

    # The clock is right again, but the bucket's time is still ahead.
    tokens = sh(
        owner(node)
        + """
        kvdb set stock late 1 --ttl 2
        kvdb set stock --encoded %ff 1 --ttl 2
        kvdb token create stock read --ttl 2
        kvdb token create stock read --ttl 2
        """
    ).split()
    for path in ("locks/door/acquire?ttl=2", "queues/mail/push?delay=2&id=late", "queues/mail/push?id=due"):
        request(node, "POST", f"/-/buckets/stock/{path}").raise_for_status()

    reset, find, change_key = blocks("A clock was ahead")
    [time] = re.findall(r"^stock: reset from (\S+);", sh(owner(node) + reset), re.MULTILINE)
    sh(owner(node) + "kvdb set stock timely 1 --ttl 30d")
    request(node, "POST", "/-/buckets/stock/queues/mail/push?delay=3600&id=timely").raise_for_status()
    lock, late, job, binary, *listed = sh(owner(node) + fill(find, {"2028-02-08T18:10:06Z": time})).splitlines()
    assert (late, binary) == ("late", "/w==")
    assert lock.startswith("door@lock:")
    assert re.fullmatch(r"mail@queue:due:\S+ is the job late", job)
    ids = [token.partition(".")[0] for token in tokens]
    assert sorted(line.split()[0] for line in listed) == sorted(ids)

    def accepted():
        return [request(node, "GET", "/stock/lasting", token).is_success for token in tokens]

    sh(owner(node) + f"kvdb delete stock {lock}; kvdb token revoke stock {ids[0]}")
    take_lock(node)
    assert accepted() == [False, True]
    sh(owner(node) + change_key)
    assert accepted() == [False, False]


def test_the_newest_disk_snapshot_becomes_a_new_cluster(stack, tmp_path, sh):
    cluster = Cluster(stack, tmp_path, *OPTIONS, election_ms=ELECTION_MS)
    cluster.wait_until_ready()
    newest = cluster.leader
    sh(owner(newest) + "kvdb bucket create --id stock --private --secret-key S")
    for node in sorted(cluster.nodes, key=lambda node: node is newest):
        put(newest, "/stock/last", node.address)
        take_snapshot(node)
    lost_etag = put(newest, "/stock/last", "lost")
    for node in cluster.nodes:
        cluster.kill(node)
        restore_snapshot(node)

    [ask] = blocks("All nodes were restored from disk snapshots")
    ends = {}
    for node in cluster.nodes:
        start(cluster, node)
        wait_for("a status", lambda node=node: "last_log_index" in status(node))
        # Without a quorum, the command prints the status and then fails.
        report = sh(f"! {fill(ask, {'10.0.0.1:7400': node.address})}")
        ends[node] = int(re.search(r"^applied +\d+ of (\d+)", report, re.MULTILINE)[1])
        cluster.stop(node)
    assert [node for node in cluster.nodes if ends[node] == max(ends.values())] == [newest]

    # This stand-in for systemd prints the command that each restart would run: the last one of the loaded files.
    systemctl = f"""systemctl() {{
        case "$*" in
        daemon-reload) find {CHECKOUT}/deploy/kvdb.service units -type f -exec cat {{}} + >loaded ;;
        'restart kvdb' | 'try-restart kvdb') sed -n 's/^ExecStart=//p' loaded | tail -1 ;;
        *) exit 1 ;;
        esac
    }}\n"""
    [force] = blocks("Under systemd")
    forced, ordinary = sh(systemctl + fill(force, {"/run/systemd/system": tmp_path / "units"})).splitlines()
    assert f"\nExecStart={ordinary}\n" in (CHECKOUT / "deploy/kvdb.service").read_text()
    assert forced.startswith(f"{ordinary} "), "the guide's command differs from the unit's"
    start(cluster, newest, *forced.removeprefix(ordinary).split())
    newest.wait_until_ready()
    cluster.stop(newest)
    cluster.restart(newest)
    assert request(newest, "GET", "/stock/last").text == newest.address
    assert int(put(newest, "/stock/last", "new").strip('"')) > int(lost_etag.strip('"'))
