"""Renders deploy/helm/anchorhold, and compares it with deploy/kubernetes."""

import functools
import os
import re
import shutil
import subprocess
import tempfile
import tomllib
import unittest
from pathlib import Path

import yaml
from containers import ROOT, run

CHART = ROOT / "deploy/helm/anchorhold"
VERSION = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
BINARY = os.environ["ANCHORHOLD_BINARY"]
LABEL = "app.kubernetes.io/name"
BACKUP = "backup.enabled=true,backup.location=s3://bucket/maps"
EVERYTHING = f"{BACKUP},serviceMonitor.enabled=true,tls.issuer.name=ca,aliked.enabled=true"


def by_name(text):
    found = [it for it in yaml.safe_load_all(text) if it]
    return {f"{it['kind']}/{it['metadata']['name']}": it for it in found}


@functools.cache
def helm(*arguments):
    return run("helm", *arguments)


def render(values="", *flags, release="anchorhold", namespace="anchorhold"):
    return by_name(helm("template", release, CHART, "-n", namespace, "--set", values, *flags))


def kustomize(directory):
    """With the image's tag, and without the hash in the config map's name."""
    text = run("kubectl", "kustomize", ROOT / directory)
    text = re.sub(r"(?m)image: anchorhold$", f"image: anchorhold:{VERSION}", text)
    for hashed in (it for it in by_name(text).values() if it["kind"] == "ConfigMap"):
        text = text.replace(hashed["metadata"]["name"], "anchorhold")
    return by_name(text)


def template(objects, kind="StatefulSet"):
    [found] = [it["spec"]["template"] for it in objects.values() if it["kind"] == kind]
    return found


def container(objects, kind="StatefulSet"):
    [found] = template(objects, kind)["spec"]["containers"]
    return found


def sources(objects, kind="StatefulSet"):
    """The secret or config map of each volume that has one."""
    volumes = template(objects, kind)["spec"]["volumes"]
    return {
        it["name"]: it["secret"]["secretName"] if "secret" in it else it["configMap"]["name"]
        for it in volumes
        if "secret" in it or "configMap" in it
    }


def environment(objects, kind="StatefulSet", pod=""):
    """A container's variables, expanded as the kubelet does."""
    fields = {
        "metadata.name": pod,
        "metadata.namespace": next(iter(objects.values()))["metadata"]["namespace"],
        "metadata.labels['topology.kubernetes.io/region']": "eu-1",
        "metadata.labels['topology.kubernetes.io/zone']": "eu-1a",
    }
    values = {}
    for entry in container(objects, kind)["env"]:
        if "value" in entry:
            values[entry["name"]] = expand(entry["value"], values)
        else:
            values[entry["name"]] = fields[entry["valueFrom"]["fieldRef"]["fieldPath"]]
    return values


def expand(text, values):
    return re.sub(r"\$\((\w+)\)", lambda it: values[it[1]], text)


class Defaults(unittest.TestCase):
    maxDiff = None

    def test_the_chart_passes_lint_and_has_the_version_of_the_workspace(self):
        run("helm", "lint", "--strict", CHART, "--set", EVERYTHING)
        chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
        self.assertEqual((chart["version"], chart["appVersion"]), (VERSION, VERSION))

    def test_the_defaults_equal_the_kustomize_files(self):
        ours, theirs = render(), kustomize("deploy/kubernetes")
        # It does what the hash in the config map's name does.
        del template(ours)["metadata"]["annotations"]["checksum/config"]
        template(theirs)["metadata"].setdefault("annotations", {})
        for objects in (ours, theirs):
            files = objects["ConfigMap/anchorhold"]["data"]
            files["anchorhold.toml"] = tomllib.loads(files["anchorhold.toml"])
        self.assertEqual(ours, theirs)

    def test_backup_adds_the_backup_overlay(self):
        ours = render(BACKUP)
        # The overlay takes it from the secret.
        location = {"name": "BACKUP_LOCATION", "value": "s3://bucket/maps"}
        container(ours, "Deployment")["env"].remove(location)
        self.assertEqual(ours, render() | kustomize("deploy/kubernetes/backup"))


class Values(unittest.TestCase):
    def test_the_image_and_the_scheduling_apply_to_all_pods(self):
        objects = render(
            f"{BACKUP},image.repository=registry.example.com:5000/maps,image.tag=next,"
            "image.pullPolicy=Always,image.pullSecrets={login},"
            "nodeSelector.disk=ssd,tolerations[0].key=storage"
        )
        for kind in ("StatefulSet", "Deployment"):
            pod, spec = template(objects, kind)["spec"], container(objects, kind)
            self.assertEqual(spec["image"], "registry.example.com:5000/maps:next")
            self.assertEqual(spec["imagePullPolicy"], "Always")
            self.assertEqual(pod["imagePullSecrets"], [{"name": "login"}])
            self.assertEqual(pod["nodeSelector"], {"disk": "ssd"})
            own = template(render(BACKUP), kind)["spec"].get("tolerations", [])
            self.assertEqual(pod["tolerations"], [*own, {"key": "storage"}])

    def test_the_backup_leaves_a_lost_machine_within_seconds(self) -> None:
        tolerations = template(render(BACKUP), "Deployment")["spec"]["tolerations"]
        self.assertEqual(
            {it["key"]: it["tolerationSeconds"] for it in tolerations},
            {"node.kubernetes.io/unreachable": 5, "node.kubernetes.io/not-ready": 5},
        )

    def test_the_notes_wait_for_the_pod_before_init(self) -> None:
        notes = helm("install", "anchorhold", CHART, "--dry-run=client").partition("NOTES:")[2]
        self.assertRegex(notes, r"wait .*=Running .*pod/anchorhold-0\n.* anchorhold init")

    def test_more_replicas_restart_no_pod(self):
        objects = render("replicas=6")
        self.assertEqual(objects["StatefulSet/anchorhold"]["spec"]["replicas"], 6)
        self.assertEqual(template(objects), template(render()))

    def test_storage_and_resources(self):
        objects = render(
            f"{BACKUP},storage.size=1Ti,storage.className=fast,resources.requests.cpu=2,"
            "resources.limits.memory=8Gi,backup.resources.limits.memory=2Gi"
        )
        [claim] = objects["StatefulSet/anchorhold"]["spec"]["volumeClaimTemplates"]
        self.assertEqual(claim["spec"]["resources"], {"requests": {"storage": "1Ti"}})
        self.assertEqual(claim["spec"]["storageClassName"], "fast")
        self.assertEqual(
            container(objects)["resources"],
            {"requests": {"cpu": 2, "memory": "4Gi"}, "limits": {"memory": "8Gi"}},
        )
        self.assertEqual(container(objects, "Deployment")["resources"]["limits"], {"memory": "2Gi"})

    def test_a_changed_setting_restarts_the_nodes_alone(self):
        before, after = render(BACKUP), render(f'{BACKUP},config=log_filter = "debug"')
        files = after["ConfigMap/anchorhold"]["data"]
        self.assertEqual(files, {"anchorhold.toml": 'log_filter = "debug"'})
        self.assertNotEqual(template(before), template(after))
        self.assertEqual(template(before, "Deployment"), template(after, "Deployment"))

    def test_secrets_and_config_maps_can_have_other_names(self):
        objects = render(
            f"{EVERYTHING},tls.secret=a,tls.caConfigMap=b,adminKey.secret=c,aliked.configMap=d,"
            "backup.secret=e,tls.issuer.kind=ClusterIssuer"
        )
        expected = {"tls": "a", "ca": "b", "admin": "c", "aliked": "d", "config": "anchorhold"}
        self.assertEqual(sources(objects), expected)
        self.assertEqual(sources(objects, "Deployment"), {"ca": "b"})
        self.assertEqual(
            container(objects, "Deployment")["envFrom"], [{"secretRef": {"name": "e"}}]
        )
        certificate = objects["Certificate/anchorhold"]["spec"]
        self.assertEqual(certificate["secretName"], "a")
        self.assertEqual(certificate["issuerRef"], {"name": "ca", "kind": "ClusterIssuer"})
        [endpoint] = objects["ServiceMonitor/anchorhold"]["spec"]["endpoints"]
        self.assertEqual(endpoint["tlsConfig"]["ca"]["configMap"], {"name": "b", "key": "ca.crt"})

    def test_aliked_names_the_weights_and_makes_the_pod_wait_for_them(self):
        objects = render(EVERYTHING)
        [mount] = [it for it in container(objects)["volumeMounts"] if it["name"] == "aliked"]
        weights = environment(objects)["ANCHORHOLD_ALIKED_WEIGHTS"]
        self.assertEqual(weights, f"{mount['mountPath']}/aliked-t16.pth")
        volume = {"name": "aliked", "configMap": {"name": "anchorhold-aliked", "optional": False}}
        self.assertIn(volume, template(objects)["spec"]["volumes"])

    def test_the_binary_takes_the_arguments_of_the_backup(self):
        objects = render(f"{BACKUP},backup.keep=30d")
        variables = environment(objects, "Deployment")
        words = [expand(it, variables) for it in container(objects, "Deployment")["args"]]
        self.assertEqual(words[2:4], ["s3://bucket/maps", "--keep=30d"])
        # The arguments before --help are parsed, and nothing runs.
        run(BINARY, *words, "--help")
        with self.assertRaisesRegex(AssertionError, "invalid value 'x'"):
            run(BINARY, *words, "--interval=x", "--help")

    def test_the_backup_leaves_out_pinned_accounts_on_request(self) -> None:
        words = container(render(f"{BACKUP},backup.withoutPinned=true"), "Deployment")["args"]
        self.assertEqual(words[-1], "--without-pinned")
        run(BINARY, *words, "--help")

    def test_the_binary_takes_each_period_that_the_chart_takes(self):
        for keep in ("6months", "1year", "2w", "90min", "1d 12h", "1.5days"):
            words = container(render(f"{BACKUP},backup.keep={keep}"), "Deployment")["args"]
            self.assertIn(f"--keep={keep}", words)
            run(BINARY, *words, "--help")

    def test_metadata_scheduling_and_a_digest_apply_to_all_pods(self):
        digest = f"sha256:{'a' * 64}"
        objects = render(
            f"{BACKUP},image.digest={digest},podLabels.team=maps,podAnnotations.mesh=off,"
            "priorityClassName=high,affinity.nodeAffinity.x=y,securityContext.procMount=Default"
        )
        for kind in ("StatefulSet", "Deployment"):
            metadata, pod = template(objects, kind)["metadata"], template(objects, kind)["spec"]
            self.assertEqual(metadata["labels"].keys(), {LABEL, "team"})
            self.assertEqual(metadata["annotations"]["mesh"], "off")
            self.assertEqual(pod["priorityClassName"], "high")
            self.assertEqual(pod["affinity"], {"nodeAffinity": {"x": "y"}})
            self.assertEqual(container(objects, kind)["image"], f"anchorhold@{digest}")
            self.assertEqual(container(objects, kind)["securityContext"]["procMount"], "Default")

    def test_the_backup_can_have_a_role_and_variables_that_the_nodes_lack(self):
        objects = render(
            f"{BACKUP},backup.serviceAccount.create=true,backup.serviceAccount.annotations.role=r,"
            "extraEnv[0].name=OTEL,extraEnv[0].value=a,"
            "backup.extraEnv[0].name=AWS_REGION,backup.extraEnv[0].value=b"
        )
        account = objects["ServiceAccount/anchorhold-backup"]["metadata"]
        self.assertEqual(account["annotations"], {"role": "r"})
        pod = template(objects, "Deployment")["spec"]
        self.assertEqual(pod["serviceAccountName"], account["name"])
        self.assertNotIn("serviceAccountName", template(objects)["spec"])
        nodes, backup = environment(objects), environment(objects, "Deployment")
        self.assertEqual((nodes["OTEL"], nodes.get("AWS_REGION")), ("a", None))
        self.assertEqual((backup.get("OTEL"), backup["AWS_REGION"]), (None, "b"))

    def test_only_the_client_service_is_exposed(self):
        objects = render(
            f"{EVERYTHING},service.type=LoadBalancer,service.annotations.scheme=internal,"
            "tls.extraHosts={anchors.example.com}"
        )
        service = objects["Service/anchorhold-client"]
        self.assertEqual(service["spec"]["type"], "LoadBalancer")
        self.assertEqual(service["metadata"]["annotations"], {"scheme": "internal"})
        self.assertEqual(objects["Service/anchorhold"], render()["Service/anchorhold"])
        self.assertIn("anchors.example.com", objects["Certificate/anchorhold"]["spec"]["dnsNames"])

    def test_the_rule_holds_the_shipped_alerts(self):
        rule = render("prometheusRule.enabled=true")["PrometheusRule/anchorhold"]
        alerts = yaml.safe_load((ROOT / "deploy/prometheus/alerts.yml").read_text())
        self.assertEqual(rule["spec"], alerts)

    def test_an_old_kubernetes_is_refused(self):
        with self.assertRaisesRegex(AssertionError, "requires kubeVersion"):
            render("", "--kube-version", "1.33")

    def test_it_renders_as_an_optional_dependency(self):
        app = Path(self.enterContext(tempfile.TemporaryDirectory()))
        shutil.copytree(CHART, app / "charts/anchorhold")
        dependency = {"name": "anchorhold", "version": VERSION, "condition": "anchorhold.enabled"}
        chart = {"apiVersion": "v2", "name": "app", "version": "1.0.0"}
        (app / "Chart.yaml").write_text(yaml.dump(chart | {"dependencies": [dependency]}))
        values = {
            "enabled": True,
            "serviceAccount": {"create": True, "annotations": {"role": "r"}},
            "podSecurityContext": dict.fromkeys(["runAsUser", "runAsGroup", "fsGroup"]),
            "backup": {"enabled": True, "location": "s3://bucket/maps", "keep": "6months"},
        }
        (app / "values.yaml").write_text(yaml.dump({"anchorhold": values}))
        objects = by_name(run("helm", "template", "ar", app))
        self.assertIn("ServiceAccount/ar-anchorhold", objects)
        for kind in ("StatefulSet", "Deployment"):
            pod = template(objects, kind)["spec"]
            self.assertEqual(pod["serviceAccountName"], "ar-anchorhold")
            self.assertTrue(pod["securityContext"]["runAsNonRoot"])
            self.assertFalse(pod["securityContext"].keys() & values["podSecurityContext"].keys())
        disabled = run("helm", "template", "ar", app, "--set", "anchorhold.enabled=false")
        self.assertEqual(by_name(disabled), {})

    def test_the_monitors_give_the_labels_that_the_alerts_expect(self):
        objects = render(
            f"{EVERYTHING},serviceMonitor.interval=1m,serviceMonitor.labels.release=prometheus"
        )
        nodes = objects["ServiceMonitor/anchorhold"]
        backup = objects["PodMonitor/anchorhold-backup"]
        endpoints = nodes["spec"]["endpoints"] + backup["spec"]["podMetricsEndpoints"]
        plain = yaml.safe_load((ROOT / "deploy/prometheus/kubernetes.yml").read_text())
        for endpoint, job in zip(endpoints, plain["scrape_configs"], strict=True):
            self.assertEqual(endpoint["interval"], "1m")
            self.assertEqual(endpoint.get("scheme"), job.get("scheme"))
            rules = {it["targetLabel"]: it for it in endpoint["relabelings"]}
            name = rules.pop("job")["replacement"]
            self.assertEqual(name, f"{job['job_name']}/anchorhold/anchorhold")
            copies = (it for it in job["relabel_configs"] if "target_label" in it)
            self.assertEqual(
                {label: it["sourceLabels"] for label, it in rules.items()},
                {it["target_label"]: it["source_labels"] for it in copies},
            )
        for monitor in (nodes, backup):
            self.assertEqual(monitor["metadata"]["labels"]["release"], "prometheus")
        # Both services have the label, and a node must be scraped once.
        services = (it["spec"] for it in objects.values() if it["kind"] == "Service")
        ports = [port["name"] for it in services for port in it["ports"]]
        self.assertEqual(ports.count(endpoints[0]["port"]), 1)
        self.assertEqual(container(objects, "Deployment")["ports"][0]["name"], endpoints[1]["port"])
        added = render("serviceMonitor.enabled=true").keys() - render().keys()
        self.assertEqual(added, {"ServiceMonitor/anchorhold"})

    def test_a_bad_value_is_named(self):
        for values, error in [
            ("replicas=0", "'/replicas': minimum: got 0, want 3"),
            ("replica=6", "'replica' not allowed"),
            ("storage.class=fast", "'/storage': additional properties 'class' not allowed"),
            ("storage.size=50GB", "'/storage/size': '50GB' does not match"),
            ("backup.enabled=true", "'/backup/location': '' does not match pattern '^(s3|gs|az):"),
            (f"{BACKUP},backup.location=/backups", "'/backup/location': '/backups' does not"),
            (f"{BACKUP},backup.keep=6m", "'/backup/keep': '6m' does not match"),
            (f"{BACKUP},backup.keep=1fortnight", "'/backup/keep': '1fortnight' does not match"),
            ("image.digest=latest", "'/image/digest': 'latest' does not match"),
            ("config.log_format=json", "'/config': got object, want string"),
        ]:
            with self.subTest(values), self.assertRaisesRegex(AssertionError, re.escape(error)):
                render(values)

    def test_a_release_name_that_kubernetes_would_refuse_is_an_error(self):
        for release in ("maps.eu", "3d", "m" * 42):
            with self.assertRaisesRegex(AssertionError, "choose another release name"):
                render(release=release)


class AnotherRelease(unittest.TestCase):
    """The release `maps` in the namespace `geo`, in the domain `k8s.test`."""

    DOMAIN = "maps-anchorhold.geo.svc.k8s.test"
    CLIENT = "maps-anchorhold-client.geo.svc.k8s.test"

    def render(self, values="", *flags):
        return render(f"clusterDomain=k8s.test,{values}", *flags, release="maps", namespace="geo")

    def test_nothing_keeps_a_default_name(self):
        objects = self.render(EVERYTHING)
        text = yaml.dump(objects)
        self.assertNotIn("cluster.local", text)
        labels = set(re.findall(rf"{LABEL}: (\S+)", text))
        self.assertEqual(labels, {"maps-anchorhold", "maps-anchorhold-backup"})
        names = [it["metadata"]["name"] for it in objects.values()]
        names += [*sources(objects).values(), *sources(objects, "Deployment").values()]
        names.append(container(objects, "Deployment")["envFrom"][0]["secretRef"]["name"])
        self.assertEqual([it for it in names if not it.startswith("maps-anchorhold")], [])
        self.assertEqual({it["metadata"]["namespace"] for it in objects.values()}, {"geo"})

    def test_peers_clients_and_the_certificate_agree_on_the_hosts(self):
        objects = self.render(EVERYTHING)
        service = objects["StatefulSet/maps-anchorhold"]["spec"]["serviceName"]
        self.assertEqual(objects[f"Service/{service}"]["spec"]["clusterIP"], "None")
        self.assertIn("Service/maps-anchorhold-client", objects)
        pods = [environment(objects, pod=f"maps-anchorhold-{it}") for it in range(3)]
        peers = [f"maps-anchorhold-{it}.{self.DOMAIN}:6481" for it in range(3)]
        self.assertEqual([it["ANCHORHOLD_PEER_ADVERTISED"] for it in pods], peers)
        self.assertEqual(pods[0]["SEED_PEERS"], ",".join(peers))
        backup = environment(objects, "Deployment")
        self.assertEqual(backup["ANCHORHOLD_ENDPOINTS"], f"{self.CLIENT}:6480")
        [endpoint] = objects["ServiceMonitor/maps-anchorhold"]["spec"]["endpoints"]
        self.assertEqual(endpoint["tlsConfig"]["serverName"], self.CLIENT)
        hosts = objects["Certificate/maps-anchorhold"]["spec"]["dnsNames"]
        self.assertEqual(hosts, [f"*.{self.DOMAIN}", self.CLIENT])

    def test_the_binary_accepts_the_settings_and_the_secrets_that_the_notes_create(self):
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        settings = directory / "anchorhold.toml"
        settings.write_text(
            '# "Quoted": {{ text }}\n[placement]\ndown_ms = 600000\n\n'
            f'[admin_keys.backup]\nrole = "backup"\nsha256 = "{"0" * 64}"\n'
        )
        self.follow_notes(directory, "maps", "-n", "geo", "--set", "clusterDomain=k8s.test")
        self.check_config(directory, self.render())
        objects = self.render("", "--set-file", f"config={settings}")
        files = objects["ConfigMap/maps-anchorhold"]["data"]
        self.assertEqual(files["anchorhold.toml"], settings.read_text())
        self.check_config(directory, objects)
        with self.assertRaisesRegex(AssertionError, "log_fromat"):
            self.check_config(directory, self.render('config=log_fromat = "json"'))
        # The certificate is for another domain.
        with self.assertRaisesRegex(AssertionError, "maps-anchorhold-0.*svc.cluster.local"):
            self.check_config(directory, render(release="maps", namespace="geo"))

    def test_a_hook_refuses_an_upgrade_with_a_wrong_setting(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.assertIn("not checked", self.run_hook(directory, "").stdout)
        self.follow_notes(directory, "maps", "-n", "geo", "--set", "clusterDomain=k8s.test")
        for values in (EVERYTHING, "config="):
            done = self.run_hook(directory, values)
            self.assertEqual(done.returncode, 0, done.stderr)
            self.assertNotIn("not checked", done.stdout)
        done = self.run_hook(directory, 'config=log_fromat = "json"')
        self.assertEqual(done.returncode, 2)
        self.assertIn("log_fromat", done.stderr)

    def test_the_hook_gets_no_sidecar_even_if_the_nodes_do(self) -> None:
        objects = self.render(r"podAnnotations.linkerd\.io/inject=enabled", "--is-upgrade")
        metadata = template(objects, "Job")["metadata"]
        self.assertEqual(metadata["labels"]["sidecar.istio.io/inject"], "false")
        self.assertEqual(metadata["annotations"]["linkerd.io/inject"], "disabled")

    def run_hook(self, directory: Path, values: str) -> subprocess.CompletedProcess[str]:
        """Runs the command of the upgrade's hook with its variables and the volumes that exist."""
        objects, root = self.render(values, "--is-upgrade"), Path(tempfile.mkdtemp(dir=directory))
        annotations = objects["Job/maps-anchorhold-check"]["metadata"]["annotations"]
        self.assertEqual(annotations["helm.sh/hook"], "pre-upgrade")
        spec, variables = container(objects, "Job"), environment(objects, "Job")
        of_node = environment(objects, pod="maps-anchorhold-0")
        self.assertLessEqual(variables.items(), of_node.items())
        mounts = {it["name"]: root / it["mountPath"].lstrip("/") for it in spec["volumeMounts"]}
        for volume, source in sources(objects, "Job").items():
            if (directory / "objects" / source).exists():
                shutil.copytree(directory / "objects" / source, mounts[volume])
        mounts["config"].mkdir(parents=True)
        settings = template(objects, "Job")["metadata"]["annotations"]["anchorhold.toml"]
        (mounts["config"] / "anchorhold.toml").write_text(settings)
        (root / "anchorhold").symlink_to(BINARY)
        variables = {name: re.sub("^/", f"{root}/", it) for name, it in variables.items()}
        variables["PATH"] = f"{root}:{os.defpath}"
        return subprocess.run(spec["command"], env=variables, capture_output=True, text=True)

    def follow_notes(self, directory, release, *flags):
        """Runs the notes' commands. Each secret and config map becomes a folder of `objects`."""
        notes = helm("install", release, CHART, "--dry-run=client", *flags).partition("NOTES:")[2]
        lines = re.findall(r"(?m)^  .*", notes.partition("If the volumes are new")[0])
        script = """cd "$1"
            anchorhold() { "$ANCHORHOLD_BINARY" "$@"; }
            kubectl() {
                [ "$1 $2 $3" = "-n geo create" ]
                if [ "$4" = secret ]; then shift 5; else shift 4; fi
                mkdir -p "objects/$1"
                for word in "${@:2}"; do [ "$word" = --from-file ] || cp "$word" "objects/$1"; done
            }
        """
        run("bash", "-ec", script + "\n".join(lines), "bash", directory)

    def check_config(self, directory, objects):
        """Runs `config check` with the first pod's volumes and variables."""
        root = Path(tempfile.mkdtemp(dir=directory))
        mounts = {it["name"]: it["mountPath"] for it in container(objects)["volumeMounts"]}
        for volume, source in sources(objects).items():
            target = root / mounts[volume].lstrip("/")
            if rendered := objects.get(f"ConfigMap/{source}"):
                target.mkdir(parents=True)
                for name, text in rendered["data"].items():
                    (target / name).write_text(text)
            elif volume != "aliked":
                shutil.copytree(directory / "objects" / source, target)
        variables = environment(objects, pod="maps-anchorhold-0")
        variables = {name: re.sub("^/", f"{root}/", it) for name, it in variables.items()}
        command = [BINARY, "config", "check", variables["ANCHORHOLD_CONFIG"]]
        done = subprocess.run(command, env=variables, capture_output=True, text=True)
        self.assertEqual(done.returncode, 0, done.stderr)
