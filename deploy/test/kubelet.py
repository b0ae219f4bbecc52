"""Plays Kubernetes: makes the pods of a StatefulSet from its manifest, probes them, and restarts them."""

from __future__ import annotations

import os
import re
import shutil
import socket
import ssl
import threading
import time
from typing import TYPE_CHECKING, Any

import yaml

from containers import Container, Network, answer, run

if TYPE_CHECKING:
    from pathlib import Path

Manifest = dict[str, Any]
# Time after which a container that has ended is started again. Kubernetes waits for 10 s and more.
BACKOFF = 1.0
# A kubelet neither verifies nor presents a certificate.
PROBE_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
PROBE_TLS.check_hostname = False
PROBE_TLS.verify_mode = ssl.CERT_NONE


class Cluster:
    """What `kubectl apply` leaves: a StatefulSet with its services, configuration, secret and volumes."""

    def __init__(self, manifests: Path, root: Path, network: Network, directory: Path) -> None:
        self.documents: list[Manifest] = list(yaml.safe_load_all(manifests.read_text()))
        self.root, self.network, self.directory = root, network, directory
        self.set = self.one("StatefulSet")
        self.template: Manifest = self.set["spec"]["template"]["spec"]
        self.secrets: dict[str, list[Path]] = {}
        self.pods = [Pod(self, ordinal) for ordinal in range(self.set["spec"]["replicas"])]

    def one(self, kind: str, name: str | None = None) -> Manifest:
        """Returns the document of a kind, and of this name."""
        named = [one for one in self.documents if name in (None, one["metadata"]["name"])]
        [found] = [one for one in named if one["kind"] == kind]
        return found

    def start(self) -> None:
        """Starts the pods: at once or one after the other, as the manifest wants it."""
        for pod in self.pods:
            pod.start()
            if self.set["spec"].get("podManagementPolicy") != "Parallel":
                pod.wait_ready()

    def kill(self) -> None:
        """Ends all pods at once, as a power cut does."""
        for pod in self.pods:
            pod.is_stopping = True
        for pod in self.pods:
            pod.probing.join()
        for pod in self.pods:
            assert pod.container.process
            pod.container.process.kill()
            pod.container.process.wait()

    def endpoints(self) -> list[str]:
        """Returns the addresses behind the service for clients."""
        return [pod.container.address for pod in self.pods if pod.is_ready and not pod.is_stopping]


class Pod:
    """A pod, with what a kubelet does for it."""

    def __init__(self, cluster: Cluster, ordinal: int) -> None:
        self.cluster = cluster
        self.name = f"{cluster.set['metadata']['name']}-{ordinal}"
        self.spec: Manifest = cluster.template["containers"][0]
        self.is_ready = self.is_stopping = False
        self.restarts = 0
        self.probing = threading.Thread()
        directory = cluster.directory / self.name
        self.volumes = {"data": directory / "data"}
        context = cluster.template["securityContext"]
        self.renew_volume()
        for volume in cluster.template.get("volumes", []):
            self.volumes[volume["name"]] = directory / volume["name"]
            self.volumes[volume["name"]].mkdir()
        environment = self.environment()
        self.container = Container(
            name=self.name,
            root=cluster.root,
            command=["/usr/bin/kvdb", *(expand(one, environment) for one in self.spec["args"])],
            environment=environment,
            user=f"{context['runAsUser']}:{context['runAsGroup']}",
            mounts={mount["mountPath"]: self.volumes[mount["name"]] for mount in self.spec["volumeMounts"]}
            | {"/etc/hosts": cluster.network.hosts},
            log=directory / "log",
        )

    def renew_volume(self) -> None:
        """Gives the pod an empty volume."""
        context = self.cluster.template["securityContext"]
        shutil.rmtree(self.volumes["data"], ignore_errors=True)
        self.volumes["data"].mkdir(parents=True)
        # A new ext4 volume belongs to root, and the kubelet opens it to the pod's group.
        (self.volumes["data"] / "lost+found").mkdir()
        for path in (self.volumes["data"], self.volumes["data"] / "lost+found"):
            os.chown(path, 0, context["fsGroup"])
            path.chmod(0o2775)

    def environment(self) -> dict[str, str]:
        """Returns the variables that the manifest names."""
        found = {}
        for variable in self.spec["env"]:
            match variable.get("valueFrom"):
                case None:
                    found[variable["name"]] = variable["value"]
                case {"fieldRef": {"fieldPath": "metadata.name"}}:
                    found[variable["name"]] = self.name
                case {"secretKeyRef": {"name": name, "key": key}}:
                    found[variable["name"]] = f"{name}/{key}, a secret of the test"
                case other:
                    message = f"the test does not know {other}"
                    raise ValueError(message)
        return found

    def start(self) -> None:
        """Starts the pod with a new address, as after each restart."""
        for volume in self.cluster.template.get("volumes", []):
            if "emptyDir" in volume:
                shutil.rmtree(self.volumes[volume["name"]])
                self.volumes[volume["name"]].mkdir()
                self.volumes[volume["name"]].chmod(0o777)
                continue
            for source in self.cluster.secrets[volume["secret"]["secretName"]]:
                file = self.volumes[volume["name"]] / source.name
                shutil.copyfile(source, file)
                os.chown(file, 0, self.cluster.template["securityContext"]["fsGroup"])
                file.chmod(volume["secret"]["defaultMode"])
        service = self.cluster.set["spec"]["serviceName"]
        names = [f"{self.name}.{service}.default.svc.cluster.local", f"{self.name}.{service}"]
        # Without that, a pod gets its name when it is ready, which it cannot become.
        has_name = self.cluster.one("Service", service)["spec"].get("publishNotReadyAddresses")
        self.cluster.network.connect(self.container, *(names if has_name else []))
        self.is_stopping = self.is_ready = False
        self.container.start()
        self.probing = threading.Thread(target=self.keep_probing, daemon=True)
        self.probing.start()

    def stop(self) -> int:
        """Deletes the pod, and returns the exit status. It must end within its grace period."""
        self.is_stopping = True
        self.probing.join()
        self.is_ready = False
        return self.container.stop(self.cluster.template["terminationGracePeriodSeconds"])

    def keep_probing(self) -> None:
        """Probes the container at the pace of the manifest, until the pod is stopped."""
        pending = ["startupProbe"]
        due, failures = dict.fromkeys(pending, 0.0), dict.fromkeys(pending, 0)
        while not self.is_stopping:
            time.sleep(0.05)
            if self.container.has_ended():
                self.is_ready = False
                self.restarts += 1
                time.sleep(BACKOFF)
                self.container.start()
                pending, due, failures = ["startupProbe"], {}, {}
            for name in [name for name in pending if due.get(name, 0) <= time.monotonic()]:
                probe = self.spec[name]
                due[name] = time.monotonic() + probe["periodSeconds"]
                succeeds = self.succeeds(probe)
                failures[name] = 0 if succeeds else failures.get(name, 0) + 1
                has_failed = failures[name] >= probe["failureThreshold"]
                if name == "readinessProbe":
                    self.is_ready = succeeds or (self.is_ready and not has_failed)
                elif has_failed and self.container.process:
                    self.container.process.kill()
                elif name == "startupProbe" and succeeds:
                    pending = ["readinessProbe", "livenessProbe"]

    def succeeds(self, probe: Manifest) -> bool:
        """Runs a probe once."""
        [kind] = probe.keys() & {"exec", "httpGet", "tcpSocket"}
        action, address = probe[kind], self.container.address
        if kind == "exec":
            return self.container.execute(*action["command"]).returncode == 0
        [port] = [one["containerPort"] for one in self.spec["ports"] if one["name"] == action["port"]]
        if kind == "tcpSocket":
            with socket.socket() as connection:
                connection.settimeout(probe["timeoutSeconds"])
                return connection.connect_ex((address, port)) == 0
        url = f"{action.get('scheme', 'HTTP').lower()}://{address}:{port}{action['path']}"
        return 200 <= answer(url, seconds=probe["timeoutSeconds"], tls=PROBE_TLS)[0] < 400

    def wait_ready(self, seconds: float = 60) -> float:
        """Waits until the pod is ready, and returns how long that took."""
        began = time.monotonic()
        while not self.is_ready:
            passed = time.monotonic() - began
            assert passed < seconds, f"{self.name} is not ready after {passed:.0f} s:\n{self.container.printed()}"
            time.sleep(0.05)
        return time.monotonic() - began


def kustomize(source: Path, directory: Path, *patches: str) -> Path:
    """Returns a file with the manifests of `kubectl apply -k`, with only these patches uncommented."""
    kustomization = shutil.copytree(source, directory / "kubernetes") / "kustomization.yaml"
    text = kustomization.read_text().replace("  - path", "  # - path")
    for patch in patches:
        line = f"- path: patches/{patch}.yaml"
        assert line in text
        text = text.replace(f"# {line}", line)
    kustomization.write_text(text)
    manifests = directory / "manifests.yaml"
    manifests.write_text(run("kubectl", "kustomize", kustomization.parent))
    return manifests


def expand(text: str, environment: dict[str, str]) -> str:
    """Puts in the variables, as Kubernetes does: $(NAME)."""
    return re.sub(r"\$\((\w+)\)", lambda found: environment[found[1]], text)
