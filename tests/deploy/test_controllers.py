"""Operates deploy/kubernetes under the real controllers, by docs/operate/deploy.md, in a drill."""

import re
import urllib.request

from containers import ROOT, Container, EngineTest, Image, run, wait_for
from control_plane import UNVERIFIED, ControlPlane, Kubelet
from drills import Drill

CLIENT_SERVICE = "anchorhold-client.anchorhold.svc.cluster.local"
# With few shards, a new disk has all its replicas before the first readiness probe.
SHARDS = 64


class Controllers(EngineTest):
    def setUp(self):
        super().setUp()
        plane = ControlPlane(self.engine)
        self.kubectl, image, certs = plane.kubectl, Image.read(), self.engine.volume("certs", "0:0")
        hosts = f"--host=*.anchorhold.anchorhold.svc.cluster.local,{CLIENT_SERVICE}"
        run(image.binary, "cert", "init", "--dir", certs)
        run(image.binary, "cert", "issue", "tls", "--dir", certs, hosts)
        for command in (
            "create namespace anchorhold",
            "label namespace anchorhold pod-security.kubernetes.io/enforce=restricted",
            "config set-context --current --namespace anchorhold",
            f"create secret generic anchorhold-tls --from-file {certs}/tls.crt,{certs}/tls.key",
            f"create configmap anchorhold-ca --from-file {certs}/ca.crt",
            f"create secret generic anchorhold-admin --from-literal admin.key=aha_{'k' * 32}",
        ):
            self.kubectl(*command.split())
        variables = {"ANCHORHOLD_ENDPOINTS": f"{CLIENT_SERVICE}:6480", "ANCHORHOLD_CA_FILE": "/ca"}
        variables["ANCHORHOLD_ADMIN_KEY"] = f"aha_{'k' * 32}"
        self.out = self.engine.volume("out", image.user)
        mounts = {"/ca": (certs / "ca.crt", True), "/out": (self.out, False)}
        self.client = Container(self.engine, "client", image, variables, mounts, read_only=True)
        self.kubelet = Kubelet(plane)
        self.addCleanup(self.kubelet.is_closed.set)
        self.addCleanup(lambda: self.assertEqual(self.kubelet.faults, []))
        self.pods = self.kubelet.containers

    def check_quorums(self):
        for pod in list(self.kubelet.ready):
            try:
                url = f"https://{pod.address}:6482/metrics"
                page = urllib.request.urlopen(url, timeout=5, context=UNVERIFIED).read().decode()
            except OSError:
                continue
            [count] = re.findall(r"(?m)^anchorhold_shards_without_quorum (\S+)", page)
            self.assertEqual(float(count), 0, f"shards without a quorum on {pod.host}")

    def ask(self, *arguments):
        return self.pods["anchorhold-0"].ask(*arguments)

    def settle(self):
        self.kubectl("rollout", "status", "statefulset", "anchorhold")
        wait_for("three ready pods", lambda: len(self.kubelet.ready) == 3)
        wait_for("a healthy cluster", lambda: self.ask("cluster", "status", "--check"))
        self.assertEqual(self.kubelet.faults, [])

    def machine(self, pod):
        return self.kubelet.get(f"pods/{pod}")["spec"]["nodeName"]

    def test_an_update_a_new_disk_and_an_eviction_cost_no_quorum_and_no_write(self):
        self.kubectl("apply", "-k", str(ROOT / "deploy/kubernetes"))
        self.kubectl("apply", "-k", str(ROOT / "deploy/kubernetes/backup"), "--dry-run=server")
        wait_for("three pods", lambda: len(self.pods) == 3)
        self.pods["anchorhold-0"].run("anchorhold", "init", "maps")
        self.settle()
        nodes = self.ask("node", "list")
        self.assertEqual(sorted(it["zone"] for it in nodes), ["eu-1a", "eu-1b", "eu-1c"])
        self.ask("account", "create", "app", f"--shards={SHARDS}")
        self.settle()
        # Its clients outlive all pods and their addresses.
        drill = Drill(self.client, self.out)
        quorums = self.kubelet.repeat(self.check_quorums)

        before = dict(self.pods)
        self.kubectl("set", "image", "statefulset/anchorhold", "anchorhold=anchorhold:next")
        for name in sorted(before, reverse=True):
            wait_for(f"a new {name}", lambda it=name: self.pods[it] is not before[it])
        self.settle()

        # The evicted pod has nowhere to go. Back at once, it would hide a lost quorum.
        machine = self.machine("anchorhold-2")
        [spare] = {f"{machine[0]}1", f"{machine[0]}2"} - {machine}
        self.kubectl("cordon", spare)
        self.kubectl("delete", "pvc", "data-anchorhold-1", "--wait=false")
        self.kubectl("delete", "pod", "anchorhold-1")
        # It repeats the eviction until the disruption budget allows it.
        self.kubectl("drain", machine)
        drill.wait_for_answers(600)
        self.kubectl("uncordon", spare)
        [old] = [it for it in nodes if it["peer_address"].startswith("anchorhold-1.")]
        self.ask("node", "decommission", str(old["node_id"]), "--wait")
        self.settle()
        self.assertEqual(self.machine("anchorhold-2"), spare)

        report = drill.passed()
        self.kubelet.is_closed.set()
        quorums.join()
        self.assertGreaterEqual(report["totals"]["faults"], 4)
        errors = [it for workload in report["workloads"] for it in workload["errors"]]
        self.assertEqual([it for it in errors if it["kind"] != "single_node_read"], [])
