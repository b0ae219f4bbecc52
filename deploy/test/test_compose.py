"""The compose file, with real nodes that are started as it says."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import yaml

from containers import Container, Network

FILE = Path(__file__).parent.parent / "compose.yaml"
SECRETS = {"KVDB_CLUSTER_SECRET": "a secret", "KVDB_ADMIN_KEY": "admin"}


def interpolate(text: str) -> str:
    """Puts in the variables, as compose does: ${NAME:-default} and ${NAME:?message}."""
    return re.sub(r"\$\{(\w+):[-?]([^}]*)\}", lambda found: SECRETS.get(found[1], found[2]), text)


def test_three_services_become_one_cluster(
    bundle: Path, image: dict[str, Any], network: Network, tmp_path: Path, version: str
) -> None:
    """Each service runs the image's command, knows the others by their names, and stops in order."""
    services = yaml.safe_load(interpolate(FILE.read_text()))["services"]
    assert len(services) == 3
    nodes = []
    for name, service in services.items():
        assert service["image"] == f"kvdb:{version}"
        [(volume, target)] = [volume.split(":") for volume in service["volumes"]]
        data = tmp_path / volume
        data.mkdir()
        data.chmod(0o777)
        node = Container(
            name=name,
            root=bundle / "rootfs",
            command=image["args"],
            environment=service["environment"],
            user=f"{image['user']['uid']}:{image['user']['gid']}",
            mounts={target: data, "/etc/hosts": network.hosts},
            log=tmp_path / f"{name}.log",
        )
        network.connect(node, name)
        nodes.append(node)
    for node in nodes:
        node.start()
    for node in nodes:
        node.wait_ready()
    listed = nodes[0].execute("/usr/bin/kvdb", "cluster", "list").stdout
    assert listed.count("voter") == 3, listed
    [command] = re.findall(r"(?m)^#.* exec node1 kvdb (.*)", FILE.read_text())
    created = nodes[0].execute("/usr/bin/kvdb", *command.split())
    assert created.returncode == 0, created.stderr
    assert [node.stop(60) for node in nodes] == [0, 0, 0]
