"""Boots systemd in a container, so that a unit runs with its real sandbox. The network is that of the test."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from containers import run, wait

if TYPE_CHECKING:
    from collections.abc import Iterator

# systemd gets a cgroup and a /dev of its own, and cannot change kernel settings. `PrivateUsers` fails in a chroot.
BOOT = r"""
set -e
echo 0 >"$2/cgroup.procs"
mount --bind "$1" "$1"
cd "$1"
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty,ptmx} dev/
pivot_root . media
umount --lazy /media
hash -r
mount --make-rshared /
exec unshare --cgroup sh -ec 'mount -t cgroup2 cgroup2 /sys/fs/cgroup; exec /lib/systemd/systemd --unit=kvdb.service'
"""


@contextmanager
def booted(root: Path) -> Iterator[tuple[Path, Path]]:
    """Runs kvdb.service and no other service. Yields its log file and its cgroup."""
    for wanted in [*root.glob("lib/systemd/system/*.wants"), *root.glob("etc/systemd/system/*.wants")]:
        shutil.rmtree(wanted)
    drop_in(root, "log", "[Service]\nStandardOutput=append:/var/log/kvdb.log\n")
    log = root / "var/log/kvdb.log"
    log.touch()
    hierarchy = run("findmnt", "--noheadings", "--first-only", "--types=cgroup2", "--output=TARGET").strip()
    own = Path("/proc/self/cgroup").read_text().rsplit("0::", 1)[1].strip()
    cgroup = Path(tempfile.mkdtemp(prefix="kvdb-test-", dir=hierarchy + own))
    cgroup.chmod(0o755)
    init = subprocess.Popen(
        ["unshare", "--mount", "--pid", "--ipc", "--uts", "--kill-child", "bash", "-c", BOOT, "boot", root, cgroup],
        env={"container": "test", "PATH": "/usr/sbin:/usr/bin:/sbin:/bin"},
        stdin=subprocess.DEVNULL,
    )
    try:
        yield log, cgroup / "system.slice/kvdb.service"
    finally:
        init.kill()
        init.wait()
        sys.stdout.write(log.read_text())  # pytest shows it after a failure.
        wait("the container has ended", lambda: "populated 0" in (cgroup / "cgroup.events").read_text())
        run("find", cgroup, "-type", "d", "-delete")


def drop_in(root: Path, name: str, text: str) -> None:
    """Adds settings to the unit, as `systemctl edit kvdb` does."""
    directory = root / "etc/systemd/system/kvdb.service.d"
    directory.mkdir(exist_ok=True)
    (directory / f"{name}.conf").write_text(text)
