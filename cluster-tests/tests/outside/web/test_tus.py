"""The tus project's Python client uploads to an app, which needs response headers of its own for that."""

import io
import random
import socket
from urllib.parse import urlsplit

import pytest
from hosting import APPS
from servers import DEADLINE, HOST
from tusclient.client import TusClient
from tusclient.exceptions import TusCommunicationError

CHUNK = 256 * 1024
# Larger than a request can be, and not a multiple of the chunk size.
CONTENT = random.Random(1).randbytes(6 * CHUNK + 12_345)


@pytest.fixture
def uploader(app, monkeypatch):
    """Returns a function that starts an upload, or resumes the one at a URL."""
    monkeypatch.setenv("no_proxy", "*")
    app.deploy(APPS / "tus")
    client = TusClient(f"{app.node.url}/files", headers={"host": app.host})
    return lambda url=None: client.uploader(file_stream=io.BytesIO(CONTENT), chunk_size=CHUNK, url=url)


def download(app, url):
    content = b""
    while (response := app.visit("GET", f"{url}/{len(content)}")).status_code != 404:
        content += response.raise_for_status().content
    return content


def break_off(app, url, offset):
    """Sends half of a chunk, closes the connection for writing, and waits until the node has closed it too."""
    head = (
        f"PATCH {urlsplit(url).path} HTTP/1.1\r\nHost: {app.host}\r\nTus-Resumable: 1.0.0\r\n"
        f"Content-Type: application/offset+octet-stream\r\nUpload-Offset: {offset}\r\nContent-Length: {CHUNK}\r\n\r\n"
    )
    with socket.create_connection((HOST, app.node.port), DEADLINE) as connection:
        connection.sendall(head.encode() + CONTENT[offset : offset + CHUNK // 2])
        connection.shutdown(socket.SHUT_WR)
        while connection.recv(4096):
            pass


def test_an_upload_resumes_after_a_broken_connection(app, uploader):
    first = uploader()
    first.upload(stop_at=2 * CHUNK)
    break_off(app, first.url, first.offset)

    second = uploader(first.url)
    assert second.offset == 2 * CHUNK, "an incomplete request must not reach the script"
    second.upload()
    assert download(app, first.url) == CONTENT

    with pytest.raises(TusCommunicationError) as stale:
        first.upload_chunk()
    assert stale.value.status_code == 409
