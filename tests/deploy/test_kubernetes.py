"""Runs the pods of deploy/kubernetes, as `kubectl kustomize` prints them."""

import os
import re
import shutil
import ssl
import subprocess
import unittest
import urllib.request

import yaml
from containers import ROOT, Container, EngineTest, Image, run, wait_for

DOMAIN = "anchorhold.anchorhold.svc.cluster.local"
CLIENT_SERVICE = "anchorhold-client.anchorhold.svc.cluster.local"


class Kubernetes(EngineTest):
    def setUp(self):
        super().setUp()
        objects = list(yaml.safe_load_all(run("kubectl", "kustomize", ROOT / "deploy/kubernetes")))
        [self.set] = [it for it in objects if it["kind"] == "StatefulSet"]
        self.pod = self.set["spec"]["template"]["spec"]
        [self.spec] = self.pod["containers"]
        self.maps = {it["metadata"]["name"]: it["data"] for it in objects if "data" in it}
        self.image = Image.read()
        self.assertEqual(
            self.image.user, "{runAsUser}:{runAsGroup}".format(**self.pod["securityContext"])
        )
        self.secrets = self.create_secrets()

    def create_secrets(self):
        """As docs/operate/deploy.md does."""
        binary, certs = self.image.files["/usr/local/bin/anchorhold"], self.engine.directory / "ca"
        run(binary, "cert", "init", "--dir", certs)
        run(binary, "cert", "issue", "tls", "--dir", certs, f"--host=*.{DOMAIN},{CLIENT_SERVICE}")
        tls = {name: (certs / name).read_text() for name in ("tls.crt", "tls.key")}
        self.maps["anchorhold-ca"] = {"ca.crt": (certs / "ca.crt").read_text()}
        return {"anchorhold-tls": tls, "anchorhold-admin": {"admin.key": "aha_" + "k" * 32}}

    def environment(self, name, zone):
        fields = {
            "metadata.name": name,
            "metadata.namespace": self.set["metadata"]["namespace"],
            "metadata.labels['topology.kubernetes.io/region']": "",
            "metadata.labels['topology.kubernetes.io/zone']": zone,
        }
        values = {}
        for entry in self.spec["env"]:
            match entry:
                case {"value": text}:
                    values[entry["name"]] = re.sub(r"\$\((\w+)\)", lambda it: values[it[1]], text)
                case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                    values[entry["name"]] = fields[path]
                case _:
                    self.fail(f"the test does not understand {entry}")
        return values

    def volume(self, pod, name):
        path = self.engine.volume(f"{pod}-{name}", self.image.user)
        for volume in (it for it in self.pod["volumes"] if it["name"] == name):
            if secret := volume.get("secret"):
                files, mode = self.secrets[secret["secretName"]], secret["defaultMode"]
            elif volume["configMap"].get("optional"):
                files, mode = self.maps.get(volume["configMap"]["name"], {}), 0o644
            else:
                files, mode = self.maps[volume["configMap"]["name"]], 0o644
            for file, content in files.items():
                (path / file).write_text(content)
                (path / file).chmod(mode)
                shutil.chown(path / file, 0, self.pod["securityContext"]["fsGroup"])
        return path

    def create(self, ordinal, zone=None):
        """A pod with a new address, and the volumes of the last one of this name."""
        name = f"{self.set['metadata']['name']}-{ordinal}"
        host = f"{name}.{self.set['spec']['serviceName']}.{self.set['metadata']['namespace']}"
        mounts = {
            it["mountPath"]: (self.volume(name, it["name"]), it.get("readOnly", False))
            for it in self.spec["volumeMounts"]
        }
        environment = self.environment(name, f"eu-1{'abc'[ordinal]}" if zone is None else zone)
        read_only = self.spec["securityContext"]["readOnlyRootFilesystem"]
        host += ".svc.cluster.local"
        return Container(self.engine, host, self.image, environment, mounts, read_only)

    def start(self, *ordinals, init=False, variables=None):
        pods = [self.create(ordinal) for ordinal in ordinals]
        for pod in pods:
            pod.environment.update(variables or {})
            pod.start(self.spec["command"])
        if init:
            for pod in pods:
                wait_for(f"{pod.host} to live", lambda p=pod: self.probe(p, "startupProbe"))
                self.assertFalse((pod.root / "var/lib/anchorhold/data/identity").exists())
            pods[0].run("anchorhold", "init", "maps")
            # Imports and restores need temporary files.
            pods[0].run("mktemp")
        for pod in pods:
            for probe in ("startupProbe", "livenessProbe", "readinessProbe"):
                wait_for(f"the {probe} of {pod.host}", lambda p=pod, k=probe: self.probe(p, k))
        return pods

    def probe(self, pod, kind):
        """As the kubelet does: by address, without checking the certificate."""
        get = self.spec[kind]["httpGet"]
        [port] = [it["containerPort"] for it in self.spec["ports"] if it["name"] == get["port"]]
        url = f"{get['scheme'].lower()}://{pod.address}:{port}{get['path']}"
        with urllib.request.urlopen(url, timeout=1, context=ssl._create_unverified_context()) as it:
            return it.status == 200

    def pre_stop(self, pod):
        pod.run(*self.spec["lifecycle"]["preStop"]["exec"]["command"])

    def listed(self, pod):
        """The rows of `node list` that have the pod's address, oldest first."""
        rows = [it for it in pod.ask("node", "list") if it["peer_address"].startswith(pod.host)]
        return sorted(rows, key=lambda it: it["node_id"])

    @unittest.skipUnless("ANCHORHOLD_LONG" in os.environ, "needs ANCHORHOLD_LONG=1")
    def test_new_cluster_still_creates_one(self):
        first, *_ = self.start(0, 1, 2, variables={"NEW_CLUSTER": "maps"})
        wait_for("three nodes", lambda: len(first.ask("node", "list")) == 3)

    def test_the_backup_pod_is_no_node_and_its_arguments_are_understood(self) -> None:
        printed = run("kubectl", "kustomize", ROOT / "deploy/kubernetes/backup")
        template = yaml.safe_load(printed)["spec"]["template"]
        self.assertNotEqual(
            template["metadata"]["labels"], self.set["spec"]["selector"]["matchLabels"]
        )
        [container] = template["spec"]["containers"]
        words = [it.replace("$(BACKUP_LOCATION)", "s3://bucket") for it in container["args"]]
        command = [self.image.files["/usr/local/bin/anchorhold"], *words, "--endpoint=127.0.0.1:9"]
        done = subprocess.run(command, capture_output=True, text=True, env={})
        self.assertIn("no admin key is given", done.stderr)

    def test_pods_form_a_cluster_and_are_replaced(self):
        nowhere = self.create(0, zone="")
        done = subprocess.run(nowhere.enter(self.spec["command"]), capture_output=True, text=True)
        self.assertEqual(done.returncode, 2)
        self.assertIn("ANCHORHOLD_ZONE is empty", done.stderr)

        first, second, third = self.start(0, 1, 2, init=True)
        wait_for("a healthy cluster", lambda: first.ask("cluster", "status", "--check"))
        zones = sorted(node["zone"] for node in first.ask("node", "list"))
        self.assertEqual(zones, ["eu-1a", "eu-1b", "eu-1c"])
        key = "--api-key=" + first.ask("account", "create", "app", "--shards=3")["api_key"]
        self.engine.publish(CLIENT_SERVICE, third.address)

        # A deleted pod is drained, and resumes by itself under a new address.
        wait_for("a leader on the second pod", lambda: self.listed(second)[0]["leaders"])
        self.pre_stop(second)
        [row] = self.listed(second)
        self.assertEqual(second.ask("node", "why-blocked", str(row["node_id"]))["leaders"], 0)
        wait_for("the drain", lambda: self.listed(second)[0]["state"] == "draining")
        self.assertEqual(second.stop(), 0)
        [second] = self.start(1)
        wait_for("the resume", lambda: self.listed(second)[0]["state"] in ("returning", "up"))
        second.ask("anchor", "put", "--lat=47", "--lon=8", key, f"--endpoint={CLIENT_SERVICE}:6480")

        # The hook leaves a decommission alone. With three nodes it cannot finish.
        second.ask("node", "decommission", "--force", str(row["node_id"]))
        wait_for("the decommission", lambda: self.listed(second)[0]["state"] == "decommissioning")
        self.pre_stop(second)
        self.assertEqual(self.listed(second)[0]["state"], "decommissioning")
        self.assertFalse((second.root / "var/lib/anchorhold/data.drained").exists())
        second.ask("node", "resume", str(row["node_id"]))

        # The first pod loses its disk while it may still create a cluster. It joins.
        first.process.kill()
        first.process.wait()
        shutil.rmtree(first.root / "var/lib/anchorhold/data")
        [first] = self.start(0, variables={"NEW_CLUSTER": "maps"})
        locate = ("locate", "--near=47,8", key)
        wait_for("the anchor", lambda: len(first.ask(*locate)["anchors"]) == 1)

        # Of the two nodes with its address, the hook drains the new one.
        self.pre_stop(first)
        wait_for(
            "the drain",
            lambda: [it["state"] == "draining" for it in self.listed(first)] == [False, True],
        )
