"""Runs the image that `.ci/check-image` has built under podman, as compose.yaml defines it."""

import csv
import ipaddress
import json
import os
import subprocess
import unittest

import yaml
from containers import ROOT, run, wait_for

AIRPORTS = ROOT / "crates/cli/data/airports.csv"
PREFIX = f"anchorhold-test-{os.getpid()}"


def podman(*words):
    return run("podman", *words)


def ask(node, *words):
    return podman("exec", f"{PREFIX}-{node}", "anchorhold", *words)


class Image(unittest.TestCase):
    def setUp(self):
        text = (ROOT / "deploy/docker/compose.yaml").read_text().replace("$$", "$")
        compose = yaml.safe_load(text)
        self.services = compose["services"]
        # podman's name server answers nothing for a minute after a container is killed.
        podman("network", "create", "--internal", "--disable-dns", PREFIX)
        self.addCleanup(podman, "network", "rm", PREFIX)
        subnet = json.loads(podman("network", "inspect", PREFIX))[0]["subnets"][0]["subnet"]
        _gateway, *addresses = ipaddress.ip_network(subnet).hosts()
        self.addresses = dict(zip(self.services, addresses, strict=False))
        for volume in compose["volumes"]:
            podman("volume", "create", f"{PREFIX}-{volume}")
            self.addCleanup(podman, "volume", "rm", f"{PREFIX}-{volume}")

    def start(self, name, *flags):
        service = self.services[name]
        flags += (f"--name={PREFIX}-{name}", f"--network={PREFIX}", f"--ip={self.addresses[name]}")
        flags += ("--dns=none", *(f"--add-host={it}:{self.addresses[it]}" for it in "abc"))
        flags += tuple(f"--volume={PREFIX}-{it}" for it in service["volumes"])
        flags += tuple(f"--env={key}={it}" for key, it in service.get("environment", {}).items())
        flags += tuple(f"--cap-drop={it}" for it in service.get("cap_drop", []))
        if service.get("read_only"):
            # Unlike Docker, podman would mount a writable /tmp.
            flags += ("--read-only", "--read-only-tmpfs=false", "--security-opt=no-new-privileges")
        self.addCleanup(podman, "rm", "--force", "--time=0", f"{PREFIX}-{name}")
        podman("run", *flags, f"--entrypoint={json.dumps(service['entrypoint'])}", service["image"])

    def wait_until_healthy(self):
        for name in "abc":
            check = "exec", f"{PREFIX}-{name}", *self.services[name]["healthcheck"]["test"][1:]
            wait_for(f"{name} to be ready", lambda check=check: podman(*check))
        wait_for("a healthy cluster", lambda: ask("a", "cluster", "status", "--check"))

    def anchors(self, node, key):
        lines = ask(node, "export", "--format=ndjson", key).splitlines()
        anchors = map(json.loads, lines)
        return sorted((it["properties"]["icao"], it["latitude"], it["longitude"]) for it in anchors)

    def test_three_containers_keep_the_demos_anchors_when_one_is_killed(self):
        self.start("setup")
        for name in "abc":
            self.start(name, "--detach")
        self.wait_until_healthy()
        self.assertEqual(podman("exec", f"{PREFIX}-a", "id", "-u"), "6480\n")
        key = f"--api-key={json.loads(ask('a', 'account', 'create', 'app', '-o=json'))['api_key']}"
        line = "podman", "exec", "-i", f"{PREFIX}-a", "anchorhold", "import", "-", key
        subprocess.run(line, input=AIRPORTS.read_bytes(), check=True)
        with AIRPORTS.open(encoding="utf-8") as file:
            rows = csv.DictReader(file)
            expected = [(it["icao"], float(it["latitude"]), float(it["longitude"])) for it in rows]

        podman("kill", f"{PREFIX}-a")
        self.assertEqual(self.anchors("b", key), sorted(expected))
        ask("c", "anchor", "put", "--lat=47", "--lon=8", "--property=icao=new", key)
        expected.append(("new", 47, 8))

        # The container that was killed must serve a quorum with what it has missed.
        podman("start", f"{PREFIX}-a")
        self.wait_until_healthy()
        podman("stop", "--time=30", f"{PREFIX}-b")
        self.assertEqual(podman("inspect", "--format={{.State.ExitCode}}", f"{PREFIX}-b"), "0\n")
        self.assertEqual(self.anchors("a", key), sorted(expected))
