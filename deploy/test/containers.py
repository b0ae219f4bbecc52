"""Runs programs in containers of the simplest kind: a root directory, mounts, and a network address of their own.

The test process is alone in its network and process namespaces (see run.sh), so addresses and ports are free, and all
that it starts ends with it.
"""

from __future__ import annotations

import subprocess
import time
import urllib.error
import urllib.request
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path
    from ssl import SSLContext

# Mounts what a container sees, makes its root read-only, and becomes its program.
ENTER = r"""
set -e
root=$1 user=$2
shift 2
mount --bind "$root" "$root"
mount --rbind /dev "$root/dev"
mount -t proc proc "$root/proc"
while [ "$1" != -- ]; do mount --bind -o X-mount.mkdir "${1%%=*}" "$root${1#*=}"; shift; done
shift
mount -o remount,bind,ro "$root"
exec chroot --userspec="$user" --groups= "$root" "$@"
"""


def run(*command: str | Path) -> str:
    """Runs a command, which must succeed, and returns what it printed."""
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)
    assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
    return done.stdout


def wait(what: str, until: Callable[[], bool], seconds: float = 60) -> float:
    """Waits until a condition holds, and returns how long that took."""
    began = time.monotonic()
    while not until():
        assert time.monotonic() - began < seconds, f"{what}: not within {seconds} s"
        time.sleep(0.05)
    return time.monotonic() - began


def answer(
    url: str, method: str = "GET", body: bytes | None = None, seconds: float = 5, tls: SSLContext | None = None
) -> tuple[int, str]:
    """Calls a URL. The status is 0 if nobody answers."""
    request = urllib.request.Request(url, data=body, method=method)
    try:
        with urllib.request.urlopen(request, timeout=seconds, context=tls) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError:
        return 0, ""


def create_open_bucket(url: str, name: str, admin_key: str, tls: SSLContext | None = None) -> None:
    """Creates a bucket without keys on a node that others can reach, which must refuse that to a stranger."""
    body = f"id={name}&open_writes=true".encode()
    assert answer(f"{url}/", "POST", body, tls=tls)[0] == 403
    request = urllib.request.Request(f"{url}/", data=body, headers={"Authorization": f"Bearer {admin_key}"})
    with urllib.request.urlopen(request, timeout=5, context=tls) as response:
        assert response.status == 201


@dataclass
class Container:
    """A program and its surroundings."""

    name: str
    root: Path
    command: list[str]
    environment: dict[str, str]
    # Number of the user and the group.
    user: str
    # Directories and files of this machine, by their paths in the container.
    mounts: dict[str, Path]
    log: Path
    address: str = ""
    process: subprocess.Popen[bytes] | None = field(default=None, repr=False)

    def enter(self, command: list[str]) -> list[str]:
        """Returns the command line that runs a command in this container."""
        mounts = [f"{source}={target}" for target, source in self.mounts.items()]
        script = ["bash", "-c", ENTER, self.name, str(self.root), self.user, *mounts, "--", *command]
        return ["ip", "netns", "exec", self.name, *script]

    def start(self) -> None:
        """Starts the program."""
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.enter(self.command), env=self.environment, stdout=log, stderr=log)

    def execute(self, *command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs another program in the container, as `docker exec` does."""
        return subprocess.run(
            self.enter(list(command)),
            env=self.environment,
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )

    def stop(self, grace: float) -> int:
        """Sends SIGTERM and returns the exit status. The program must end within `grace` seconds."""
        assert self.process is not None
        self.process.terminate()
        return self.process.wait(timeout=grace)

    def wait_ready(self) -> None:
        """Waits until the node in the container is ready."""
        wait(f"{self.name} is ready", lambda: answer(f"http://{self.address}:7400/readyz")[0] == 200)

    def has_ended(self) -> bool:
        """Returns true if the program runs no longer."""
        return self.process is not None and self.process.poll() is not None

    def printed(self) -> str:
        """Returns all log lines."""
        return self.log.read_text()


class Network:
    """A bridge of containers. Each start of a container gets a new address, and its names follow."""

    def __init__(self, hosts: Path) -> None:
        self.hosts = hosts
        self.names: dict[str, str] = {}
        self.used = 1
        hosts.touch()
        run("ip", "link", "add", "containers", "type", "bridge")
        run("ip", "address", "add", "10.244.0.1/16", "dev", "containers")
        run("ip", "link", "set", "containers", "up")

    def connect(self, container: Container, *names: str) -> None:
        """Gives a container a new address, and the others its names."""
        self.used += 1
        container.address = f"10.244.0.{self.used}"
        name, link = container.name, f"link{self.used}"
        if name in run("ip", "netns", "list").split():
            run("ip", "netns", "delete", name)
        run("ip", "netns", "add", name)
        run("ip", "link", "add", link, "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "link", "set", link, "master", "containers", "up")
        run("ip", "-n", name, "address", "add", f"{container.address}/16", "dev", "eth0")
        run("ip", "-n", name, "link", "set", "eth0", "up")
        run("ip", "-n", name, "link", "set", "lo", "up")
        self.names[name] = f"{container.address} {' '.join(names)}\n"
        # The same file: the containers have it mounted.
        self.hosts.write_text("127.0.0.1 localhost\n" + "".join(self.names.values()))
