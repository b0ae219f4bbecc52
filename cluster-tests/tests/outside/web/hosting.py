"""Deploys apps on bound hosts, and finds the installed npm packages."""

import socket
import sys
from pathlib import Path

from harness import ADMIN_KEY, Bucket
from servers import HOST, wait_for

APPS = Path(__file__).resolve().parent / "apps"
# .ci/setup/tools.sh installs them into the virtual environment's folder.
NODE_MODULES = Path(sys.prefix) / "node_modules"


class App(Bucket):
    """A private bucket that is bound to the host NAME.localhost."""

    def __init__(self, node, http, name=None):
        super().__init__(node, http, name)
        self.host = f"{self.name}.localhost:{node.port}"
        self.url = f"http://{self.host}"
        admin = {"authorization": f"Bearer {ADMIN_KEY}"}
        http.put(f"/-/hosts/{self.name}.localhost", json={"bucket": self.name}, headers=admin).raise_for_status()

    def deploy(self, folder, **secrets):
        for name, value in secrets.items():
            self.call("PUT", f"~/secrets/{name}", content=value)
        self.push(folder)
        return self

    def visit(self, method, path, headers=None, **options):
        """Sends a request to the bound host, without a key. Not every resolver knows NAME.localhost."""
        return self.http.request(method, path, headers={"host": self.host, **(headers or {})}, **options)


def write_files(folder, files):
    """Writes texts by their relative paths, and returns the folder."""
    for path, text in files.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
    return folder


def wait_until_listening(server):
    """For a `Server` that has no /readyz."""

    def listens():
        assert server.process.poll() is None, f"{server.directory.name} exited:\n{server.log.read_text()}"
        with socket.socket() as probe:
            return probe.connect_ex((HOST, server.port)) == 0

    wait_for(f"a listener, see {server.log}", listens)
