"""Git LFS and presigned URLs, against `rclone serve s3`, which verifies signatures with code of its own."""

import hashlib
import os
import random
import re
import subprocess
from urllib.parse import quote

import pytest
from hosting import APPS, wait_until_listening
from servers import DEADLINE, Server, child, tool, wait_for

ACCESS_KEY, SECRET_KEY = "tests+key", "made/up+secret"


@pytest.fixture(scope="module")
def store(session_stack, tmp_path_factory):
    store = Server(tmp_path_factory.mktemp("store") / "rclone")
    store.objects = store.directory / "buckets/lfs"
    store.objects.mkdir(parents=True)
    options = ("--config=", "--auth-key", f"{ACCESS_KEY},{SECRET_KEY}", "--addr", store.address)
    store.start(session_stack, tool("rclone"), "serve", "s3", *options, "buckets", env={"HOME": str(store.directory)})
    wait_until_listening(store)
    store.http = session_stack.enter_context(store.client())
    return store


@pytest.fixture(scope="module")
def lfs(new_app, store):
    return new_app().deploy(APPS / "lfs", S3_URL=f"{store.url}/lfs", S3_ACCESS_KEY=ACCESS_KEY, S3_SECRET_KEY=SECRET_KEY)


def presign(lfs, **options):
    return lfs.visit("POST", "/presign", json=options).raise_for_status().text


def git(home, *arguments):
    """Runs Git with no settings but those in `home`. Returns the method and URL of each request of Git LFS."""
    env = {"HOME": str(home), "PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", "GIT_TRACE": "1"}
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with child(tool("git"), *arguments, env=env, cwd=home, text=True, **streams) as process:
        trace, _ = process.communicate(timeout=DEADLINE)
    assert process.returncode == 0, trace
    return re.findall(r"HTTP: ([A-Z]+) (http://[^?\s]+)", trace)


def test_git_lfs_pushes_and_clones_50_mb_that_bypass_the_node(lfs, store, tmp_path):
    tool("git-lfs")
    content = random.Random(1).randbytes(50_000_000)
    oid = hashlib.sha256(content).hexdigest()
    api, stored = f"{lfs.node.url}/~{lfs.name}", f"{store.url}/lfs/{oid}"
    (tmp_path / ".gitconfig").write_text(
        f"[user]\nname = Ada\nemail = ada@example.com\n[init]\ndefaultBranch = main\n"
        f"[lfs]\nurl = {api}\nlocksverify = false\n"
    )
    git(tmp_path, "init", "--bare", "origin")
    git(tmp_path, "clone", "origin", "first")
    git(tmp_path, "-C", "first", "lfs", "install")
    git(tmp_path, "-C", "first", "lfs", "track", "*.bin")
    (tmp_path / "first/video.bin").write_bytes(content)
    git(tmp_path, "-C", "first", "add", ".")
    git(tmp_path, "-C", "first", "commit", "--message", "Add a video")

    # The exact lists also rule out retries, with which Git LFS would hide a failed request.
    pushed = git(tmp_path, "-C", "first", "push", "origin", "main")
    assert pushed == [("POST", f"{api}/objects/batch"), ("PUT", stored), ("POST", f"{api}/verify")]
    cloned = git(tmp_path, "clone", "origin", "second")
    assert cloned == [("POST", f"{api}/objects/batch"), ("GET", stored)]

    for copy in (store.objects / oid, tmp_path / "second/video.bin"):
        assert hashlib.sha256(copy.read_bytes()).hexdigest() == oid
    assert lfs.call("GET", "?policy").json()["bytes"] < 10_000


def test_a_signed_fetch_notices_a_missing_upload(lfs):
    assert lfs.visit("POST", "/verify", json={"oid": "0" * 64, "size": 1}).status_code == 404


@pytest.mark.parametrize("key", ["a=b", "a b+c", "100%25", "é/日本", "a?b#c&d", "!*'()~"])
def test_a_key_is_encoded_once(lfs, store, key):
    store.http.put(presign(lfs, method="PUT", key=key, size=5), content="hello").raise_for_status()
    assert (store.objects / key).read_text() == "hello"
    url = presign(lfs, key=key, filename="it's a (b)!*é.txt", type="text/plain; charset=utf-8")
    assert store.http.get(url).raise_for_status().text == "hello"
    assert lfs.visit("POST", "/verify", json={"oid": quote(key), "size": 5}).status_code == 200


@pytest.mark.parametrize(
    ("key", "content", "type"),
    [("short", "x" * 9, "image/png"), ("long", "x" * 11, "image/png"), ("html", "x" * 10, "text/html")],
)
def test_an_upload_needs_the_signed_size_and_type(lfs, store, key, content, type):
    url = presign(lfs, method="PUT", key=key, size=10, type="image/png")
    response = store.http.put(url, content=content, headers={"content-type": type})
    assert (response.status_code, "SignatureDoesNotMatch" in response.text) == (403, True)
    assert not (store.objects / key).exists()
    store.http.put(url, content="x" * 10, headers={"content-type": "image/png"}).raise_for_status()


def test_a_url_expires(lfs, store):
    store.http.put(presign(lfs, method="PUT", key="brief", size=1), content="x").raise_for_status()
    lasting, url = presign(lfs, key="brief"), presign(lfs, key="brief", ttl=1)
    wait_for("the URL to expire", lambda: store.http.get(url).is_error)
    # A wrong signature has another code.
    assert "<Code>AccessDenied</Code>" in store.http.get(url).text
    assert store.http.get(lasting).text == "x"
