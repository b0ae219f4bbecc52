"""The Kubernetes manifests with TLS, set up as docs/guides/kubernetes.md says."""

from __future__ import annotations

import shutil
import ssl
from typing import TYPE_CHECKING

import kubernetes_validate
import pytest

# isort: split
from containers import answer, create_open_bucket, run, wait
from kubelet import Cluster
from test_kubernetes import MANIFESTS, voters

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from containers import Network

pytestmark = pytest.mark.skipif(not shutil.which("kubectl"), reason="needs kubectl 1.27 or later")


@pytest.fixture(params=["tls", "client-certificates"])
def cluster(
    request: pytest.FixtureRequest, bundle: Path, network: Network, certificates: Path, tmp_path: Path
) -> Iterator[Cluster]:
    """Returns the pods of `kubectl apply -k`, without and with the optional patch."""
    kustomization = shutil.copytree(MANIFESTS.parent, tmp_path / "kubernetes") / "kustomization.yaml"
    if request.param == "client-certificates":
        line = "- path: patches/client-certificates.yaml"
        kustomization.write_text(kustomization.read_text().replace(f"# {line}", line))
    manifests = tmp_path / "manifests.yaml"
    manifests.write_text(run("kubectl", "kustomize", kustomization.parent))
    cluster = Cluster(manifests, bundle / "rootfs", network, tmp_path)
    assert ("KVDB_TLS_CLIENT_CA" in cluster.pods[0].environment()) == (request.param == "client-certificates")
    cluster.secrets = {
        "kvdb-tls": [certificates / name for name in ("ca.pem", "node-auto.pem", "node-auto.key")],
        "kvdb-clients": [certificates / "clients" / name for name in ("ca.pem", "probe.pem", "probe.key")],
    }
    cluster.start()
    yield cluster
    cluster.kill()


def test_pods_serve_with_tls_and_one_rejoins_without_its_volume(cluster: Cluster, certificates: Path) -> None:
    """The shared certificate also covers the new node ID."""
    for version in ("1.27", kubernetes_validate.latest_version()):
        kubernetes_validate.validate(cluster.set, version, strict=True)
    for pod in cluster.pods:
        pod.wait_ready()
    assert voters(cluster) == [1, 2, 3]
    lost = cluster.pods[0]
    address = lost.container.address
    assert "https://kvdb-0.kvdb-peers:7400" in lost.container.execute("/usr/bin/kvdb", "status").stdout

    tls = ssl.create_default_context(cafile=certificates / "ca.pem")
    # The test calls pods by address. The CLI checks a name below.
    tls.check_hostname = False
    assert answer(f"http://{address}:7400/readyz")[0] != 200
    if "KVDB_TLS_CLIENT_CA" in lost.environment():
        assert answer(f"https://{address}:7400/readyz", tls=tls)[0] == 0
        tls.load_cert_chain(certificates / "clients/probe.pem", certificates / "clients/probe.key")
    assert ssl.get_server_certificate((address, 7401), timeout=5) in (certificates / "node-auto.pem").read_text()
    create_open_bucket(f"https://{address}:7400", "kept", lost.environment()["KVDB_ADMIN_KEY"], tls)
    assert answer(f"https://{address}:7400/kept/scripts/add", "PUT", b"kvdb.incr('n', 1)", tls=tls)[0] in (200, 201)
    for endpoint in cluster.endpoints():
        assert answer(f"https://{endpoint}:7400/kept/scripts/add", "POST", tls=tls)[0] == 200

    assert lost.stop() == 0, lost.container.printed()
    lost.renew_volume()
    lost.start()
    lost.wait_ready()
    wait("the pod is a voter in the place of node 1", lambda: voters(cluster) == [2, 3, 4])
    assert answer(f"https://{lost.container.address}:7400/kept/n", tls=tls) == (200, "3")
    by_name = cluster.pods[1].container.execute("/usr/bin/kvdb", "status", "--url", "https://kvdb-0.kvdb-peers:7400")
    assert by_name.returncode == 0, by_name.stderr
    assert all(pod.succeeds(pod.spec["livenessProbe"]) and pod.restarts == 0 for pod in cluster.pods)
