"""Runs Helm on the bundled chart."""

import json
import os
import subprocess
import tempfile

import yaml

from tests.servers import REPOSITORY, require_tool

CHART = str(REPOSITORY / "deploy" / "chart")
NAMESPACE = "stores"
RELEASE = "trimaran"
POSTGRESQL = {"backend": "postgresql", "postgresql": {"secretName": "database"}}
#: Every feature that reads a Secret.
SECURED = {
    "tls": {
        "client": {"secretName": "server-tls", "requireClientCertificate": True},
        "peer": {"secretName": "peer-tls"},
    },
    "encryption": {"secretName": "encryption"},
    "jwt": {"secretName": "jwt"},
    "backup": {
        "enabled": True,
        "url": "s3://backups/cluster/",
        "keep": 2,
        "envSecretName": "s3",
        "clientCertificateSecretName": "backup-tls",
    },
}


class HelmError(Exception):
    pass


def helm(*arguments, values, kubeconfig=os.devnull):
    """Returns Helm's output. It sees no cluster but that of `kubeconfig`, and none of the user's settings."""
    with tempfile.TemporaryDirectory() as home:
        done = subprocess.run(
            [require_tool("helm"), *arguments, "--namespace", NAMESPACE, "--values", "-"],
            input=json.dumps({"image": {"repository": "trimaran"}, **values}),
            env={"HOME": home, "KUBECONFIG": str(kubeconfig)},
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
    if done.returncode:
        raise HelmError(done.stdout + done.stderr)
    return done.stdout


def render(values, release=RELEASE):
    return [each for each in yaml.safe_load_all(helm("template", release, CHART, values=values)) if each]


def only(manifests, *kinds):
    (found,) = [each for each in manifests if each["kind"] in kinds]
    return found


def pod_template(manifest):
    spec = manifest["spec"]
    return (spec["jobTemplate"]["spec"] if manifest["kind"] == "CronJob" else spec)["template"]
