"""Runs a real Prometheus with the rules of docker/monitoring, and evaluates the panels of the Grafana dashboard in it."""

import json
import math
import re
import time
import urllib.parse
import urllib.request
from pathlib import Path

from tests.support.process import Process
from tests.support.waiting import until

MONITORING = Path(__file__).resolve().parents[2] / "docker" / "monitoring"
SHIPPED_TARGETS = '["node-1:8080", "node-2:8080", "node-3:8080"]'
SHORT_TIMES = {"5s": "1s", "10s": "2s", "15s": "2s", "30s": "3s", "1m": "6s", "5m": "15s"}
"""Replacements for the intervals, windows and delays of the shipped files. Thresholds stay as they are."""


class Prometheus(Process):
    """Scrapes the nodes of a cluster, and keeps its files in the cluster's directory. Use it as a context manager."""

    def __init__(self, cluster, times=SHORT_TIMES):
        self._times = times
        self._targets = [f"{node.host}:{node.http_port}" for node in cluster.nodes.values()]
        directory = cluster.directory / "prometheus"
        directory.mkdir()
        settings = self._scaled((MONITORING / "prometheus.yaml").read_text())
        assert SHIPPED_TARGETS in settings
        (directory / "prometheus.yaml").write_text(settings.replace(SHIPPED_TARGETS, json.dumps(self._targets)))
        (directory / "rules.yaml").write_text(self._scaled((MONITORING / "rules.yaml").read_text()))
        [port] = cluster.take_ports(1)
        self._address = f"127.0.0.1:{port}"
        command = ["prometheus", f"--config.file={directory}/prometheus.yaml", f"--storage.tsdb.path={directory}/samples"]
        super().__init__([*command, f"--web.listen-address={self._address}"], directory / "log")

    def _scaled(self, text):
        return re.sub(r"\b\d+[sm]\b", lambda found: self._times.get(found[0], found[0]), text)

    def wait_scraped(self):
        """Waits until Prometheus has scraped every node twice, so that its counters have a rate."""

        def is_scraped():
            assert self.alive, self.log_tail()
            try:
                return len(self.query("sum_over_time(up[1h]) >= 2")) == len(self._targets)
            except OSError:
                return False

        until(is_scraped, "Prometheus scrapes every node", 60)

    def query(self, expression):
        """Returns the labels and the value of each series."""
        url = f"http://{self._address}/api/v1/query?" + urllib.parse.urlencode({"query": expression})
        with urllib.request.urlopen(url, timeout=10) as response:
            found = json.load(response)["data"]["result"]
        return [(series["metric"], float(series["value"][1])) for series in found]

    def firing(self):
        """Returns the labels of the alerts that are firing now."""
        return [labels for labels, _ in self.query('ALERTS{alertstate="firing"}')]

    def fired(self, since):
        """Returns the labels of the alerts that have fired at any time after the Unix timestamp `since`."""
        window_ms = math.ceil(1000 * (time.time() - since))
        return [labels for labels, _ in self.query(f'max_over_time(ALERTS{{alertstate="firing"}}[{window_ms}ms])')]

    def evaluate_for(self, seconds, meanwhile=lambda: None):
        """Waits until the rules have been evaluated for that much longer. Use it to show that an alert stays silent."""
        end = time.time() + seconds

        def is_over():
            meanwhile()
            return self.query(f"timestamp(taskquorum:serving) >= {end}")

        until(is_over, f"the rules are evaluated for {seconds} s", seconds + 30)

    def panel(self, title, interval_s=60):
        """Returns the values that a panel shows now, by legend. `interval_s` is Grafana's rate interval."""
        [panel] = [one for one in json.loads((MONITORING / "dashboard.json").read_text())["panels"] if one["title"] == title]
        shown = {}
        for target in panel["targets"]:
            expression = self._scaled(target["expr"]).replace("$__rate_interval", f"{interval_s}s")
            for labels, value in self.query(re.sub(r"\$(job|tenant|task_type)", ".*", expression)):
                if not math.isnan(value):
                    shown[re.sub(r"{{(\w+)}}", r"{\1}", target["legendFormat"]).format_map(labels)] = value
        return shown
