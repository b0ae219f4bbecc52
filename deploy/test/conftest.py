"""What the tests share: the unpacked image, and a network."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

from containers import Network, run


@pytest.fixture(scope="session")
def bundle() -> Path:
    """Returns the directory to which umoci has unpacked the image."""
    return Path(os.environ["KVDB_TEST_BUNDLE"])


@pytest.fixture(scope="session")
def image(bundle: Path) -> dict[str, Any]:
    """Returns what the image says about its process."""
    process: dict[str, Any] = json.loads((bundle / "config.json").read_text())["process"]
    return process


@pytest.fixture(scope="session")
def network(tmp_path_factory: pytest.TempPathFactory) -> Network:
    """Returns the network of all containers."""
    return Network(tmp_path_factory.mktemp("network") / "hosts")


@pytest.fixture(scope="session")
def version(bundle: Path) -> str:
    """Returns the version of the binary in the image."""
    return run("chroot", bundle / "rootfs", "/usr/bin/kvdb", "--version").split()[1]


@pytest.fixture(scope="session")
def certificates(bundle: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Returns a directory with the certificates of docs/guides/kubernetes.md; those of clients are in `clients`."""
    kvdb, directory = bundle / "rootfs/usr/bin/kvdb", tmp_path_factory.mktemp("certificates")
    pods = [f"--name=kvdb-{ordinal}.kvdb-peers" for ordinal in range(3)]
    run(kvdb, "cert", "ca", "--dir", directory)
    run(kvdb, "cert", "node", "auto", "--name=kvdb", *pods, "--dir", directory)
    run(kvdb, "cert", "ca", "--dir", directory / "clients")
    run(kvdb, "cert", "client", "probe", "--dir", directory / "clients")
    run("chown", "-R", "7400:7400", directory)
    return directory
