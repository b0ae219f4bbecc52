"""The Python client sizes the pages of each list by their bytes."""

import asyncio

import kvdb
import pytest
from faults import faulty
from table import KEY, create_bucket

SMALL = 2500


@pytest.fixture(scope="module")
def node(single_nodes):
    return single_nodes["http"]


def fill(node, values):
    """Returns a new bucket with these records, which are all in the index `all`."""
    with node.client() as http, kvdb.Client(node.url, key=KEY) as client:
        name = create_bucket(http)
        http.put(f"/-/buckets/{name}/indexes/all", json={"prefix": "k", "fields": ["n"]}).raise_for_status()
        lines = (kvdb.Set(f"k{n:05}", f'{{"n":{n},"text":"{value}"}}') for n, value in enumerate(values))
        assert all(result.applied == "yes" for result in client.bucket(name).batch(lines))
    return name


@pytest.fixture(params=["sync", "async"])
def read(request, node):
    """Returns a function that returns the items of an iterator, and the limits of its requests."""

    async def collect(items):
        return [item async for item in items]

    def read(name, iterate):
        with faulty(["forward"], node) as (url, requests):
            if request.param == "sync":
                with kvdb.Client(url, key=KEY) as client:
                    items = list(iterate(client.bucket(name)))
            else:
                items = asyncio.run(collect(iterate(kvdb.AsyncClient(url, key=KEY).bucket(name))))
        return items, [int(request["path"].rpartition("limit=")[2]) for request in requests]

    return read


def keys_of(items):
    return [getattr(item, "key", item) for item in items]


def numbered(count):
    return [f"k{n:05}" for n in range(count)]


@pytest.fixture(scope="module")
def small(node):
    return fill(node, [""] * SMALL)


LISTS = {
    "list": (lambda bucket, **options: bucket.list(**options), [100, 1000, 10_000]),
    "keys": (lambda bucket, **options: bucket.keys(**options), [1000, 10_000]),
    "index list": (lambda bucket, **options: bucket.index("all").list([], **options), [100, 1000, 10_000]),
    "index keys": (lambda bucket, **options: bucket.index("all").keys([], **options), [1000, 10_000]),
}


@pytest.mark.parametrize("kind", LISTS)
def test_pages_of_small_values_grow_unless_their_size_is_given(kind, small, read):
    iterate, growing = LISTS[kind]
    for options, count, expected in [
        ({}, SMALL, growing),
        ({"page_size": 900}, SMALL, [900] * 3),
        ({"page_size": 20_000}, SMALL, [20_000]),
        ({"limit": 1200}, 1200, [*growing[:-1], 1200 - sum(growing[:-1])]),
    ]:
        items, limits = read(small, lambda bucket, options=options: iterate(bucket, **options))
        assert (keys_of(items), limits) == (numbered(count), expected), options


@pytest.mark.parametrize("size, least, most", [(4000, 250, 262), (15_000, 100, 100)])
def test_a_page_has_a_mebibyte_or_100_entries(size, least, most, node, read):
    items, limits = read(fill(node, ["x" * size] * 400), lambda bucket: bucket.list())
    assert keys_of(items) == numbered(400)
    assert limits[0] == 100 and len(limits) > 2 and all(least <= limit <= most for limit in limits[1:])


@pytest.fixture(scope="module")
def jump(node):
    return fill(node, [""] * 200 + ["x" * 60_000] * 300 + [""] * 1000)


def test_a_list_drops_an_enlarged_page_that_meets_large_values_only_once(jump, read):
    items, limits = read(jump, lambda bucket: bucket.list())
    assert (keys_of(items), limits) == (numbered(1500), [100, 1000, *[100] * 10, 1000])


def test_the_server_ends_an_enlarged_page_of_an_index_early(jump, read):
    items, limits = read(jump, lambda bucket: bucket.index("all").list([]))
    assert keys_of(items) == numbered(1500)
    assert limits[:2] == [100, 1000] and limits[2] < 110 and len(limits) < 9


def test_pages_of_dead_letters_grow_up_to_the_servers_limit(node, read):
    source = """
        local queue = require("@kvdb/queue")
        for n = 1, 400 do
            queue.push("q", "job", {attempts = 1})
            queue.nack("q", queue.take("q").receipt)
        end
    """
    with kvdb.Client(node.url, key=KEY) as client:
        bucket = client.bucket(fill(node, []))
        client.request("PUT", f"/{bucket.name}/scripts/fail", body=source)
        for _ in range(3):
            bucket.run("fail", check=True)
    letters, limits = read(bucket.name, lambda bucket: bucket.queue("q").dead_letters())
    assert (len({letter.id for letter in letters}), len(letters), limits) == (1200, 1200, [100, 1000, 1000])
