"""The READMEs' examples with the installed packages, the manual's curl lines, stock clients."""

import re
import shutil
import subprocess
import sys
import unittest

import harness
import numpy as np
from harness import PROJECTS, ROOT

import cluster


def blocks(page, language):
    return re.findall(rf"```{language}\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)


class Examples(unittest.TestCase):
    def run_in(self, project, *command):
        done = subprocess.run(
            command,
            cwd=PROJECTS / project,
            env=harness.environment(),
            capture_output=True,
            text=True,
            timeout=300,
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def write_example(self, sdk, language, path):
        harness.write_captures()
        code = "".join(blocks(f"sdk/{sdk}/README.md", language))
        self.assertLessEqual(len([line for line in code.splitlines() if line]), 20)
        (PROJECTS / path).write_text(code)

    def check(self, sdk, printed):
        found, drawn = printed.splitlines()
        self.assertEqual(found, "gate 39 m")
        self.check_drawn(sdk, drawn)

    def check_drawn(self, sdk, drawn):
        position = [float(number) for number in re.findall(r"-?\d+\.\d+", drawn)]
        expected = harness.in_axes(sdk, harness.RESOLVING @ harness.ANCHOR)[:3, 3]
        np.testing.assert_allclose(position, expected, atol=0.1)
        with harness.demo().client() as client:
            client.delete_anchors(client.list_anchors(space="earth"))

    def test_python(self):
        self.write_example("python", "python", "python/example.py")
        self.check("python", self.run_in("python", sys.executable, "example.py"))

    def test_the_quickstart_and_the_first_example_of_the_repository(self):
        page, demo = "docs/quickstart.md", harness.demo()
        (PROJECTS / "checkout/target/debug").mkdir(parents=True, exist_ok=True)
        shutil.copy(cluster.BINARY, PROJECTS / "checkout/target/debug/anchorhold")
        (install, kill), (readme,) = blocks(page, "sh"), blocks("README.md", "python")
        # An interactive session, as the page offers, needs the empty line after each block.
        pasted = "\n".join(blocks(page, "python"))
        script = (
            f"set -e\nexport ANCHORHOLD_DEMO={demo.data_dir}\n{install}cd {demo.data_dir}/scene\n"
            f"python -i <<'END'\n{pasted}END\npython - <<'END'\n{readme}END\n{kill}"
        )
        with demo.client() as client:
            try:
                printed = self.run_in("checkout", "bash", "-c", script)
            finally:
                client.delete_anchors(client.list_anchors(space="earth"))
        for shown in [*blocks(page, "text"), "Yard", "Spare key  "]:
            self.assertIn(shown, printed)
        position = re.findall(r"-?\d+\.\d+", printed.split("draw it at (")[1])[:3]
        np.testing.assert_allclose(list(map(float, position)), (2, 1, -1.6), atol=0.05)

    def run_typescript(self, name):
        tsc = PROJECTS / "typescript/node_modules/.bin/tsc"
        options = "--strict --skipLibCheck --module nodenext --target es2022 --types node".split()
        self.run_in("node", tsc, *options, f"{name}.mts")
        return self.run_in("node", "node", f"{name}.mjs")

    def test_typescript(self):
        self.write_example("typescript", "ts", "node/example.mts")
        self.check("typescript", self.run_typescript("example"))

    @unittest.skipUnless(cluster.DEVICE_MODULE, "ANCHORHOLD_DEVICE_MODULE is not set")
    def test_the_device_package(self):
        harness.write_captures()
        around = (PROJECTS / "node/device-example.mts").read_text()
        code = around.replace("// README\n", "".join(blocks("sdk/device/README.md", "ts")))
        (PROJECTS / "node/device.mts").write_text(code)
        self.check_drawn("typescript", self.run_typescript("device"))

    def test_csharp(self):
        shutil.copytree(PROJECTS / "dotnet", PROJECTS / "example", dirs_exist_ok=True)
        self.write_example("csharp", "csharp", "example/Program.cs")
        self.run_in("example", "dotnet", "build", "-o", "out")
        self.check("csharp", self.run_in(".", "dotnet", "example/out/Driver.dll"))

    def test_the_page_for_users_of_azure_spatial_anchors(self):
        harness.write_captures()
        shutil.copytree(PROJECTS / "dotnet", PROJECTS / "azure", dirs_exist_ok=True)
        code = "".join(blocks("docs/apps/azure-spatial-anchors.md", "csharp"))
        (PROJECTS / "azure/Program.cs").write_text(code)
        self.run_in("azure", "dotnet", "build", "-o", "out")
        _, drawn, *rest = self.run_in(".", "dotnet", "azure/out/Driver.dll").splitlines()
        self.check_drawn("csharp", drawn)
        self.assertEqual(
            rest, ["near the device: pump", "near the anchor: valve", "old pump expires in 7 days"]
        )

    def test_the_curl_lines_print_what_the_manual_shows(self):
        script, shown = "set -eo pipefail\n", []
        for line in "".join(blocks("docs/apps/json.md", "console")).splitlines():
            if line.startswith("$ ") or script.endswith("\\\n"):
                script += line.removeprefix("$ ") + "\n"
            else:
                shown += [part.strip() for part in line.split("…")]
        printed = self.run_in(".", "bash", "-c", script)
        self.assertGreater(len(shown), 5)
        for part in shown:
            self.assertIn(part, printed)
            printed = printed[printed.index(part) + len(part) :]

    def test_the_stock_connect_clients_for_the_web_and_node_js(self):
        self.run_in("node", "buf", "build", ROOT / "proto", "-o", "api.binpb")
        self.assertEqual(self.run_in("node", "node", "connect.mjs"), "json\nbinary\nnode\ngzip\n")

    def test_the_stock_connect_client_for_python(self):
        printed = self.run_in("python", sys.executable, "stock_connect.py")
        self.assertEqual(printed, "json\nbinary\n")
