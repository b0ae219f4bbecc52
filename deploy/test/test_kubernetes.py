"""The Kubernetes manifests: valid, and with real nodes that are started as they say."""

from __future__ import annotations

import json
import random
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING

import kubernetes_validate
import pytest
import yaml

from containers import answer, create_open_bucket, wait
from kubelet import Cluster

if TYPE_CHECKING:
    from collections.abc import Iterator

    from containers import Network

MANIFESTS = Path(__file__).parent.parent / "kubernetes" / "kvdb.yaml"
# Time for which a service goes on sending requests to a pod that ends, in seconds.
ENDPOINTS_LAG = 2.0


@pytest.mark.parametrize("version", ["1.27", kubernetes_validate.latest_version()])
def test_the_manifests_are_valid(version: str) -> None:
    """Each document fits the schema of the oldest and of the newest version, without unknown fields."""
    for document in yaml.safe_load_all(MANIFESTS.read_text()):
        kubernetes_validate.validate(document, version, strict=True)


@pytest.fixture(scope="module")
def cluster(bundle: Path, network: Network, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Returns the pods of the manifests, started on empty volumes."""
    cluster = Cluster(MANIFESTS, bundle / "rootfs", network, tmp_path_factory.mktemp("pods"))
    cluster.start()
    for pod in cluster.pods:
        pod.wait_ready()
    yield cluster
    cluster.kill()


def voters(cluster: Cluster) -> list[int]:
    """Returns the ids of the voters as the last pod sees them, by its own command line."""
    listed = cluster.pods[-1].container.execute("/usr/bin/kvdb", "cluster", "list", "--json")
    return [member["id"] for member in json.loads(listed.stdout)["members"] if member["role"] == "voter"]


class Writer(threading.Thread):
    """A client that counts through the service until it is told to stop."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__(daemon=True)
        self.cluster, self.stopping = cluster, False
        self.counted, self.refused = 0, 0
        self.longest_gap = 0.0

    def run(self) -> None:
        """Adds 1 to a key, on any pod that the service knows."""
        endpoints, known_at, counted_at = self.cluster.endpoints(), time.monotonic(), time.monotonic()
        while not self.stopping:
            if time.monotonic() - known_at > ENDPOINTS_LAG:
                endpoints, known_at = self.cluster.endpoints(), time.monotonic()
            status, _ = answer(f"http://{random.choice(endpoints)}:7400/rolling/count", "PATCH", b"+1")  # noqa: S311
            if status == 200:
                self.longest_gap = max(self.longest_gap, time.monotonic() - counted_at)
                self.counted, counted_at = self.counted + 1, time.monotonic()
            else:
                self.refused += 1
            time.sleep(0.01)


def test_a_cold_start_founds_one_cluster_and_a_rolling_restart_keeps_it_serving(cluster: Cluster, version: str) -> None:
    """Three empty pods become three voters. Then each is replaced, the last one first, while a client writes."""
    assert cluster.template["containers"][0]["image"] == f"kvdb:{version}"
    assert voters(cluster) == [1, 2, 3]
    url = f"http://{cluster.endpoints()[0]}:7400"
    create_open_bucket(url, "rolling", cluster.pods[0].environment()["KVDB_ADMIN_KEY"])
    writer = Writer(cluster)
    writer.start()
    for pod in reversed(cluster.pods):
        assert pod.stop() == 0, pod.container.printed()
        pod.start()
        pod.wait_ready()
    writer.stopping = True
    writer.join()
    url = f"http://{cluster.endpoints()[0]}:7400"
    assert answer(f"{url}/rolling/count") == (200, str(writer.counted))
    print(f"{writer.counted} writes, {writer.refused} refused, longest gap {writer.longest_gap:.1f} s")  # noqa: T201
    assert writer.counted > 100
    assert writer.refused == 0
    assert all(pod.restarts == 0 for pod in cluster.pods)


def test_all_pods_may_stop_at_once_and_come_back_with_other_addresses(cluster: Cluster) -> None:
    """As after a power cut: no pod is there that could tell the others' addresses."""
    cluster.kill()
    cluster.start()
    for pod in cluster.pods:
        pod.wait_ready()
    assert voters(cluster) == [1, 2, 3]


def test_a_pod_that_lost_its_volume_takes_its_place_again(cluster: Cluster) -> None:
    """By itself, with a new number."""
    lost = cluster.pods[1]
    lost.stop()
    lost.renew_volume()
    lost.start()
    lost.wait_ready()
    wait("the pod is a voter in the place of node 2", lambda: voters(cluster) == [1, 3, 4])
