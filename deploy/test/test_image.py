"""The image, with the process that it describes."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

from containers import Container, Network, answer, create_open_bucket, run, wait


def test_the_image_runs_and_stops_in_order(
    bundle: Path, image: dict[str, Any], network: Network, tmp_path: Path
) -> None:
    """With only an admin key, a node serves clients outside of the container, and keeps its data in the volume."""
    user = image["user"]
    assert user["uid"] != 0
    volume = tmp_path / "volume"
    volume.mkdir()
    # A new volume takes the owner that the directory has in the image.
    owner = (bundle / "rootfs/var/lib/kvdb").stat()
    os.chown(volume, owner.st_uid, owner.st_gid)
    container = Container(
        name="image",
        root=bundle / "rootfs",
        command=image["args"],
        environment=dict(variable.split("=", 1) for variable in image["env"]) | {"KVDB_ADMIN_KEY": "admin"},
        user=f"{user['uid']}:{user['gid']}",
        mounts={"/var/lib/kvdb": volume},
        log=tmp_path / "log",
    )
    network.connect(container)
    container.start()
    url = f"http://{container.address}:7400"
    container.wait_ready()
    healthy = container.execute("/usr/bin/kvdb", "status")
    assert healthy.returncode == 0, healthy.stderr
    created = container.execute("/usr/bin/kvdb", "bucket", "create", "--id", "shop", "--private")
    assert created.returncode == 0, created.stderr
    assert answer(f"{url}/shop/key")[0] == 403
    create_open_bucket(url, "image", "admin")
    assert container.stop(10) == 0, container.printed()
    assert "stopped" in container.printed()
    assert (volume / "IDENTITY").exists()
    assert volume.stat().st_mode & 0o007 == 0


@pytest.mark.parametrize("clients", ["any", "certified"])
def test_the_health_check_works_with_tls(  # noqa: PLR0913 fixtures
    *, bundle: Path, image: dict[str, Any], network: Network, certificates: Path, tmp_path: Path, clients: str
) -> None:
    """It reads the container's environment, as docs/guides/deploy.md says."""
    [archive] = Path(os.environ["KVDB_TEST_PACKAGES"]).glob("*.tar")
    config = json.loads(run("skopeo", "inspect", "--config", "--raw", f"docker-archive:{archive}"))
    _, *check = config["config"]["Healthcheck"]["Test"]
    of_node = {"KVDB_TLS_CERT": "/certs/node-auto.pem", "KVDB_TLS_KEY": "/certs/node-auto.key"}
    of_check = {"KVDB_URL": "https://127.0.0.1:7400", "KVDB_CA": "/certs/ca.pem"}
    if clients == "certified":
        of_node |= {"KVDB_TLS_CLIENT_CA": "/certs/clients/ca.pem"}
        of_check |= {"KVDB_CERT": "/certs/clients/probe.pem", "KVDB_CERT_KEY": "/certs/clients/probe.key"}
    run("install", "-d", "-o", "7400", "-g", "7400", tmp_path / "volume")
    container = Container(
        name="image",
        root=bundle / "rootfs",
        command=image["args"],
        environment=of_node | of_check,
        user="7400:7400",
        mounts={"/var/lib/kvdb": tmp_path / "volume", "/certs": certificates},
        log=tmp_path / "log",
    )
    network.connect(container)
    container.start()
    wait("the container is healthy", lambda: container.execute(*check).returncode == 0)
    container.environment = of_node
    assert container.execute(*check).returncode != 0
    assert container.stop(10) == 0, container.printed()
