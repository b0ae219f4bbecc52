"""The loads of `paired.py` on nodes whose data is six times their cache, and whose disk is delayed."""

import json
import secrets
import struct
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

NODE_OPTIONS = ["--state-memory-bytes", "16MiB"]
KEYS = 24_000
SHIM = Path(__file__).resolve().parents[1] / "shim/slow.c"


@dataclass(frozen=True)
class Load:
    # The microseconds that are added to every read of a file.
    delay: int
    script: str = "cold"
    options: str = ""
    nodes: int = 1

    @property
    def work(self) -> str:
        """The arguments of `kvdb bench`."""
        return f"--bucket bench --keys {KEYS} --script {self.script} --arg a={{key}} --arg b={{key2}} {self.options}"


LOADS = {
    "disk-0": Load(0),
    "disk-100": Load(100),
    "disk-500": Load(500),
    # Each of these shows the gain of a rule in src/node/executor/disk_rules.rs.
    "disk-lone": Load(100, options="--clients 1"),
    "disk-batch": Load(500, options="--clients 1 --in-flight 128"),
    "disk-rare": Load(100, "rare", "--clients 1 --in-flight 128"),
    "disk-wide": Load(500, "wide", "--clients 16"),
    "disk-three": Load(100, nodes=3),
}


def environment(folder: Path) -> dict[str, str]:
    """Builds the library that delays reads, and returns the variables with which a node loads it."""
    command = ["cc", "-O1", "-shared", "-fPIC", "-o", str(folder / "slow.so"), str(SHIM), "-ldl"]
    subprocess.run(command, check=True)
    (folder / "delays").write_bytes(bytes(32))
    return {"LD_PRELOAD": str(folder / "slow.so"), "KVDB_TEST_DELAYS": str(folder / "delays")}


def transactions() -> Iterator[str]:
    """Yields the bodies that give each key of `kvdb bench` a value of 4,000 bytes."""
    for first in range(0, KEYS, 200):
        sets = [{"set": f"bench:{key:08}", "value": secrets.token_urlsafe(3000)} for key in range(first, first + 200)]
        yield json.dumps({"txn": sets})


def set_delay(folder: Path, microseconds: int) -> None:
    with (folder / "delays").open("r+b") as file:
        file.write(struct.pack("Q", microseconds))


def executor_reads(pid: int) -> int:
    """Returns the number of reads that the executor's threads have made themselves."""
    tasks = (task for task in Path(f"/proc/{pid}/task").iterdir() if (task / "comm").read_text().startswith("executor"))
    return sum(int((task / "io").read_text().split("syscr:")[1].split()[0]) for task in tasks)
