"""A real Prometheus that scrapes members and evaluates the bundled alert rules, and the queries of the bundled files."""

import json
import math
import re
import urllib.error
import urllib.parse
import urllib.request
from contextlib import contextmanager

import yaml

from tests.servers import REPOSITORY, Server, free_port, require_tool, running
from tests.system.cluster.harness import wait_for

MONITORING = REPOSITORY / "deploy" / "chart" / "monitoring"
JOB = "trimaran"
WITHIN_S = 60
#: A busy test machine can raise these on a healthy cluster.
LOAD_DEPENDENT = {
    "TrimaranEventLoopSlow",
    "TrimaranDiskSlow",
    "TrimaranPeerNetworkSlow",
    "TrimaranDatabaseSlow",
    "TrimaranFrequentLeaderChanges",
    "TrimaranRequestsFailing",
    "TrimaranTaskStalling",
}


def alert_queries(*groups):
    """The expressions of these rule groups, without their thresholds and exceptions."""
    rules = {
        group["name"]: group["rules"] for group in yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"]
    }
    condition = re.compile(r"(.*) (==|>|<) [\d.]+( unless .*)?")
    return [condition.fullmatch(rule["expr"])[1] for name in groups for rule in rules[name]]


def dashboard_queries(*titles):
    """The queries of the panels in these rows, with Grafana's variables filled in."""
    rows = {}
    for panel in json.loads((MONITORING / "dashboard.json").read_text())["panels"]:
        if panel["type"] == "row":
            queries = rows[panel["title"]] = []
        else:
            queries += [target["expr"] for target in panel["targets"]]
    return [query.replace("$job", JOB).replace("$__rate_interval", "1m") for title in titles for query in rows[title]]


class Prometheus(Server):
    def healthy(self):
        try:
            with urllib.request.urlopen(f"{self.url}/-/ready", timeout=WITHIN_S):
                return True
        except urllib.error.HTTPError as error:
            error.close()
            return False
        except OSError:
            return False

    def api(self, path, **parameters):
        url = f"{self.url}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(url, timeout=WITHIN_S) as response:
            return json.load(response)["data"]

    def has_data(self, query):
        return any(not math.isnan(float(each["value"][1])) for each in self.api("query", query=query)["result"])

    def wait_for_data(self, queries, traffic):
        """Call `traffic` until each query has returned a number."""
        for query in queries:
            wait_for(f"data for {query}", lambda query=query: traffic() and self.has_data(query), WITHIN_S)

    def alerts(self):
        """{name: summary} of the alerts whose condition holds. The rules are unmodified, so most are still pending."""
        active = {each["labels"]["alertname"]: each["annotations"]["summary"] for each in self.api("alerts")["alerts"]}
        return {name: summary for name, summary in active.items() if name not in LOAD_DEPENDENT}

    def wait_for_alerts(self, *names, allowing=()):
        """Wait until exactly these alerts are active, apart from those in `allowing`. Returns their summaries."""
        active = {}

        def as_expected():
            nonlocal active
            active = self.alerts()
            return active.keys() - set(allowing) == set(names)

        try:
            wait_for(f"the alerts {names}", as_expected, WITHIN_S)
        except AssertionError as error:
            error.add_note(f"active alerts: {active}")
            raise
        rules = [rule for group in self.api("rules")["groups"] for rule in group["rules"]]
        assert [rule for rule in rules if rule["health"] == "err"] == []
        assert [summary for summary in active.values() if "error expanding" in summary or "<no value>" in summary] == []
        return active


@contextmanager
def scraping(cluster, directory):
    """A Prometheus that scrapes all members of the cluster."""
    targets = [member.address for member in cluster.members.values()]
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"},
        "rule_files": [str(MONITORING / "alerts.yml")],
        "scrape_configs": [{"job_name": JOB, "static_configs": [{"targets": targets}]}],
    }
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    address = f"127.0.0.1:{free_port()}"
    command = [require_tool("prometheus"), "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]
    server = Prometheus("prometheus", [*command, f"--web.listen-address={address}"], f"http://{address}", directory)
    with running(server):
        yield server
