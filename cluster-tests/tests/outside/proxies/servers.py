"""Starts clusters, the proxies of the manual and mock servers, all on loopback."""

import os
import random
import re
import shutil
import socket
import ssl
import subprocess
import threading
import time
from contextlib import contextmanager
from functools import cached_property
from http.server import ThreadingHTTPServer
from pathlib import Path

import httpx

GUIDE = Path(__file__).resolve().parents[4] / "docs/guides/deploy.md"
PROXIES = ["nginx", "caddy", "haproxy"]
HOST = "127.0.0.1"
# Stands for the guide's shop.example.com.
APP_HOST = "board.localhost"
# Seconds. Generous, because other tests share the machine.
DEADLINE = 30


def code_blocks(markdown, language):
    blocks = re.findall(r"^```(\w*)\n(.*?)^```$", markdown, re.MULTILINE | re.DOTALL)
    return [text for name, text in blocks if name == language]


def tool(name):
    # Servers are in /usr/sbin, which is not in an ordinary user's PATH.
    path = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    assert path, f"{name} is missing: run make setup ARGS=clients"
    return path


def kvdb():
    assert os.environ.get("KVDB_BIN"), "set KVDB_BIN to the path of the kvdb binary"
    return Path(os.environ["KVDB_BIN"]).resolve(strict=True)


def wait_for(what, condition):
    """Returns the first true result of `condition`."""
    end = time.monotonic() + DEADLINE
    while not (result := condition()):
        assert time.monotonic() < end, f"timed out waiting for {what}"
        time.sleep(0.02)
    return result


def reserve_ports():
    """Yields free ports. Follows cluster-tests/src/location.rs, so that no concurrent test gets the same ones."""
    blocks = list(range(20_000, 32_000, 20))
    random.SystemRandom().shuffle(blocks)
    locks = []
    for first in blocks:
        if lock := bound(socket.SOCK_DGRAM, first):
            locks.append(lock)
            # Not the first: Caddy also binds its port for UDP.
            for port in range(first + 1, first + 20):
                if probe := bound(socket.SOCK_STREAM, port):
                    probe.close()
                    yield port


def bound(kind, port):
    candidate = socket.socket(type=kind)
    try:
        candidate.bind((HOST, port))
    except OSError:
        candidate.close()
        return None
    return candidate


PORTS = reserve_ports()


@contextmanager
def child(*command, env=None, **options):
    """Runs a process until the block ends. The kernel kills it if the calling thread dies first."""
    command = [tool("setpriv"), "--pdeathsig", "KILL", *map(str, command)]
    # The caller's KVDB_ and proxy variables must not affect it.
    with subprocess.Popen(command, env=env or {}, **options) as process:
        try:
            yield process
        finally:
            process.kill()


def run(*command, stdin=b"", timeout=DEADLINE):
    pipe = subprocess.PIPE
    with child(*command, stdin=pipe, stdout=pipe, stderr=pipe) as process:
        stdout, stderr = process.communicate(stdin, timeout=timeout)
    return subprocess.CompletedProcess(command, process.returncode, stdout, stderr)


def output(*command, stdin=b"", timeout=DEADLINE):
    result = run(*command, stdin=stdin, timeout=timeout)
    assert result.returncode == 0, result.stderr.decode()
    return result.stdout


class Certificates:
    def __init__(self, directory):
        output(kvdb(), "cert", "ca", "--dir", directory)
        output(kvdb(), "cert", "node", "1", "--dir", directory)
        self.ca, self.cert, self.key = (directory / name for name in ("ca.pem", "node-1.pem", "node-1.key"))
        self.bundle = directory / "bundle.pem"
        self.bundle.write_bytes(self.cert.read_bytes() + self.key.read_bytes())


class Server:
    """A node or a proxy."""

    def __init__(self, directory, certificates=None):
        directory.mkdir()
        self.directory = directory
        self.log = directory / "log"
        self.ca = certificates and certificates.ca
        self.port = next(PORTS)
        self.address = f"{HOST}:{self.port}"
        self.url = f"{'https' if self.ca else 'http'}://{self.address}"

    def start(self, stack, *command, env=None):
        with self.log.open("ab") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self.process = stack.enter_context(child(*command, env=env, cwd=self.directory, **streams))

    def start_single_node(self, stack, *options, binary=None, env=None):
        """Starts a cluster of one node. A failed run keeps only its log."""
        stack.callback(shutil.rmtree, self.directory / "data", ignore_errors=True)
        addresses = ("--listen", self.address, "--peer-listen", f"{HOST}:{next(PORTS)}")
        self.start(stack, binary or kvdb(), "start", "--data", "data", *addresses, *options, env=env)

    def client(self, source=HOST, http2=False):
        """Returns a client that connects from `source`, and neither retries nor follows redirects."""
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        if self.ca:
            tls.load_verify_locations(self.ca)
        # Without TLS there is no negotiation, so HTTP/2 needs prior knowledge.
        transport = httpx.HTTPTransport(verify=tls, local_address=source, http1=not http2, http2=http2)
        return httpx.Client(base_url=self.url, transport=transport, timeout=DEADLINE, trust_env=False)

    def wait_until_ready(self):
        def ready():
            assert self.process.poll() is None, f"{self.directory.name} exited:\n{self.log.read_text()}"
            try:
                return http.get("/readyz").status_code == 200
            except httpx.TransportError:
                return False

        with self.client() as http:
            wait_for(f"readiness, see {self.log}", ready)


class Cluster:
    # The default election timeout is long, because a busy machine must not cause an election.
    def __init__(self, stack, directory, *options, nodes=3, election_ms=3000, via=lambda peer: peer):
        """`via` returns the address at which the other nodes reach a peer address, such as that of a relay."""
        self.stack = stack
        self.nodes = [Server(directory / f"node-{n}") for n in range(1, nodes + 1)]
        self.commands = {}
        peers = [f"{HOST}:{next(PORTS)}" for _ in self.nodes]
        advertised = [via(peer) for peer in peers]
        for n, (node, peer) in enumerate(zip(self.nodes, peers, strict=True), 1):
            # Hundreds of megabytes: a failed run keeps only the logs.
            stack.callback(shutil.rmtree, node.directory / "data", ignore_errors=True)
            self.commands[node] = (
                *(kvdb(), "start", "--node-id", n, "--data", node.directory / "data", "--listen", node.address),
                *("--peer-listen", peer, "--peer-advertise", advertised[n - 1], "--join", ",".join(advertised)),
                *("--cluster-secret", "test", "--election-ms", election_ms, *options),
            )
            node.start(stack, *self.commands[node])

    def wait_until_ready(self):
        for node in self.nodes:
            node.wait_until_ready()

    def kill(self, node):
        node.process.kill()
        node.process.wait()

    def stop(self, node):
        node.process.terminate()
        assert node.process.wait(DEADLINE) == 0

    def restart(self, node):
        """Starts a stopped node and waits until it is ready. The node dies with the calling thread."""
        node.start(self.stack, *self.commands[node])
        node.wait_until_ready()

    def find_leader(self):
        """Waits for a live node that names itself as the leader."""

        def leads(n, node):
            if node.process.poll() is not None:
                return False
            try:
                with node.client() as http:
                    return http.get("/-/cluster").json()["leader"] == n
            except httpx.TransportError:
                return False

        return wait_for("a leader", lambda: [node for n, node in enumerate(self.nodes, 1) if leads(n, node)])[0]

    @cached_property
    def leader(self):
        """The leader at the first use. After `kill`, use `find_leader`."""
        return self.find_leader()

    @property
    def follower(self):
        return next(node for node in self.nodes if node is not self.leader)


def configuration(language, proxy, upstreams, certificates):
    """Returns a file of deploy/proxies with local addresses, ports and certificates."""
    name = {"nginx": "nginx.conf", "caddyfile": "Caddyfile", "haproxy": "haproxy.cfg"}[language]
    block = (GUIDE.parents[2] / "deploy/proxies" / name).read_text()
    listener = {
        "nginx": ("listen 443 ", f"listen {proxy.address} "),
        "caddyfile": ("kvdb.example.com:443 ", f"https://{proxy.address} "),
        "haproxy": ("bind :443 ", f"bind {proxy.address} "),
    }[language]
    for old, new in [listener, *((f"10.0.0.{n}:7400", address) for n, address in enumerate(upstreams, 1))]:
        assert block.count(old) == 1, f"the {language} block must contain `{old}` once"
        block = block.replace(old, new)
    block = block.replace("shop.example.com:443,", f"https://{APP_HOST}:{proxy.port},")
    block = block.replace("shop.example.com", APP_HOST).replace(re.escape("shop.example.com"), re.escape(APP_HOST))
    others = set(re.findall(r"\d+\.\d+\.\d+\.\d+", block)) - {HOST}
    assert not others, f"the {language} block has addresses that are not replaced: {others}"
    files = {"kvdb.pem": certificates.cert, "kvdb.key": certificates.key, "kvdb-bundle.pem": certificates.bundle}
    return re.sub(r"/etc/ssl/([\w.-]+)", lambda match: str(files[match[1]]), block)


# One process, because workers would outlive a killed master. Paths are relative to the proxy's directory.
NGINX = """\
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {}
http {
access_log off;
client_body_temp_path body;
proxy_temp_path proxy;
fastcgi_temp_path fastcgi;
scgi_temp_path scgi;
uwsgi_temp_path uwsgi;
%s
}
"""

CADDY = f"""\
{{
\tadmin off
\tauto_https off
\tocsp_stapling off
\tdefault_bind {HOST}
}}
%s
"""

HAPROXY = """\
global
    maxconn 200
%s
"""


def start_proxies(stack, directory, upstreams, certificates):
    """Starts each proxy in front of three addresses, and returns them by name once they are ready."""
    proxies = {name: Server(directory / name, certificates) for name in PROXIES}
    for name, language, boilerplate, arguments in [
        ("nginx", "nginx", NGINX, ["-e", "stderr", "-p", proxies["nginx"].directory, "-c"]),
        ("caddy", "caddyfile", CADDY, ["run", "--adapter", "caddyfile", "--config"]),
        ("haproxy", "haproxy", HAPROXY, ["-db", "-f"]),
    ]:
        proxy = proxies[name]
        file = proxy.directory / "config"
        file.write_text(boilerplate % configuration(language, proxy, upstreams, certificates))
        proxy.start(stack, tool(name), *arguments, file, env={"HOME": str(proxy.directory)})
    for proxy in proxies.values():
        proxy.wait_until_ready()
    return proxies


def start_nginx(stack, directory, upstreams, certificates, http2):
    """Starts the guide's nginx. It avoids a failed node for one second, not ten, so restarts can follow quickly."""
    proxy = Server(directory, certificates)
    block = configuration("nginx", proxy, [f"{address} fail_timeout=1s" for address in upstreams], certificates)
    (proxy.directory / "config").write_text(NGINX % (block if http2 else block.replace(" ssl http2;", " ssl;")))
    proxy.start(stack, tool("nginx"), "-e", "stderr", "-p", proxy.directory, "-c", "config")
    proxy.wait_until_ready()
    return proxy


@contextmanager
def mock(handler):
    """Serves requests with a handler class, and yields the address."""
    with ThreadingHTTPServer((HOST, 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield f"{HOST}:{server.server_port}"
        finally:
            server.shutdown()
