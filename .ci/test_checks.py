"""The checks count no test that did not run."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path


class Checks(unittest.TestCase):
    def setUp(self):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def run_python(self, first_test):
        (self.folder / "test_a.py").write_text(
            "import unittest\nclass A(unittest.TestCase):\n"
            f"    def test_a(self): {first_test}\n    def test_b(self): pass\n"
        )
        return self.run_folder()

    def run_folder(self):
        runner = Path(__file__).with_name("run_unittest.py")
        command = sys.executable, "-B", runner, "discover", "-s", self.folder
        done = subprocess.run(command, capture_output=True, text=True)
        return done.returncode, done.stdout.splitlines()

    def test_a_failure_fails_the_run_and_a_skip_is_listed(self):
        self.assertEqual(self.run_python("self.fail()"), (1, ["Python tests passed: 1"]))
        lines = ["SKIPPED: test_a.A.test_a: why", "Python tests passed: 1"]
        self.assertEqual(self.run_python("self.skipTest('why')"), (0, lines))

    def test_a_run_without_tests_fails(self):
        self.assertEqual(self.run_folder(), (1, ["Python tests passed: 0"]))

    def test_a_background_step_counts_after_bash_has_forgotten_its_process(self):
        # A subshell cannot wait for it either, which needs no pid to be used twice.
        script = """
            eval "$(sed -n '/^start()/,/^}/p; /^finish()/,/^}/p' "$1")"
            is_selected() { :; }
            count_skips() { :; }
            count_status() { echo "$@"; }
            declare -A background=()
            work=$2
            start good true && start bad false && wait
            (finish good true; finish bad false; finish late sh -c 'exit 3')
        """
        command = "bash", "-c", script, "bash", Path(__file__).with_name("run"), self.folder
        done = subprocess.run(command, capture_output=True, text=True)
        self.assertEqual(done.stdout.splitlines(), ["good 0", "bad 1", "late 3"], done.stderr)
