"""Operating the Kubernetes manifests as docs/guides/kubernetes.md says: patches, scaling and restores."""

from __future__ import annotations

import json
import shutil
from dataclasses import replace
from typing import TYPE_CHECKING

import kubernetes_validate
import pytest
import yaml

from containers import answer, run, wait
from kubelet import Cluster, Pod, kustomize
from test_kubernetes import MANIFESTS, voters

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from containers import Network

RESTORE = MANIFESTS.with_name("restore.yaml")
STORE = "/backups/kvdb"
needs_kubectl = pytest.mark.skipif(not shutil.which("kubectl"), reason="needs kubectl 1.27 or later")


@pytest.fixture
def cluster(request: pytest.FixtureRequest, bundle: Path, network: Network, tmp_path: Path) -> Iterator[Cluster]:
    """Returns ready pods with a bucket, of which the first mounts a backup store. The parameter names a patch."""
    manifests = kustomize(MANIFESTS.parent, tmp_path, request.param) if hasattr(request, "param") else MANIFESTS
    cluster = Cluster(manifests, bundle / "rootfs", network, tmp_path)
    run("install", "-d", "-o", "7400", tmp_path / "backups")
    cluster.pods[0].container.mounts["/backups"] = tmp_path / "backups"
    try:
        start(*cluster.pods)
        kvdb(cluster.pods[0], "bucket create --id shop --open-writes")
        kvdb(cluster.pods[0], "set shop apples 3")
        yield cluster
    finally:
        cluster.kill()


def start(*pods: Pod) -> None:
    """Starts the pods together, and waits until they are ready."""
    for pod in pods:
        pod.start()
    for pod in pods:
        pod.wait_ready()


def kvdb(pod: Pod, arguments: str, stdin: str = "") -> str:
    """Runs `kubectl exec POD -- kvdb ARGUMENTS`, which must succeed."""
    done = pod.container.execute("/usr/bin/kvdb", *arguments.split(), stdin=stdin)
    assert done.returncode == 0, done.stderr
    return done.stdout


@needs_kubectl
@pytest.mark.parametrize("last", [[], ["client-certificates"]])
def test_the_patches_combine(last: list[str], tmp_path: Path) -> None:
    """No scheduler runs here, so this checks only that the rules for spreading are valid and select the pods."""
    patches = ["tls", "spread-machines", "spread-zones", "ready-for-writes", *last]
    documents = yaml.safe_load_all(kustomize(MANIFESTS.parent, tmp_path, *patches).read_text())
    [stateful] = [one for one in documents if one["kind"] == "StatefulSet"]
    for version in ("1.27", kubernetes_validate.latest_version()):
        kubernetes_validate.validate(stateful, version, strict=True)
    template = stateful["spec"]["template"]
    spread = template["spec"]["topologySpreadConstraints"]
    assert {rule["topologyKey"]: rule["whenUnsatisfiable"] for rule in spread} == {
        "kubernetes.io/hostname": "ScheduleAnyway",
        "topology.kubernetes.io/zone": "DoNotSchedule",
    }
    [apart] = template["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert all(rule["labelSelector"]["matchLabels"] == template["metadata"]["labels"] for rule in [apart, *spread])
    probe = template["spec"]["containers"][0]["readinessProbe"]
    assert probe.get("httpGet") == (None if last else {"path": "/readyz?writes", "port": "http", "scheme": "HTTPS"})


def test_commands_in_a_pod_have_scratch_space(cluster: Cluster) -> None:
    """The root file system is read-only."""
    pod = cluster.pods[0]
    kvdb(pod, f"backup create {STORE}")
    kvdb(pod, f"backup verify {STORE}")
    kvdb(pod, "load shop - --overwrite --format json", stdin='{"apples": 9}')
    assert kvdb(pod, "get shop apples") == "9"
    kvdb(pod, f"restore --from {STORE} --bucket shop --in-place --yes")
    assert kvdb(pod, "get shop apples") == "3"
    kvdb(pod, f"restore --from {STORE} --bucket shop --as copy")


@needs_kubectl
@pytest.mark.parametrize("cluster", ["ready-for-writes"], indirect=True)
def test_a_pod_that_is_cut_off_leaves_the_service_and_returns(cluster: Cluster) -> None:
    """The leader loses its peers, but not the kubelet. The others stay ready throughout their election."""
    isolated, *others = cluster.pods
    kvdb(isolated, "cluster transfer 1")

    def has_left() -> bool:
        assert all(pod.is_ready for pod in others)
        return not isolated.is_ready

    for pod in others:
        run("ip", "-n", isolated.name, "route", "add", "blackhole", pod.container.address)
    wait("the pod has left the service", has_left, 30)
    for address in cluster.endpoints():
        assert answer(f"http://{address}:7400/shop/apples", "PATCH", b"+1")[0] == 200
    run("ip", "-n", isolated.name, "route", "flush", "type", "blackhole")
    isolated.wait_ready()
    assert kvdb(isolated, "get shop apples") == "5"
    assert isolated.restarts == 0


def test_scaled_up_down_and_up_again(cluster: Cluster) -> None:
    """One pod returns with a new volume. The other has kept its old one, and joins once that is replaced."""
    first, arguments = cluster.pods[0], cluster.template["containers"][0]["args"]
    [join] = [index for index, argument in enumerate(arguments) if argument.startswith("--join=")]
    arguments[join] += ",kvdb-3.kvdb-peers:7401,kvdb-4.kvdb-peers:7401"
    fresh, stale = added = [Pod(cluster, 3), Pod(cluster, 4)]
    cluster.pods += added
    start(*added)
    wait("five voters", lambda: len(voters(cluster)) == 5)

    for member in voters(cluster)[3:]:
        kvdb(first, f"cluster remove {member}")
    for pod in added:
        pod.stop()
    assert [member["id"] for member in json.loads(kvdb(first, "cluster list --json"))["members"]] == [1, 2, 3]
    kvdb(first, "cluster can-stop 2")

    fresh.renew_volume()
    stale.container.log.unlink()
    stale.start()
    start(fresh)
    wait("the pod logs its removal", lambda: "does not take this node for a member" in stale.container.printed())
    assert not stale.is_ready
    stale.stop()
    stale.renew_volume()
    start(stale)
    wait("five voters again", lambda: len(voters(cluster)) == 5)
    assert kvdb(stale, "get shop apples") == "3"


@pytest.mark.parametrize("restored_starts_last", [False, True])
def test_the_job_restores_a_cluster(cluster: Cluster, *, restored_starts_last: bool) -> None:
    """The empty pods join the restored one, and do not bootstrap a cluster while it is missing."""
    claim, job = yaml.safe_load_all(RESTORE.read_text())
    for document in (claim, job):
        for version in ("1.27", kubernetes_validate.latest_version()):
            kubernetes_validate.validate(document, version, strict=True)
    first, *others = cluster.pods
    [template], spec = cluster.set["spec"]["volumeClaimTemplates"], job["spec"]["template"]["spec"]
    [container] = spec["containers"]
    assert claim["metadata"]["name"] == f"{template['metadata']['name']}-{first.name}"
    assert claim["spec"] == template["spec"]
    assert spec["securityContext"] == cluster.template["securityContext"]
    assert container["image"] == first.spec["image"]

    kvdb(first, f"backup create {STORE}")
    cluster.kill()
    for pod in cluster.pods:
        pod.renew_volume()
        pod.container.log.unlink()
    mounts = {one["mountPath"]: first.volumes["data"] for one in container["volumeMounts"] if one["name"] == "data"}
    restorer = replace(first.container, environment={}, mounts=mounts | {"/backups": cluster.directory / "backups"})
    command = ["/usr/bin/kvdb", *(argument.replace("s3://BUCKET/PREFIX", STORE) for argument in container["args"])]
    done = restorer.execute(*command)
    assert done.returncode == 0, done.stderr
    assert restorer.execute(*command).returncode != 0, "the job overwrites a volume that has data"

    if restored_starts_last:
        for pod in others:
            pod.start()
        wait("the empty pods wait", lambda: all("waiting to enter" in pod.container.printed() for pod in others))
        start(first)
    else:
        start(first)
        for pod in others:
            pod.start()
    for pod in cluster.pods:
        pod.wait_ready()
        assert kvdb(pod, "get shop apples") == "3"
    wait("three voters", lambda: len(voters(cluster)) == 3)
