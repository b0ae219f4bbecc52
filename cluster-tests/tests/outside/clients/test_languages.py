"""What only one language has, and cases.json cannot express."""

import sys
from textwrap import dedent

import pytest
from table import KEY, create_bucket


@pytest.fixture
def run(clusters, installation):
    """Returns a function that runs source with a `client` and a new `bucket`, and returns the lines it prints."""
    leader = clusters["default"].leader
    with leader.client() as http:
        name = create_bucket(http)

    def run(language, source):
        if language == "python":
            command = (sys.executable, "-c")
            start = f"import kvdb; client = kvdb.Client('{leader.url}', key='{KEY}')"
        else:
            command = ("node", "--input-type=module", "--eval")
            start = f"import {{Client}} from 'kvdb'; const client = new Client({{urls: '{leader.url}', key: '{KEY}'}})"
        bucket = f"{'' if language == 'python' else 'const '}bucket = client.bucket('{name}')"
        return installation.run(*command, f"{start}; {bucket};\n{dedent(source)}").splitlines()

    return run


def test_an_awaited_batch_rejects(run):
    source = "try { await bucket.batch([{ incr: 'n' }]); } catch (error) { console.log(error.code, error.message); }"
    (line,) = run("js", source)
    assert line.startswith("invalid") and "for await" in line


@pytest.mark.parametrize("call", ["new Client('http://a')", "new Client(new URL('http://a'))", "new Client({})"])
def test_a_client_without_urls_names_the_option(call, run):
    (line,) = run("js", f"try {{ {call}; }} catch (error) {{ console.log(error.code, error.message); }}")
    assert line.startswith("invalid") and "urls" in line


def test_only_a_batch_that_is_never_iterated_warns(run):
    source = """
        import warnings
        warnings.simplefilter("always")
        warnings.showwarning = lambda message, category, file, *_: print(category.__name__, file, message)
        list(bucket.batch([kvdb.Incr("n")]))
        bucket.batch([kvdb.Incr("n")])
        kvdb.AsyncClient("http://127.0.0.1").bucket("b").batch([kvdb.Incr("n")])
    """
    lines = run("python", source)
    assert len(lines) == 2
    assert all(line.startswith("RuntimeWarning <string>") and "never iterated" in line for line in lines)


@pytest.mark.parametrize("prefix", ["", "Async"])
def test_help_shows_public_signatures(prefix, run):
    text = "\n".join(run("python", f"help(kvdb.{prefix}Bucket); help(kvdb.{prefix}Client)"))
    for expected in (" set(self, /, key: ", ") -> int\n", ") -> kvdb.Entry | None", f"{prefix}Generator[kvdb.Entry"):
        assert expected in text
    for internal in ("scope", "put(", "entries(", "_effects"):
        assert internal not in text


def test_a_ttl_can_be_a_timedelta(run):
    source = """
        import time
        from datetime import timedelta
        day = timedelta(days=1)
        bucket.set("a", 1, ttl=day)
        bucket.incr("b", ttl=day)
        bucket.txn([kvdb.Set("c", 1, ttl=day), kvdb.Incr("d", ttl=day)])
        other = client.create_bucket(secret_key="owner", default_ttl=day)
        other.set("e", 1)
        print([round((e.expires_at / 1000 - time.time()) / 3600) for e in [*map(bucket.get, "abcd"), other.get("e")]])
        try:
            bucket.set("a", 1, ttl=timedelta(milliseconds=-1))
        except kvdb.KvdbError as error:
            print(error.code)
    """
    assert run("python", source) == ["[24, 24, 24, 24, 24]", "invalid"]
