"""Does for a rendered chart what Kubernetes' controllers and the kubelet would do, with local processes."""

import http.client
import re
import shutil

from tests.project.deploy.containers import WITHIN_S, Containers
from tests.project.deploy.helm import NAMESPACE, only, pod_template, render


class Release(Containers):
    """`secrets` is {name: {key: text}}."""

    def __init__(self, directory, secrets=None):
        super().__init__(directory, self._pod_at)
        self.secrets = secrets or {}
        self.pods = []
        self._manifests = []
        self._specs = {}

    def apply(self, values):
        """Install or upgrade: scale all at once, then replace outdated pods one by one, from the highest ordinal."""
        self._manifests = render(values)
        workload = only(self._manifests, "StatefulSet", "Deployment")
        spec = pod_template(workload)["spec"]
        before = self.pods
        self.pods = [f"{workload['metadata']['name']}-{n}" for n in range(workload["spec"]["replicas"])]
        for pod in set(before) - set(self.pods):
            self.stop(pod)
        for pod in set(self.pods) - set(before):
            self._start_pod(pod, spec)
        self.wait_all_ready()
        for pod in reversed(self.pods):
            if self._specs[pod] != spec:
                self.stop(pod)
                self._start_pod(pod, spec)
                self._wait_ready(pod)

    def apply_and_delete_pods(self, values):
        """An upgrade without scaling, and then `kubectl delete pod` for all. Does not wait until they are ready."""
        self._manifests = render(values)
        for server in self.running.values():
            server.kill()
        for pod in self.pods:
            self._start_pod(pod, pod_template(only(self._manifests, "StatefulSet"))["spec"])

    def wait_all_ready(self):
        for pod in self.pods:
            self._wait_ready(pod)

    def volume(self, pod):
        return self.directory / "volumes" / f"data-{pod}"

    def destroy(self, pod):
        """The pod and its volume are lost."""
        self.running[pod].kill()
        shutil.rmtree(self.volume(pod))

    def lose_volume(self, pod):
        self.destroy(pod)
        self._start_pod(pod, self._specs[pod])
        self._wait_ready(pod)

    def uninstall_and_delete_claims(self):
        for pod in self.pods:
            self.stop(pod)
        self.pods = []
        shutil.rmtree(self.directory / "volumes")

    def run_job(self):
        job = self._start_pod("job", pod_template(only(self._manifests, "CronJob", "Job"))["spec"])
        assert job.process.wait(WITHIN_S) == 0, job.log_tail()
        self.stop("job")

    def _pod_at(self, host):
        """Resolves only names that the chart's Services would publish."""
        for service in (each for each in self._manifests if each["kind"] == "Service"):
            domain = f"{service['metadata']['name']}.{NAMESPACE}.svc.cluster.local"
            if host == domain:
                return self.pods[0]
            if host.partition(".")[2] == domain:
                assert service["spec"]["clusterIP"] == "None"
                assert service["spec"]["publishNotReadyAddresses"]
                assert only(self._manifests, "StatefulSet")["spec"]["serviceName"] == service["metadata"]["name"]
                return host.partition(".")[0]
        raise AssertionError(f"no Service publishes {host}")

    def _start_pod(self, pod, spec):
        (container,) = spec["containers"]
        environment = self._environment(pod, container)
        command = [_expand(part, environment) for part in container["command"] + container["args"]]
        volumes = {volume["name"]: volume for volume in spec["volumes"]}
        mounts = {}
        for mount in container["volumeMounts"]:
            volume = volumes.get(mount["name"], {})
            # A StatefulSet names its claims TEMPLATE-POD.
            name = volume.get("persistentVolumeClaim", {}).get("claimName", f"{mount['name']}-{pod}")
            path = mounts[mount["mountPath"]] = self.directory / "volumes" / name
            path.mkdir(parents=True, exist_ok=True)
            if secret := volume.get("secret"):
                self._project(secret, self.secrets[secret["secretName"]], path)
        for mount in container["volumeMounts"]:
            if source := volumes.get(mount["name"], {}).get("configMap"):
                (found,) = [each for each in self._manifests if each["metadata"]["name"] == source["name"]]
                content = {key: self.localize(pod, mounts, text) for key, text in found["data"].items()}
                self._project(source, content, mounts[mount["mountPath"]])
        self._specs[pod] = spec
        return self.start(pod, command, environment, mounts)

    def _project(self, volume, content, directory):
        for item in volume.get("items", [{"key": key, "path": key} for key in content]):
            path = directory / item["path"]
            path.unlink(missing_ok=True)
            path.write_text(content[item["key"]])
            path.chmod(volume.get("defaultMode", 0o644))

    def _environment(self, pod, container):
        found = {}
        for source in container.get("envFrom", []):
            found |= self.secrets[source["secretRef"]["name"]]
        for variable in container.get("env", []):
            match variable:
                case {"value": value}:
                    found[variable["name"]] = _expand(value, found)
                case {"valueFrom": {"secretKeyRef": {"name": secret, "key": key}}}:
                    found[variable["name"]] = self.secrets[secret][key]
                case _:
                    assert variable["valueFrom"] == {"fieldRef": {"fieldPath": "metadata.name"}}
                    found[variable["name"]] = pod
        return found

    def _wait_ready(self, pod):
        (container,) = self._specs[pod]["containers"]
        ports = {port["name"]: port["containerPort"] for port in container["ports"]}
        probes = [container[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness")]
        targets = [(self.address(pod, ports[probe["port"]]), probe["path"]) for probe in probes]
        self.wait_until(pod, lambda: all(_probe(*target) for target in targets))


def _expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)


def _probe(address, path):
    connection = http.client.HTTPConnection(address, timeout=5)
    try:
        connection.request("GET", path)
        return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()
