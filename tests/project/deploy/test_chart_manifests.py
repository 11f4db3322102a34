"""The chart's manifests, checked by Helm and by a real kube-apiserver."""

import json
import re
import tomllib
from pathlib import Path

import pytest
import yaml

from tests.project.deploy.apiserver import ApiError, running_apiserver
from tests.project.deploy.helm import (
    CHART,
    NAMESPACE,
    POSTGRESQL,
    RELEASE,
    SECURED,
    HelmError,
    helm,
    only,
    pod_template,
    render,
)
from tests.project.deploy.prometheus import MONITORING
from tests.servers import REPOSITORY

pytestmark = pytest.mark.long

CONTINUOUS = {"url": "s3://backups/archive/", "interval": "5s", "retention": "1d12h", "snapshotInterval": "6h"}
CUSTOMIZED = {
    "image": {"repository": "registry:5000/trimaran", "tag": "1", "pullSecrets": [{"name": "registry"}]},
    "antiAffinity": "preferred",
    "raft": {"storageClass": "fast", "removeDeadMembersAfter": "1h30m"},
    "extraEnv": [{"name": "TRIMARAN_LOG_LEVEL", "value": "debug"}],
    "nodeSelector": {"disk": "ssd"},
    "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway"}],
    "podAnnotations": {"team": "platform"},
    "priorityClassName": "system-cluster-critical",
    "monitoring": {"dashboard": True},
    "config": 'authorization = "policy"\npolicy-file = "/etc/trimaran/config/policy.toml"\n',
    "files": {"policy.toml": "[roles.all]\nanonymous = true\n"},
    "extraVolumes": [{"name": "audit", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "audit", "mountPath": "/var/log/trimaran"}],
    "podLabels": {"team": "platform"},
    "serviceAccount": {"create": True, "annotations": {"role": "store"}},
    "networkPolicy": {
        "enabled": True,
        "clients": [{"podSelector": {"matchLabels": {"app": "patroni"}}}],
        "metrics": [{"namespaceSelector": {"matchLabels": {"name": "monitoring"}}}],
    },
    "tls": SECURED["tls"] | {"client": SECURED["tls"]["client"] | {"caSecretName": "client-ca"}},
    "backup": SECURED["backup"] | {"caSecretName": "s3-ca", "continuous": CONTINUOUS},
}
RECOVERY = {"recovery": {"survivor": "trimaran-1", "id": "first"}}
RESTORE = {"restore": {"url": "s3://backups/cluster/"}}
VARIANTS = {
    "default": {},
    "single": {"replicas": 1},
    "raft-with-everything": SECURED | CUSTOMIZED,
    "restore": SECURED | CUSTOMIZED | RESTORE,
    "openshift": {"openshift": True},
    "postgresql": POSTGRESQL,
    "postgresql-with-everything": POSTGRESQL | SECURED | CUSTOMIZED,
}


@pytest.fixture(scope="module")
def api(tmp_path_factory):
    """Its namespace enforces the strictest Pod Security Standard."""
    with running_apiserver(tmp_path_factory.mktemp("apiserver")) as server:
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        server.request("/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        for name in ("default", "pods"):
            server.create(NAMESPACE, {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}})
        yield server


def pod_of(workload):
    spec = pod_template(workload)["spec"]
    claims = [claim["metadata"]["name"] for claim in workload["spec"].get("volumeClaimTemplates", [])]
    volumes = spec["volumes"] + [{"name": name, "persistentVolumeClaim": {"claimName": name}} for name in claims]
    if "serviceAccountName" in spec:
        spec = spec | {"serviceAccountName": "pods"}  # a dry run does not create the chart's account
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}, "spec": spec | {"volumes": volumes}}


@pytest.mark.parametrize("variant", VARIANTS)
def test_the_chart_passes_lint_and_a_server_side_dry_run(api, variant):
    helm("lint", "--strict", CHART, values=VARIANTS[variant])
    # Helm allows 53 characters in a release's name.
    for manifest in render(VARIANTS[variant], release="x" * 53):
        api.create(NAMESPACE, manifest, dry_run=True)
        if manifest["kind"] in ("StatefulSet", "Deployment", "CronJob", "Job"):
            api.create(NAMESPACE, pod_of(manifest), dry_run=True)
            assert pod_template(manifest)["spec"]["containers"][0]["securityContext"]["readOnlyRootFilesystem"]


def test_the_dry_run_rejects_a_pod_that_may_run_as_root(api):
    manifests = render({"podSecurityContext": {"runAsNonRoot": False}})
    with pytest.raises(ApiError, match="violates PodSecurity"):
        api.create(NAMESPACE, pod_of(only(manifests, "StatefulSet")), dry_run=True)


def test_an_upgrade_that_would_lose_the_quorum_is_refused(api):
    def scale(replicas):
        helm("upgrade", "--install", RELEASE, CHART, values={"replicas": replicas}, kubeconfig=api.kubeconfig)
        stored = json.loads(api.request(f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{RELEASE}"))
        assert stored["spec"]["replicas"] == replicas

    scale(7)
    with pytest.raises(HelmError, match="cannot scale from 7 to 3 members"):
        scale(3)
    scale(5)
    scale(3)
    with pytest.raises(HelmError, match="cannot scale from 3 to 2 members"):
        scale(2)


def test_a_recovery_cannot_start_while_the_cluster_has_a_quorum(api):
    path = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/trimaran-lost"

    def recover(recovery_id):
        values = {"recovery": {"survivor": "trimaran-lost-1", "id": recovery_id}}
        helm("upgrade", "trimaran-lost", CHART, values=values, kubeconfig=api.kubeconfig)

    helm("install", "trimaran-lost", CHART, values={}, kubeconfig=api.kubeconfig)
    recover("first")
    stored = json.loads(api.request(path))
    api.create(NAMESPACE, pod_of(stored), dry_run=True)
    api.request(f"{path}/status", stored | {"status": {"replicas": 3, "readyReplicas": 1}}, "PUT")
    recover("first")
    with pytest.raises(HelmError, match="the cluster has a quorum"):
        recover("second")


def test_a_restore_keeps_its_claim_and_never_touches_an_existing_cluster(api):
    def run(command, values):
        helm(command, "restored", CHART, values=values, kubeconfig=api.kubeconfig)
        path = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/restored-trimaran"
        return json.loads(api.request(path))["spec"]["replicas"]

    assert run("install", RESTORE) == 0
    job = f"/apis/batch/v1/namespaces/{NAMESPACE}/jobs/restored-trimaran-restore"
    for status in ({"failed": 1}, {"failed": 1, "succeeded": 1}):
        with pytest.raises(HelmError, match="job/restored-trimaran-restore has not succeeded"):
            run("upgrade", {})
        api.request(f"{job}/status", json.loads(api.request(job)) | {"status": status}, "PUT")
    assert run("upgrade", {}) == 3
    claim = json.loads(api.request(f"/api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims/data-restored-trimaran-0"))
    assert "deletionTimestamp" not in claim["metadata"]
    with pytest.raises(HelmError, match="applies only to installing"):
        run("upgrade", RESTORE)
    # This release's resources have the same names.
    with pytest.raises(HelmError, match="the claim data-restored-trimaran-0 belongs to the old cluster"):
        helm("install", "restored-trimaran", CHART, values=RESTORE, kubeconfig=api.kubeconfig)


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"image": {}}, "image.repository is required"),
        ({"backend": "postgresql"}, "postgresql.secretName is required"),
        ({"image": {"repository": "registry:5000/trimaran:0.2.0"}}, "must not include a tag"),
        ({"postgresql": {"secretName": "database"}}, "needs backend=postgresql"),
        ({"raft": {"removeDeadMembersAfter": "5min"}}, "removeDeadMembersAfter"),
        ({"monitoring": {"labels": {"scrape": True}}}, "scrape"),
        ({"extraArgs": ["--log-level=debug", "--force-new-cluster"]}, "needs replicas=1"),
        ({"recovery": {"survivor": "trimaran-3", "id": "first"}}, "must be one of the pods"),
        ({"recovery": {"survivor": "trimaran-1"}}, "recovery.id is required"),
        ({"recovery": {"survivor": "trimaran-1", "id": "a b"}}, "recovery.id"),
        (RECOVERY | POSTGRESQL, "only to the raft backend"),
        ({"backup": {"continuous": {"url": "s3://b/p/"}}, "restore": {"url": "s3://b/p"}}, "add --adopt"),
        (RECOVERY | RESTORE, "not together with restore.url"),
        ({"config": 'listen-client-urls = "https://0.0.0.0:2379"'}, "must not set listen-client-urls"),
        ({"config": "snapshot-count = 9\n  client_cert_auth = true"}, "must not set client-cert-auth"),
        ({"config": "force-new-cluster = true"}, "must not set force-new-cluster"),
        ({"config": "[members.one]"}, "must not set members"),
        (SECURED | {"config": 'wrappers = "mine"'}, "must not set wrappers"),
        ({"files": {"trimaran.toml": ""}}, "use config"),
        ({"podLabels": {"app.kubernetes.io/component": "db"}}, "podLabels must not set"),
        ({"tls": {"client": {"caSecretName": "ca"}}}, "needs tls.client.requireClientCertificate"),
        ({"backend": "mysql"}, "backend"),
        ({"replicaCount": 5}, "replicaCount"),
        ({"backup": {"enabled": True}}, "backup.url is required"),
        ({"backup": {"continuous": {"retention": "7d"}}}, "retention needs backup.continuous.url"),
        ({"backup": {"continuous": CONTINUOUS | {"retention": "a week"}}}, "retention"),
        ({"backup": {"continuous": {"url": "/var/lib/trimaran/archive"}}}, "must be in extraVolumeMounts"),
        (
            CUSTOMIZED | {"backup": {"continuous": {"url": "/var/log/trimaran2"}}, "tls": {}},
            "must be in extraVolumeMounts",
        ),
        ({"backup": {"enabled": True, "url": CONTINUOUS["url"], "continuous": CONTINUOUS}}, "their own prefix"),
        ({"backup": {"continuous": CONTINUOUS}, "config": 'backup-key-file = "k"'}, "must not set backup-key-file"),
        ({"tls": {"client": {"requireClientCertificate": True}}}, "needs tls.client.secretName"),
        (SECURED | {"backup": {"enabled": True, "url": "s3://b/"}}, "clientCertificateSecretName is required"),
    ],
)
def test_invalid_values_are_reported(values, message):
    with pytest.raises(HelmError, match=message):
        render(values)


def test_selectors_match_members_but_not_backup_pods():
    manifests = render(SECURED | {"monitoring": {"podMonitor": True}})
    member, backup = (pod_template(only(manifests, kind))["metadata"]["labels"] for kind in ("StatefulSet", "CronJob"))
    selectors = [each["spec"]["selector"] for each in manifests if "selector" in each["spec"]]
    assert len(selectors) == 5
    for selector in selectors:
        wanted = selector.get("matchLabels", selector).items()
        assert wanted <= member.items()
        assert not wanted <= backup.items()


def test_values_reused_from_a_chart_without_the_newer_ones_render_the_same():
    """`helm upgrade --reuse-values` omits the new chart's defaults, as null does."""
    newer = "config files extraVolumes extraVolumeMounts recovery serviceAccount podLabels openshift"
    assert render(SECURED | dict.fromkeys(newer.split())) == render(SECURED)
    assert render(SECURED | {"networkPolicy": None}) == render(SECURED | {"networkPolicy": {"enabled": False}})
    assert render(SECURED | {"backup": SECURED["backup"] | {"continuous": None}}) == render(SECURED)


def test_members_get_the_s3_credentials_only_for_continuous_backup_to_s3():
    def member(continuous):
        values = CUSTOMIZED | {"backup": CUSTOMIZED["backup"] | {"continuous": continuous}}
        return pod_template(only(render(values), "StatefulSet"))["spec"]["containers"][0]

    assert member(CONTINUOUS)["envFrom"] == [{"secretRef": {"name": "s3"}}]
    assert [each for each in member(CONTINUOUS)["args"] if each.startswith("--backup")] == [
        "--backup-url=s3://backups/archive/",
        "--backup-interval=5s",
        "--backup-retention=1d12h",
        "--backup-snapshot-interval=6h",
    ]
    for continuous in ({}, {"url": "/var/log/trimaran"}):
        assert "envFrom" not in member(continuous)
        assert "s3-ca" not in json.dumps(member(continuous))


def test_a_plugins_option_in_config_may_have_the_name_of_a_reserved_setting():
    config = '[plugins.transport.nacl]\nkey_file = "/keys/nacl.key"\n'
    assert only(render({"config": config}), "ConfigMap")["data"] == {"trimaran.toml": config}


def test_a_changed_file_restarts_the_members():
    first, second = (pod_template(only(render({"files": {"a": text}}), "StatefulSet")) for text in "12")
    assert first != second


def test_members_and_jobs_get_the_labels_the_account_and_no_fixed_ids_on_openshift():
    values = SECURED | CUSTOMIZED | {"openshift": True}
    manifests = render(values)
    account = only(manifests, "ServiceAccount")["metadata"]
    assert account["annotations"] == {"role": "store"}
    for workload in (only(manifests, "StatefulSet"), only(manifests, "CronJob"), only(render(values | RESTORE), "Job")):
        pod = pod_template(workload)
        assert pod["metadata"]["labels"]["team"] == "platform"
        assert pod["spec"]["serviceAccountName"] == account["name"]
        assert pod["spec"]["securityContext"].keys() == {"runAsNonRoot", "fsGroupChangePolicy", "seccompProfile"}


@pytest.mark.parametrize(
    ("values", "kind", "variable"),
    [
        (SECURED | {"backup": SECURED["backup"] | {"caSecretName": "ca"}}, "CronJob", "AWS_CA_BUNDLE"),
        (RESTORE | {"backup": {"caSecretName": "ca"}}, "Job", "AWS_CA_BUNDLE"),
        ({"backup": {"continuous": CONTINUOUS, "caSecretName": "ca"}}, "StatefulSet", "AWS_CA_BUNDLE"),
        (POSTGRESQL | {"postgresql": {"secretName": "db", "caSecretName": "ca"}}, "Deployment", "PGSSLROOTCERT"),
    ],
)
def test_a_private_ca_is_mounted_without_its_key_where_its_variable_points(values, kind, variable):
    spec = pod_template(only(render(values), kind))["spec"]
    (container,) = spec["containers"]
    (path,) = [Path(each["value"]) for each in container["env"] if each["name"] == variable]
    (name,) = [each["name"] for each in container["volumeMounts"] if Path(each["mountPath"]) == path.parent]
    (secret,) = [each["secret"] for each in spec["volumes"] if each["name"] == name]
    assert secret == {"secretName": "ca", "items": [{"key": "ca.crt", "path": path.name}]}


def test_the_network_policy_admits_only_the_release_and_the_listed_peers():
    everyone, namespace = {"everyone": True}, {"podSelector": {}}

    def admitted(policy):
        """{port: the names of the release's pods that are admitted, and the other peers}"""
        manifests = render(SECURED | {"networkPolicy": policy})
        pods = {kind: pod_template(only(manifests, kind))["metadata"]["labels"] for kind in ("StatefulSet", "CronJob")}

        def selected(peer):
            wanted = peer.get("podSelector", {}).get("matchLabels")
            return [kind for kind, labels in pods.items() if wanted and wanted.items() <= labels.items()] or [peer]

        spec = only(manifests, "NetworkPolicy")["spec"]
        assert selected(spec) == ["StatefulSet"]
        return {
            port["port"]: [each for peer in rule.get("from") or [everyone] for each in selected(peer)]
            for rule in spec["ingress"]
            for port in rule["ports"]
        }

    assert admitted({}) == {2379: ["StatefulSet", "CronJob", namespace], 2380: ["StatefulSet"], 2381: [everyone]}
    assert admitted({"clients": [], "metrics": []}) == {2379: ["StatefulSet", "CronJob"], 2380: ["StatefulSet"]}
    assert admitted({"istioAmbient": True})[15008] == ["StatefulSet", "CronJob", namespace]
    closed = admitted({"istioAmbient": True, "clients": [], "metrics": []})
    assert closed[15008] == ["StatefulSet", "CronJob"]
    assert {"ipBlock": {"cidr": "169.254.7.127/32"}} in closed[2381]
    policy = CUSTOMIZED["networkPolicy"]
    assert admitted(policy) == {
        2379: ["StatefulSet", "CronJob", *policy["clients"]],
        2380: ["StatefulSet"],
        2381: policy["metrics"],
    }


@pytest.mark.parametrize(
    ("policy", "words"),
    [
        ({}, f"only pods in the namespace {NAMESPACE}"),
        (CUSTOMIZED["networkPolicy"], '{"app":"patroni"}'),
        ({"enabled": False}, "has no NetworkPolicy"),
    ],
)
def test_the_notes_say_who_is_admitted(policy, words):
    output = helm("install", RELEASE, CHART, "--dry-run=client", values={"networkPolicy": policy})
    assert words in output.partition("NOTES:")[2]


@pytest.mark.parametrize("name", ["README.md", "Containerfile"])
def test_the_documented_command_publishes_the_port_on_loopback(name):
    assert re.findall(r" -p (\S+)", (REPOSITORY / "deploy" / name).read_text()) == ["127.0.0.1:2379:2379"]


def test_a_spread_constraint_selects_the_members_unless_it_has_a_selector():
    (plain,) = CUSTOMIZED["topologySpreadConstraints"]
    custom = plain | {"topologyKey": "rack", "labelSelector": {"matchLabels": {"team": "platform"}}}
    workload = only(render({"topologySpreadConstraints": [plain, custom]}), "StatefulSet")
    constraints = pod_template(workload)["spec"]["topologySpreadConstraints"]
    assert constraints == [plain | {"labelSelector": workload["spec"]["selector"]}, custom]


def test_monitoring_resources_hold_the_bundled_files_and_select_the_release():
    manifests = render({"monitoring": {"podMonitor": True, "prometheusRule": True, "dashboard": True}})
    (endpoint,) = only(manifests, "PodMonitor")["spec"]["podMetricsEndpoints"]
    (job,) = [each["replacement"] for each in endpoint["relabelings"] if each["targetLabel"] == "job"]
    rules = only(manifests, "PrometheusRule")["spec"]
    assert rules == yaml.safe_load((MONITORING / "alerts.yml").read_text().replace('=~".*trimaran.*"', f'="{job}"'))
    assert all(f'job="{job}"' in rule["expr"] for group in rules["groups"] for rule in group["rules"])
    dashboard = only(manifests, "ConfigMap")["data"]["trimaran.json"]
    assert json.loads(dashboard) == json.loads((MONITORING / "dashboard.json").read_text())


def test_the_default_image_tag_is_the_version_of_the_package():
    version = tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["version"]
    assert yaml.safe_load(Path(CHART, "Chart.yaml").read_text())["appVersion"] == version


def test_pod_creates_the_folder_of_a_local_backup():
    def pod(url):
        values = CUSTOMIZED | {"backup": {"continuous": {"url": url}}, "tls": {}}
        return pod_template(only(render(values), "StatefulSet"))["spec"]

    (creating,) = pod("/var/log/trimaran/prod")["initContainers"]
    assert creating["command"] == ["mkdir", "-p", "/var/log/trimaran/prod"]
    assert creating["volumeMounts"] == CUSTOMIZED["extraVolumeMounts"]
    assert "initContainers" not in pod("s3://backups/archive/")
