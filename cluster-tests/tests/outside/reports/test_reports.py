"""The commands of docs/guides/data.md, as they are printed. SQLite has the same rows in ordinary tables."""

import csv
import json
import os
import random
import re
import sqlite3
import sys
from contextlib import ExitStack, closing

import pytest
from servers import GUIDE, Cluster, code_blocks, kvdb, output, tool

PAGE = GUIDE.with_name("data.md").read_text()
FEBRUARY = "day LIKE '2026-02-%'"
# The first and last days of February, and their neighbors.
DAYS = ["2026-01-31", "2026-02-01", "2026-02-28", "2026-03-01"]
PAYMENTS = 1200


def blocks(heading):
    """Returns the shell blocks between a heading and the next one."""
    _, found, rest = PAGE.partition(f"## {heading}\n")
    assert found, f"the guide has no heading `{heading}`"
    return code_blocks(rest.partition("\n##")[0], "sh")


def script(guide, file):
    """Returns the source that another guide writes to a file."""
    _, found, rest = GUIDE.with_name(guide).read_text().partition(f"$ cat >{file} <<'END'\n")
    assert found, f"{guide} does not write {file}"
    return rest.partition("\nEND\n")[0]


def records(db, table, where="true"):
    """Returns the rows as KVdb should have them, by their keys."""
    rows = db.execute(f"SELECT * FROM {table} WHERE {where}")
    names = [column[0] for column in rows.description[1:]]
    return {f"{table}:{number}": dict(zip(names, values, strict=True)) for number, *values in rows}


def stored(sh, bucket, prefix=""):
    pairs = map(json.loads, sh(f"kvdb list {bucket} {prefix} --values --json").splitlines())
    return {key: json.loads(value) for key, value in pairs}


def exported(sh):
    """Returns the exact text, type and expiry of each key."""
    lines = map(json.loads, sh("kvdb bucket export shop").splitlines())
    return {line["key"]: line for line in lines if "key" in line}


@pytest.fixture
def node(tmp_path):
    with ExitStack() as stack:
        cluster = Cluster(stack, tmp_path, "--admin-key", "admin", nodes=1)
        cluster.wait_until_ready()
        yield cluster.leader


@pytest.fixture
def http(node):
    with node.client() as http:
        http.headers["Authorization"] = "Bearer S"
        yield http


@pytest.fixture
def sh(node, tmp_path):
    """Returns a function that runs commands in bash, which stops at the first failure."""
    tool("jq")
    (tmp_path / "kvdb").symlink_to(kvdb())
    path = f"PATH={tmp_path}:{sys.prefix}/bin:{os.environ['PATH']}"

    def shell(commands, key="S"):
        variables = (path, f"HOME={tmp_path}", f"KVDB_URL={node.url}", f"KVDB_KEY={key}")
        bash = ("bash", "-e", "-o", "pipefail", "-c", commands)
        return output("env", "-C", tmp_path, *variables, *bash).decode().strip()

    shell("kvdb bucket create --id shop --private --strict --secret-key S")
    return shell


@pytest.fixture
def db(sh, tmp_path):
    """Fills SQLite and the bucket `shop` with the same rows."""
    pick = random.Random(1)
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute("CREATE TABLE customer (id, email, country)")
        db.execute("CREATE TABLE payment (id, customer, cents, day, refunded)")
        for n in range(40):
            country = pick.choice(["Perú", "Korea, South", "Norway"])
            db.execute("INSERT INTO customer VALUES (?, ?, ?)", (n, f"c{n}@example.org" if n else None, country))
        for n in range(PAYMENTS):
            row = (n, pick.randrange(40), pick.randrange(100, 9999), DAYS[n % 4], pick.choice([None, "2026-04-01"]))
            db.execute("INSERT INTO payment VALUES (?, ?, ?, ?, ?)", row)
        (tmp_path / "rows.json").write_text(json.dumps(records(db, "customer") | records(db, "payment")))
        sh("kvdb load shop rows.json")
        yield db


def test_every_block_has_a_test():
    assert len(code_blocks(PAGE, "sh")) == 7, "run the new block in one of these tests"


def test_the_sample_data_gives_the_report_that_the_guide_shows(sh, node, tmp_path):
    sample, report = code_blocks(PAGE, "sh")[:2]
    # The fixture has already created `shop`.
    sh((sample + report).replace("localhost:7411", node.url).replace("shop", "sample"))
    [row] = (tmp_path / "revenue.csv").read_text().splitlines()
    assert f"here `{row}`." in PAGE


def test_reports_and_the_masked_copy_agree_with_sqlite(db, sh, http, tmp_path):
    report, total = blocks("Ask questions in SQL")
    # An export also has lines that are no records.
    http.put("/shop/photo", content=b"\xff").raise_for_status()
    http.put("/shop/%FF", content="binary key").raise_for_status()
    http.put("/shop/payments", content="not JSON").raise_for_status()
    http.put("/shop/scripts/hello", content="kvdb.say(1)").raise_for_status()

    sh(report, key=sh("kvdb token create shop export --name analyst"))
    expected = db.execute(
        "SELECT country, count(*), sum(cents) FROM payment JOIN customer ON customer.id = payment.customer "
        "WHERE refunded IS NULL GROUP BY country ORDER BY country"
    ).fetchall()
    rows = csv.reader((tmp_path / "revenue.csv").read_text().splitlines())
    assert [(country, int(count), int(cents)) for country, count, cents in rows] == expected
    assert len(expected) == 3

    reader = sh("kvdb token create shop read,enumerate --name reader --prefix payment:")
    assert [(int(sh(total, key=reader)),)] == db.execute("SELECT sum(cents) FROM payment").fetchall()

    [mask] = blocks("Mask data for staging")
    sh(f"kvdb bucket create --id staging --private --strict --secret-key S\n{mask}")
    db.execute("UPDATE customer SET email = 'masked@example.com' WHERE email IS NOT NULL")
    assert stored(sh, "staging") == records(db, "customer") | records(db, "payment")


def test_undoing_a_repair_keeps_later_changes(db, sh, http):
    repair, undo = blocks("Make a repair that you can undo")
    db.execute("DELETE FROM payment WHERE id >= 300")
    http.post("/shop", json={"txn": [{"delete": f"payment:{n}"} for n in range(300, PAYMENTS)]}).raise_for_status()
    spaced = json.dumps(records(db, "payment")["payment:1"], indent=1)
    http.put("/shop/payment:1?ttl=3600", content=spaced, headers={"Content-Type": "text/x-payment"}).raise_for_status()
    before = exported(sh)

    sh(repair)
    db.execute(f"UPDATE payment SET cents = cents - 50 WHERE {FEBRUARY}")
    assert stored(sh, "shop", "payment:") == records(db, "payment")
    assert exported(sh)["payment:1"] | {"value": spaced} == before["payment:1"]
    sh("kvdb migrate shop fee --prefix payment: --again")
    assert stored(sh, "shop", "payment:") == records(db, "payment"), "a second run has removed the fee again"

    db.execute("UPDATE payment SET refunded = '2026-05-01' WHERE id = 5")
    db.execute("DELETE FROM payment WHERE id = 6")
    http.put("/shop/payment:5", json=records(db, "payment")["payment:5"]).raise_for_status()
    http.delete("/shop/payment:6").raise_for_status()
    conflicts = ["undo:fee:payment:5", "undo:fee:payment:6"]
    assert re.findall(r"^undo:.*", sh(undo), re.MULTILINE) == conflicts
    db.execute(f"UPDATE payment SET cents = cents + 50 WHERE {FEBRUARY} AND id != 5")
    assert stored(sh, "shop", "payment:") == records(db, "payment")
    after = exported(sh)
    changed = [key for key in sorted(before | after) if before.get(key) != after.get(key)]
    assert changed == ["payment:5", "payment:6", *conflicts]


@pytest.mark.parametrize("between", [0, 3000])
def test_the_undo_is_right_after_an_import(sh, tmp_path, between):
    """An import gives each group of keys one version, so a record and its copy share one only by chance."""
    repair, undo = blocks("Make a repair that you can undo")
    paid = {"cents": 1250, "day": "2026-02-14"}
    refunded = paid | {"cents": 1, "refunded": True}
    rows = {"payment:1": paid, "payment:2": paid} | {f"stock:{n}": {"count": n} for n in range(between)}
    (tmp_path / "rows.json").write_text(json.dumps(rows))
    sh("kvdb load shop rows.json")
    sh(repair)
    sh(f"kvdb set shop payment:2 '{json.dumps(refunded)}'")
    sh("kvdb bucket export shop | kvdb bucket import imported - --secret-key S")

    assert re.findall(r"^undo:.*", sh(undo.replace("shop", "imported")), re.MULTILINE) == ["undo:fee:payment:2"]
    assert stored(sh, "imported", "payment:") == {"payment:1": paid, "payment:2": refunded}


def test_the_history_names_each_writer(sh, http, tmp_path):
    (tmp_path / "db/scripts").mkdir(parents=True)
    for name, text in {
        "app.toml": '[callable]\nrefund = { tokens = ["till"] }\n'
        '[triggers]\nhistory = { prefix = "payment:", script = "history" }\n',
        "scripts/history.luau": script("triggers.md", "scripts/history.luau"),
        "scripts/refund.luau": 'kvdb.log("refunding") kvdb.incr("payment:17", -1)',
        "scripts/bump.luau": "kvdb.incr(kvdb.var.key, 10)",
    }.items():
        (tmp_path / "db" / name).write_text(text)
    sh("kvdb push shop db; kvdb set shop payment:170 1")
    till = {"Authorization": f"Bearer {sh('kvdb token create shop execute:refund --name till')}"}

    created = http.put("/shop/payment:17", content="5").raise_for_status().headers["x-kvdb-request-id"]
    refunded = http.post("/shop/scripts/refund", headers=till).raise_for_status().headers["x-kvdb-request-id"]
    sh("kvdb migrate shop bump --prefix payment:")

    [history] = blocks("Find out who changed a record")
    entries = [json.loads(line) for line in sh(history).splitlines()]
    assert [(entry["caller"], entry["script"], entry["old"]) for entry in entries] == [
        ("owner", None, None),
        ("token:till", "refund", "5"),
        (None, "bump", "4"),
    ]
    assert [entry["request"] for entry in entries[:2]] == [created, refunded]
    assert all(re.fullmatch(r"20\d\d-\d\d-\d\dT[\d:]{8}Z", entry["time"]) for entry in entries)
    assert "refunding" in sh(f"kvdb logs shop --request {entries[1]['request']}")


def test_the_recipe_for_events_keeps_the_order_of_a_batch(sh, http):
    http.put("/shop/scripts/event", content=script("scripts.md", "event.lua")).raise_for_status()
    texts = [f"text {n}" for n in range(200)]
    batch = "\n".join(json.dumps({"run": "event", "params": {"text": text}}) for text in texts)
    http.post("/shop/scripts/", content=batch).raise_for_status()
    events = [json.loads(line) for line in sh("kvdb list shop event: --values --json").splitlines()]
    assert [text for _, text in events] == texts
