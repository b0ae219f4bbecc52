"""The Debian package in a bare Debian system: installed, started as its unit says, upgraded, removed and purged."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from containers import Container, Network, answer, create_open_bucket, run, wait
from systemd import booted, drop_in

if TYPE_CHECKING:
    from collections.abc import Iterator

PACKAGES = Path(os.environ["KVDB_TEST_PACKAGES"])
RELEASED = Path(os.environ["KVDB_TEST_RELEASED"])
BACKUP_KEY = "/etc/kvdb/backup.key"
COMPLETE = r"""
COMP_WORDS=(kvdb clus) COMP_CWORD=1 COMP_LINE='kvdb clus' COMP_POINT=9
source /usr/share/bash-completion/completions/kvdb
_kvdb kvdb clus kvdb
echo "${COMPREPLY[@]}"
"""


class Debian:
    """A Debian system in a directory. Unless it is `booted`, the test does for the unit what systemd would."""

    def __init__(self, root: Path, network: Network) -> None:
        self.root, self.network = root, network
        self.units = root / "lib/systemd/system"

    def run(self, *command: str) -> str:
        """Runs a command as root, with a standard input that answers no question."""
        environment = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "DEBIAN_FRONTEND": "noninteractive"}
        done = subprocess.run(
            ["chroot", self.root, *command],
            env=environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=120,
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def install(self, directory: Path) -> None:
        """Installs the package in this directory."""
        [package] = directory.glob("kvdb_*.deb")
        shutil.copy(package, self.root / "tmp/kvdb.deb")
        self.run("dpkg", "--install", "/tmp/kvdb.deb")  # noqa: S108 in the other system

    def unit(self) -> dict[str, str]:
        """Returns the settings of the installed unit; of several with one name, the last."""
        lines = (self.units / "kvdb.service").read_text().splitlines()
        return dict(line.split("=", 1) for line in lines if "=" in line and not line.startswith("#"))

    def service(self) -> Container:
        """Starts the unit's command line with its user, environment and directories."""
        unit = self.unit()
        user = self.run("id", "-u", unit["User"]).strip() + ":" + self.run("id", "-g", unit["Group"]).strip()
        state = Path("/var/lib", unit["StateDirectory"])
        self.run("install", "-d", "-m", unit["StateDirectoryMode"], "-o", unit["User"], "-g", unit["Group"], str(state))
        secrets = self.root / unit["EnvironmentFile"].removeprefix("-/")
        lines = [line for line in secrets.read_text().splitlines() if line and not line.startswith("#")]
        service = Container(
            name="debian",
            root=self.root,
            command=shlex.split(unit["ExecStart"]),
            environment=dict(line.split("=", 1) for line in lines),
            user=user,
            # All else is read-only, as with `ProtectSystem=strict`.
            mounts={str(state): self.root / state.relative_to("/")},
            log=self.root / "tmp/kvdb.log",
        )
        self.network.connect(service)
        service.start()
        service.wait_ready()
        return service


@pytest.fixture
def debian(tmp_path: Path, network: Network) -> Iterator[Debian]:
    """Returns a fresh Debian system."""
    root = tmp_path / "debian"
    run("cp", "--archive", os.environ["KVDB_TEST_DEBIAN"], root)
    yield Debian(root, network)
    shutil.rmtree(root)


def configure(debian: Debian) -> None:
    """Does what an administrator does before the first start."""
    config = debian.root / "etc/kvdb/kvdb.toml"
    config.write_text(config.read_text() + 'listen = "0.0.0.0:7400"\n')
    secrets = debian.root / "etc/kvdb/secrets"
    secrets.write_text(secrets.read_text() + "KVDB_ADMIN_KEY=admin\n")


def test_installed_started_removed_and_purged(debian: Debian) -> None:
    """A new node starts only when an administrator enables it. Its data go with the last trace of the package."""
    debian.install(PACKAGES)
    assert not list((debian.root / "etc/systemd/system").glob("*.wants/kvdb.service"))
    assert (debian.root / "etc/kvdb/secrets").stat().st_mode & 0o777 == 0o600
    debian.run("systemd-analyze", "verify", "--man=no", "kvdb.service")
    exposure = debian.run("systemd-analyze", "security", "--offline=true", "--threshold=20", "kvdb.service")
    assert "Overall exposure level" in exposure
    assert (debian.root / "usr/share/man/man1/kvdb-start.1.gz").exists()
    for file in ("html/getting-started.html", "src/clients/python/src/kvdb/__init__.py", "src/clients/js/src/index.js"):
        assert (debian.root / "usr/share/doc/kvdb" / file).exists()
    assert not list((debian.root / "usr/share/doc/kvdb").glob("*/**/*.gz"))
    assert "cluster" in debian.run("bash", "-c", COMPLETE)
    configure(debian)
    service = debian.service()
    create_open_bucket(f"http://{service.address}:7400", "kept", "admin")
    assert service.stop(int(debian.unit()["TimeoutStopSec"])) == 0
    debian.run("dpkg", "--remove", "kvdb")
    assert not (debian.root / "usr/bin/kvdb").exists()
    assert (debian.root / "var/lib/kvdb/IDENTITY").exists()
    assert "0.0.0.0" in (debian.root / "etc/kvdb/kvdb.toml").read_text()  # noqa: S104 in a test network
    debian.run("dpkg", "--purge", "kvdb")
    assert not (debian.root / "var/lib/kvdb").exists()
    assert not (debian.root / "etc/kvdb").exists()


def test_the_tarball_brings_the_service_too(debian: Debian) -> None:
    """As in docs/guides/deploy.md: unpacked below /usr/local, with the reference configuration."""
    [tarball] = PACKAGES.glob("*.tar.xz")
    run("tar", "-xf", tarball, "--strip-components", "1", "-C", debian.root / "usr/local")
    debian.run("systemd-sysusers", "/usr/local/lib/sysusers.d/kvdb.conf")
    debian.run("install", "-D", "-m", "644", "/usr/local/share/doc/kvdb/kvdb.toml", "/etc/kvdb/kvdb.toml")
    debian.run("install", "-m", "600", "/dev/null", "/etc/kvdb/secrets")
    debian.run("systemd-analyze", "verify", "--man=no", "/usr/local/lib/systemd/system/kvdb.service")
    debian.units = debian.root / "usr/local/lib/systemd/system"
    configure(debian)
    assert debian.service().stop(60) == 0


@pytest.mark.skipif(not RELEASED.exists(), reason="KVDB_RELEASED names no released binary")
def test_upgraded_from_the_released_version(debian: Debian) -> None:
    """The new version opens the data of the old one, and dpkg asks nothing about changed options."""
    debian.install(RELEASED)
    released = debian.run("kvdb", "--version")
    configure(debian)
    service = debian.service()
    url = f"http://{service.address}:7400"
    assert answer(f"{url}/", "POST", b"id=kept")[0] == 201
    assert answer(f"{url}/kept/key", "PUT", b"value")[0] in (200, 201)
    assert service.stop(60) == 0
    debian.install(PACKAGES)
    assert 'listen = "0.0.0.0:7400"' in (debian.root / "etc/kvdb/kvdb.toml").read_text()
    service = debian.service()
    assert answer(f"http://{service.address}:7400/kept/key") == (200, "value")
    assert debian.run("kvdb", "--version") != released
    assert service.stop(60) == 0


def configure_backup(debian: Debian, store: str) -> None:
    """Installs the package, and enables encrypted backups."""
    debian.install(PACKAGES)
    debian.run("install", "-d", "-o", "kvdb", "-g", "kvdb", "/mnt/backups")
    debian.run("kvdb", "backup", "keygen", BACKUP_KEY)
    debian.run("chown", "kvdb", BACKUP_KEY)
    config = debian.root / "etc/kvdb/kvdb.toml"
    config.write_text(config.read_text() + f'backup-to = "{store}"\nbackup-key-file = "{BACKUP_KEY}"\n')


def check_backup(debian: Debian, store: str, *environment: str) -> None:
    """Runs the unit under systemd until a new key can be restored from an encrypted backup."""

    def backup(command: str) -> str:
        return debian.run("env", *environment, "kvdb", "backup", command, store, "--backup-key-file", BACKUP_KEY)

    with booted(debian.root) as (log, unit):
        wait("the first base", lambda: "a new base is in the backup" in log.read_text(), 30)
        # systemd skips parts of the sandbox that a container does not allow.
        node = Path("/proc", (unit / "cgroup.procs").read_text().strip())
        assert "Seccomp:\t2" in (node / "status").read_text()
        assert "4294967295" not in (node / "uid_map").read_text()
        assert answer("http://127.0.0.1:7400/", "POST", b"id=kept")[0] == 201
        assert answer("http://127.0.0.1:7400/kept/key", "PUT", b"value")[0] in (200, 201)
        wait("the key is in the backup", lambda: bool(re.search(r"(?m)^keys\s+1$", backup("verify"))), 30)
        assert "encrypted=yes" in backup("list")
        assert node.exists()


def test_systemd_lets_backups_into_a_directory_with_the_drop_in(debian: Debian) -> None:
    """As in docs/guides/backup.md. The system call filter denies the store's chown, which must not end the node."""
    configure_backup(debian, "/mnt/backups/kvdb")
    with booted(debian.root) as (log, _):
        wait("the backup fails without the drop-in", lambda: "Read-only file system" in log.read_text(), 30)
    drop_in(debian.root, "backup", "[Unit]\nRequiresMountsFor=/mnt/backups\n[Service]\nReadWritePaths=/mnt/backups\n")
    check_backup(debian, "/mnt/backups/kvdb")
    assert {path.stat().st_mode & 0o777 for path in (debian.root / "mnt/backups").rglob("*")} == {0o600, 0o700}


@pytest.mark.skipif(not shutil.which("rclone"), reason="needs rclone 1.65 or later")
def test_systemd_lets_backups_into_s3(debian: Debian, tmp_path: Path) -> None:
    """The variables are in the unit's environment file. The endpoint is a name, so the resolver runs in the sandbox."""
    configure_backup(debian, "s3://backups/kvdb")
    # apt installs recommended packages, and dpkg does not.
    assert "Recommends: ca-certificates" in debian.run("dpkg", "--status", "kvdb")
    run("install", "-D", "-m", "644", "-t", debian.root / "etc/ssl/certs", "/etc/ssl/certs/ca-certificates.crt")
    environment = [
        "AWS_ACCESS_KEY_ID=test",
        "AWS_SECRET_ACCESS_KEY=a/secret+key",
        "AWS_REGION=eu-west-1",
        "AWS_ENDPOINT_URL=http://localhost:9000",
    ]
    secrets = debian.root / "etc/kvdb/secrets"
    secrets.write_text(secrets.read_text() + "\n".join(environment) + "\n")
    (debian.root / "etc/hosts").write_text("127.0.0.1 localhost\n")
    (tmp_path / "s3/backups").mkdir(parents=True)
    options = ["--config=", "--addr=127.0.0.1:9000", "--auth-key=test,a/secret+key"]
    with subprocess.Popen(["rclone", "serve", "s3", *options, tmp_path / "s3"]) as server:
        try:
            wait("rclone listens", lambda: answer("http://127.0.0.1:9000/")[0] != 0)
            check_backup(debian, "s3://backups/kvdb", *environment)
        finally:
            server.kill()
