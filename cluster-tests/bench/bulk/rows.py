"""Defines the rows. Each function prepares new servers, runs its work inside `timed`, and checks the result."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial

from clients.servers import postgres_program

from bulk.data import PREFIX, RESTORED_SHARE, WORDS_PER_TITLE
from bulk.systems import BUCKET, KEY, TABLE, Kvdb, Postgres, expect

# Takes the number of items that the work handles.
Timed = Callable[[int], AbstractContextManager[None]]

# The row with this suffix does ten times the work of the row without it.
TENFOLD = "-10x"
BY_FIELD = f"--key-field id --prefix {PREFIX}"
RECORDS = f"{BUCKET} where key like '{PREFIX}%'"
B_TREE = f"index on {BUCKET} ((value->>'email') collate \"C\")"
GIN = f"index on {BUCKET} using gin (to_tsvector('simple', value->>'title'))"
MIGRATION = """local user = kvdb.json.get(kvdb.var.key)
user.plan = "free"
kvdb.json.set(kvdb.var.key, user)"""
PUSH = """for number = tonumber(kvdb.var.first), tonumber(kvdb.var.first) + 99 do
  require("@kvdb/queue").push("queue" .. number, "job")
end"""


def load(kind: str, options: str, kvdb: Kvdb, timed: Timed) -> None:
    file = kvdb.data.file(kind, kvdb.rows)
    with timed(kvdb.rows):
        kvdb.run(f"load {BUCKET} {options}", file)
    kvdb.expect_records(BUCKET, kvdb.rows)


def copy_in(postgres: Postgres, timed: Timed) -> None:
    file = postgres.data.file("copy", postgres.rows)
    with timed(postgres.rows):
        postgres.run(f"\\copy {BUCKET} from '{file}'")
    postgres.expect_records(BUCKET, postgres.rows)


def read(command: str, text: str, kvdb: Kvdb, timed: Timed) -> None:
    kvdb.fill(BUCKET, kvdb.rows)
    with timed(kvdb.rows):
        kvdb.run(command)
    kvdb.expect_lines(text, kvdb.rows)


def copy_out(source: str, postgres: Postgres, timed: Timed) -> None:
    postgres.fill(BUCKET, postgres.rows)
    with timed(postgres.rows):
        postgres.run(f"copy {source} to stdout")
    postgres.expect_lines(PREFIX, postgres.rows)


def import_bucket(kvdb: Kvdb, timed: Timed) -> None:
    kvdb.fill(BUCKET, kvdb.rows)
    kvdb.run(f"bucket export {BUCKET}").rename(kvdb.folder / "export.jsonl")
    with timed(kvdb.rows):
        kvdb.run(f"bucket import copy export.jsonl --secret-key {KEY}")
    kvdb.expect_records("copy", kvdb.rows)


def expect_entries(kvdb: Kvdb, count: int) -> None:
    kvdb.run(f"index verify {BUCKET} users")
    kvdb.expect_lines(f" records, {count} entries", 1)


def index(definition: str, entries_per_row: int, kvdb: Kvdb, timed: Timed) -> None:
    kvdb.fill(BUCKET, kvdb.rows)
    with timed(kvdb.rows):
        kvdb.run(f"index create {BUCKET} users {definition} --prefix {PREFIX}")
    expect_entries(kvdb, entries_per_row * kvdb.rows)


def create_index(definition: str, postgres: Postgres, timed: Timed) -> None:
    postgres.fill(BUCKET, postgres.rows)
    with timed(postgres.rows):
        postgres.run(f"create {definition}")
    expect("indexes", postgres.count(f"pg_index where indrelid = '{BUCKET}'::regclass and indisvalid"), 2)


def migrate(kvdb: Kvdb, timed: Timed, *, is_dry: bool = False) -> None:
    kvdb.fill(BUCKET, kvdb.rows)
    kvdb.call("PUT", f"/{BUCKET}/scripts/plan", MIGRATION)
    with timed(kvdb.rows):
        kvdb.run(f"migrate {BUCKET} plan --prefix {PREFIX} {'--dry-run' if is_dry else ''}")
    if is_dry:
        kvdb.expect_lines(f"{kvdb.rows} would write and 0 would fail", 1)
    kvdb.expect_records(BUCKET, 0 if is_dry else kvdb.rows, '"plan"')


def update(postgres: Postgres, timed: Timed, *, is_dry: bool = False) -> None:
    postgres.fill(BUCKET, postgres.rows)
    change = f"""update {BUCKET} set value = value || '{{"plan": "free"}}' where key like '{PREFIX}%'"""
    with timed(postgres.rows):
        postgres.run("begin", change, "rollback" if is_dry else "commit", f"vacuum {BUCKET}")
    postgres.expect_lines(f"UPDATE {postgres.rows}\n", 1)
    postgres.expect_records(BUCKET, 0 if is_dry else postgres.rows, "plan")


def delete_prefix(kvdb: Kvdb, timed: Timed) -> None:
    kvdb.fill(BUCKET, kvdb.rows)
    kvdb.run(f"index create {BUCKET} users email --prefix {PREFIX}")
    with timed(kvdb.rows):
        kvdb.run(f"delete {BUCKET} --prefix {PREFIX} --yes")
    kvdb.expect_records(BUCKET, 0)
    expect_entries(kvdb, 0)


def delete_rows(postgres: Postgres, timed: Timed) -> None:
    postgres.fill(BUCKET, postgres.rows)
    postgres.run(f"create {B_TREE}", "checkpoint")
    with timed(postgres.rows):
        postgres.run(f"delete from {RECORDS}", f"vacuum {BUCKET}")
    postgres.expect_lines(f"DELETE {postgres.rows}\n", 1)


def restore_bucket(kvdb: Kvdb, timed: Timed) -> None:
    count = kvdb.rows // RESTORED_SHARE
    kvdb.run(f"bucket create --id small --secret-key {KEY}")
    kvdb.fill("small", count)
    kvdb.fill(BUCKET, kvdb.rows - count)
    kvdb.run("backup create backup")
    with timed(count):
        kvdb.run("restore --from backup --bucket small --as copy --scratch .")
    kvdb.environment["KVDB_KEY"] = kvdb.output.read_text().partition("secret key")[2].split()[0]
    kvdb.expect_records("copy", count)


def restore_table(postgres: Postgres, timed: Timed) -> None:
    count = postgres.rows // RESTORED_SHARE
    postgres.run(TABLE.format("small"))
    postgres.fill("small", count)
    postgres.fill(BUCKET, postgres.rows - count)
    postgres.execute(postgres_program("pg_dump"), "--format=custom", "--file=backup", postgres.url)
    # `--table` would not restore the primary key, so the table stays.
    postgres.run("truncate small")
    with timed(count):
        postgres.execute(postgres_program("pg_restore"), "--data-only", "--table=small", "-d", postgres.url, "backup")
    postgres.expect_records("small", count)


def delete_buckets(factor: int, kvdb: Kvdb, timed: Timed) -> None:
    names = [f"tenant{number}" for number in range(factor * min(kvdb.rows // 100, 1000))]
    for name in names:
        kvdb.call("POST", "/", f"id={name}&secret_key={KEY}")
        kvdb.call("PUT", f"/{name}/key", "value")
    kvdb.connection.close()
    # Starting a command for each bucket would cost more than the deletion.
    with timed(len(names)):
        for name in names:
            kvdb.call("DELETE", f"/{name}/?confirm={name}")
    kvdb.run("bucket list --json")
    kvdb.expect_lines("tenant", 0)


def list_queues(count: int, kvdb: Kvdb, timed: Timed) -> None:
    kvdb.call("PUT", f"/{BUCKET}/scripts/push", PUSH)
    for first in range(0, count, 100):
        kvdb.call("POST", f"/{BUCKET}/scripts/push?first={first}")
    with timed(count):
        kvdb.run(f"queue list {BUCKET} --json")
    kvdb.expect_lines('"due":1,', count)


@dataclass(frozen=True)
class Row:
    kvdb: Callable[[Kvdb, Timed], None]
    postgres: Callable[[Postgres, Timed], None] | None = None
    # The required rate and the aim, as multiples of the rate of release 0.9 for a million rows on one node.
    targets: tuple[float, float] | None = None


ROWS = {
    "load-typed": Row(partial(load, "csv", f"--key-template {PREFIX}{{id:integer}}"), copy_in, (1.4, 4)),
    "load-csv": Row(partial(load, "csv", BY_FIELD), copy_in, (1.15, 4)),
    "load-jsonl": Row(partial(load, "jsonl", BY_FIELD), copy_in, (1.15, 4)),
    "list": Row(
        partial(read, f"list {BUCKET} {PREFIX}", PREFIX),
        partial(copy_out, f"(select key from {RECORDS} order by key)"),
    ),
    "list-values": Row(
        partial(read, f"list {BUCKET} {PREFIX} --values", "@example.com"),
        partial(copy_out, f"(select * from {RECORDS} order by key)"),
    ),
    "export": Row(partial(read, f"bucket export {BUCKET}", PREFIX), partial(copy_out, BUCKET)),
    "import": Row(import_bucket, copy_in, (1.15, 4)),
    "index": Row(partial(index, "email", 1), partial(create_index, B_TREE), (1.1, 4)),
    "index-unique": Row(partial(index, "email --unique", 1), partial(create_index, f"unique {B_TREE}"), (2, 10)),
    "index-counted": Row(partial(index, "email --counted", 1), partial(create_index, B_TREE)),
    "index-words": Row(partial(index, "words(title)", WORDS_PER_TITLE), partial(create_index, GIN)),
    "migrate-dry": Row(partial(migrate, is_dry=True), partial(update, is_dry=True), (3, 8)),
    "migrate": Row(migrate, update),
    "delete": Row(delete_prefix, delete_rows, (1.2, 3)),
    "restore": Row(restore_bucket, restore_table, (2, 10)),
    "buckets": Row(partial(delete_buckets, 1)),
    f"buckets{TENFOLD}": Row(partial(delete_buckets, 10)),
    "queues": Row(partial(list_queues, 200)),
    f"queues{TENFOLD}": Row(partial(list_queues, 2000)),
}
