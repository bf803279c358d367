"""Checks the alert rules and the dashboard with promtool, and against running nodes."""

import json
import os
import re
import ssl
import subprocess
import tempfile
import unittest
import urllib.request
from collections import defaultdict
from pathlib import Path

import yaml
from containers import ROOT, run, wait_for

PROMETHEUS = ROOT / "deploy/prometheus"
GROUPS = yaml.safe_load((PROMETHEUS / "alerts.yml").read_text())["groups"]
RULES = [rule for group in GROUPS for rule in group["rules"]]
DASHBOARD = json.loads((ROOT / "deploy/grafana/anchorhold.json").read_text())
# A metric's name, and its labels or matchers.
SERIES = re.compile(r"\b((?:anchorhold|process)_\w+)(?:\{([^}]*)\})?")
LABEL = re.compile(r'(\w+)(?:=~?|!=|!~)"')
# For each fault: the series of the nodes that are left, and the values of panels. None is no data.
FAULTS: dict[str, tuple[dict[str, float], dict[str, float | None]]] = {
    "a lost zone": (
        {"up": 1, "anchorhold_cluster_health": 1, "anchorhold_shards_without_quorum": 0},
        {"Cluster health": 1, "Shards without quorum": 0},
    ),
    "a lost quorum": (
        {"up": 1, "anchorhold_shards_without_quorum": 3},
        {"Cluster health": 2, "Shards without quorum": 3},
    ),
    "a lost serving region": (
        {"anchorhold_region_shards_without_copy": 0, "anchorhold_region_sync_lag_seconds": 90},
        {"Lag of paired regions": 90},
    ),
    "a lost copy": ({"anchorhold_region_shards_without_copy": 4}, {"Lag of paired regions": -1}),
    "all nodes down": ({"up": 0}, {"Cluster health": 2, "Shards without quorum": None}),
    "all nodes starting": ({"up": 1}, {"Cluster health": None, "Shards without quorum": None}),
}


class Dashboard(unittest.TestCase):
    def test_no_tile_is_green_without_data(self) -> None:
        # Grafana gives a tile without data the colour of its first step.
        for tile in (it for it in DASHBOARD["panels"] if it["type"] == "stat"):
            steps = tile["fieldConfig"]["defaults"]["thresholds"]["steps"]
            self.assertEqual(steps[0]["color"], "text", tile["title"])

    def test_the_panels_show_each_fault(self) -> None:
        panels = {it["title"]: it for it in DASHBOARD["panels"]}
        tests = []
        for name, (series, shown) in FAULTS.items():
            given = [{"series": f'{it}{{job="$job"}}', "values": str(series[it])} for it in series]
            checks = [
                {
                    "expr": panels[title]["targets"][0]["expr"],
                    "exp_samples": [] if value is None else [{"labels": "{}", "value": value}],
                }
                for title, value in shown.items()
            ]
            tests.append(
                {"name": name, "interval": "1m", "input_series": given, "promql_expr_test": checks}
            )
        path = Path(self.enterContext(tempfile.TemporaryDirectory())) / "panels.yml"
        path.write_text(yaml.safe_dump({"tests": tests}))
        run("promtool", "test", "rules", path)


class Monitoring(unittest.TestCase):
    def test_promtool_accepts_the_rules_and_each_fires_in_a_test(self):
        run("promtool", "check", "config", "--syntax-only", PROMETHEUS / "compose.yml")
        run("promtool", "check", "rules", PROMETHEUS / "alerts.yml")
        run("promtool", "test", "rules", PROMETHEUS / "alerts.test.yml")
        tested = re.findall(r'alertname="(\w+)"', (PROMETHEUS / "alerts.test.yml").read_text())
        self.assertEqual(set(tested), {rule["alert"] for rule in RULES})

    def test_each_critical_rule_has_a_test_in_which_it_has_data_and_must_not_fire(self):
        tests = yaml.safe_load((PROMETHEUS / "alerts.test.yml").read_text())["tests"]
        for rule in (it for it in RULES if it["labels"]["severity"] == "critical"):
            metric = re.search(r"anchorhold_\w+|up(?=\{)", rule["expr"])[0]
            checks = [
                str(check["exp_samples"])
                for test in tests
                if any(it["series"].startswith(metric + "{") for it in test["input_series"])
                for check in test["promql_expr_test"]
            ]
            self.assertTrue(any(rule["alert"] not in it for it in checks), rule["alert"])

    def test_each_rule_has_a_remedy_and_a_section_of_the_manual(self):
        manual = (ROOT / "docs/operate/monitoring.md").read_text()
        for rule in RULES:
            self.assertTrue(rule["annotations"]["remedy"])
            self.assertIn(f"`{rule['alert']}`", manual)
            page, anchor = rule["annotations"]["runbook"].split("#")
            headings = re.findall(r"^#+ (.*)", (ROOT / page).read_text().lower(), re.MULTILINE)
            self.assertIn(anchor, [re.sub(r"[^\w -]", "", it).replace(" ", "-") for it in headings])

    def test_running_nodes_have_every_metric_and_label_of_the_rules_and_panels(self):
        queries = [rule["expr"] for rule in RULES]
        queries += [it["expr"] for panel in DASHBOARD["panels"] for it in panel.get("targets", [])]
        queries += [variable["query"] for variable in DASHBOARD["templating"]["list"]]
        wanted = labels_by_metric("\n".join(queries))
        self.assertIn("anchorhold_region_sync_lag_seconds", wanted)
        demo = self.start_paired_regions()
        context = ssl.create_default_context(cafile=demo["ca_file"])
        urls = [f"https://{node['http_address']}/metrics" for node in demo["nodes"]]
        urls.append(self.start_follower())

        def all_are_served():
            served = labels_by_metric("".join(scrape(url, context) for url in urls))
            missing = [
                name
                for name, labels in wanted.items()
                if name not in served or not labels <= served[name] | {"job"}
            ]
            self.assertEqual(missing, [])
            return True

        wait_for("the metrics", all_are_served)

    def start_paired_regions(self):
        binary = os.environ["ANCHORHOLD_BINARY"]
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        anchors, data, printed = directory / "one.csv", directory / "demo", directory / "demo.json"
        anchors.write_text("lat,lon\n47,8\n")
        self.data = data
        flags = ["--regions=2", "--tls", f"--anchors={anchors}", f"--data-dir={data}", "-ojson"]
        output = self.enterContext(printed.open("w"))
        process = subprocess.Popen([binary, "demo", *flags], stdout=output)
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)
        wait_for("the demo", lambda: printed.read_text().endswith("\n}\n"))
        # Its counter appears with the first comparison.
        shards = json.loads(run(binary, "shard", "list", f"--demo={data}", "-ojson"))
        compare = (binary, "shard", "compare", str(shards[-1]["shard_id"]), f"--demo={data}")
        wait_for("a comparison", lambda: run(*compare))
        # Its gauge appears with the first quota.
        run(binary, "account", "quota", "set", "demo", "--anchors=10", f"--demo={data}")
        return json.loads(printed.read_text())

    def start_follower(self) -> str:
        """Follows the demo, and returns the URL of its metrics."""
        log = self.data.with_name("follow.log")
        command = [os.environ["ANCHORHOLD_BINARY"], "backup", "follow", str(log.with_name("vault"))]
        flags = [f"--demo={self.data}", "--metrics-address=127.0.0.1:0"]
        process = subprocess.Popen([*command, *flags], stderr=self.enterContext(log.open("w")))
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)
        wait_for("the follower", lambda: "/metrics" in log.read_text())
        return str(re.findall(r"http://\S+/metrics", log.read_text())[0])


def scrape(url, context):
    with urllib.request.urlopen(url, timeout=30, context=context) as response:
        return re.sub(r"(?m)^#.*", "", response.read().decode())


def labels_by_metric(text):
    labels = defaultdict(set)
    for name, inside in SERIES.findall(text):
        labels[name] |= set(LABEL.findall(inside))
    return dict(labels)
