"""The loads of `paired.py` on one node whose data is six times its cache, and whose disk is delayed."""

import json
import secrets
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

# The microseconds that each load adds to every read of a file.
DELAYS = {"disk-0": 0, "disk-100": 100, "disk-500": 500}
NODE_OPTIONS = ["--state-memory-bytes", "16MiB"]
KEYS = 24_000
WORK = f"--bucket bench --keys {KEYS} --script cold --arg a={{key}} --arg b={{key2}}"
SHIM = Path(__file__).resolve().parents[1] / "shim/slow.c"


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
