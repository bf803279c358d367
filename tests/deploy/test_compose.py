"""Runs the services of deploy/docker/compose.yaml, as `docker-compose config` prints them."""

import json
import shutil
import urllib.parse
import urllib.request
from pathlib import Path

from containers import ROOT, Container, EngineTest, Image, run, wait_for


class Compose(EngineTest):
    def setUp(self):
        super().setUp()
        file = ROOT / "deploy/docker/compose.yaml"
        text = run("docker-compose", "-f", file, "--profile=monitoring", "config", "--format=json")
        self.services = json.loads(text.replace("$$", "$"))["services"]
        self.image = Image.read()

    def create(self, name, image):
        service, mounts = self.services[name], {}
        for volume in service["volumes"]:
            source = Path(volume["source"])
            if volume["type"] == "volume":
                source = self.engine.volume(volume["source"], self.image.user)
            mounts[volume["target"]] = (source, volume.get("read_only", False))
        if name == "prometheus":
            # Its image declares this volume.
            mounts["/prometheus"] = (self.engine.volume(name, image.user), False)
        environment, read_only = service.get("environment", {}), service.get("read_only", False)
        return Container(self.engine, name, image, environment, mounts, read_only)

    def query(self, expression):
        url = f"http://{self.engine.addresses['prometheus']}:9090/api/v1/query?"
        url += urllib.parse.urlencode({"query": expression})
        with urllib.request.urlopen(url, timeout=30) as response:
            return [series["metric"] for series in json.load(response)["data"]["result"]]

    def alerts(self):
        return {(it["alertname"], it.get("node_zone")) for it in self.query("ALERTS")}

    def test_three_zones_serve_and_prometheus_sees_one_fail(self):
        setup = self.create("setup", self.image)
        setup.run(*self.services["setup"]["entrypoint"])
        secrets = setup.run("sh", "-c", "sha256sum /etc/anchorhold/*")
        setup.run(*self.services["setup"]["entrypoint"])
        self.assertEqual(setup.run("sh", "-c", "sha256sum /etc/anchorhold/*"), secrets)
        self.assertNotIn("ca.key", secrets)

        nodes = a, b, c = [self.create(name, self.image) for name in "abc"]
        for node in nodes:
            node.start(self.services[node.host]["entrypoint"])
        image = Image("65534:65534", "/", {"/usr/bin/prometheus": Path(shutil.which("prometheus"))})
        prometheus = self.create("prometheus", image)
        prometheus.start(["prometheus", *self.services["prometheus"]["command"]])
        for node in nodes:
            check = self.services[node.host]["healthcheck"]["test"][1:]
            wait_for(f"{node.host} to be healthy", lambda n=node, c=check: n.run(*c))
        wait_for("a healthy cluster", lambda: a.ask("cluster", "status", "--check"))
        self.assertEqual(sorted(node["zone"] for node in a.ask("node", "list")), ["a", "b", "c"])
        key = a.ask("account", "create", "app")["api_key"]
        a.ask("account", "quota", "set", "app", "--anchors=10")
        put = ("anchor", "put", "--lat=47", "--lon=8", f"--api-key={key}")
        a.ask(*put)
        # Standard input is copied to a temporary file.
        a.run("sh", "-c", f"printf 'lat,lon\\n1,2\\n' | anchorhold import - --api-key={key}")
        self.check_published_port(b, put)
        self.check_dashboard()

        a.process.kill()
        c.ask(*put)
        # One slow scrape makes the alert of another zone pending for a moment.
        wait_for("the alert for zone a alone", lambda: self.lost_zones() == {"a"})

        # With the first node's disk lost, `up` asks for no second cluster.
        data = self.engine.volume("data-a", self.image.user) / "data"
        shutil.rmtree(data)
        setup.run(*self.services["setup"]["entrypoint"])
        self.assertFalse(data.exists())
        self.assertNotIn("NEW_CLUSTER", self.services["a"]["environment"])

    def test_up_neither_pulls_the_image_nor_builds_it_again(self):
        for name in ("setup", "a", "b", "c"):
            self.assertEqual(self.services[name]["pull_policy"], "never")

    def test_the_nodes_share_the_memory_of_one_machine(self):
        for name in "abc":
            entrypoint = self.services[name]["entrypoint"]
            self.assertIn("--set=disk.state_cache_bytes_max=67108864", entrypoint)

    def lost_zones(self):
        return {zone for name, zone in self.alerts() if name == "AnchorholdZoneLost"}

    def check_published_port(self, node, put):
        """The Docker host knows a node as localhost, and none of the names that it advertises."""
        hosts = self.engine.directory / "docker-host"
        hosts.write_text(f"{node.address} localhost\n")
        secrets = self.engine.volume("secrets", self.image.user)
        mounts = {"/etc/hosts": (hosts, True), "/etc/anchorhold": (secrets, True)}
        mounts["/out"] = (self.engine.volume("out", self.image.user), False)
        host = Container(self.engine, "host", self.image, {}, mounts, read_only=True)
        port = self.services[node.host]["ports"][0]["target"]
        access = f"--endpoint=localhost:{port}", "--ca-file=/etc/anchorhold/ca.crt"
        host.ask(*put, *access)
        # Commands that need this very node ask it at the endpoint too.
        host.environment["ANCHORHOLD_ADMIN_KEY_FILE"] = "/etc/anchorhold/admin.key"
        line = "debug", "log", "ls", f"--node={node.host}:{port}", "--timeout=30s"
        self.assertTrue(host.ask(*line, *access))
        parts = host.ask("debug", "bundle", "/out/bundle.tar.gz", *access, "--timeout=30s")["parts"]
        own = [Path(it).name for it in parts if it.startswith("nodes/")]
        self.assertEqual(own, ["cluster.json", "log.json"])

    def check_dashboard(self):
        """Every panel has data, but for those of paired regions, backups and hosting."""
        dashboard = json.loads((ROOT / "deploy/grafana/anchorhold.json").read_text())
        for target in (it for panel in dashboard["panels"] for it in panel.get("targets", [])):
            query = target["expr"].replace("$job", "anchorhold").replace("$__rate_interval", "1m")
            if any(it in query for it in ("anchorhold_region_", "anchorhold_backup_", "method=~")):
                self.assertEqual(self.query(query), [])
            else:
                wait_for(query, lambda query=query: self.query(query))
