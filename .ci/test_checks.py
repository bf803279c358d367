"""The checks count no test that did not run, and accept no exception that is unexplained."""

import contextlib
import io
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

import released_sdk_exceptions

PYTHON = "sdk/tests/test_a.py"
TYPESCRIPT = "sdk/typescript/test/a.test.js"
CSHARP = "sdk/csharp/Tests~/ATests.cs"
FILES = {
    PYTHON: "import unittest\nclass A(unittest.TestCase):\n"
    "    def test_a(self): self.fail()\n    def test_ab(self): pass\n",
    TYPESCRIPT: 'test("a", a);\ntest("a b", b);\n',
    CSHARP: '{\n  ["a"] = () =>\n  {\n    A();\n\n  },\n  ["a b"] = () => B(),\n};\n',
}


class Checks(unittest.TestCase):
    def setUp(self):
        self.copy = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.printed = self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        for name, text in FILES.items():
            (self.copy / name).parent.mkdir(parents=True)
            (self.copy / name).write_text(text)

    def leave_out(self, file, test, reason="why", release="faa8318"):
        text = f"[[{release}]]\n{file=}\n{test=}\n{reason=}"
        released_sdk_exceptions.apply(text, "faa8318b", self.copy)

    def run_python(self):
        runner = Path(__file__).with_name("run_unittest.py")
        command = sys.executable, "-B", runner, "discover", "-s", self.copy / "sdk/tests"
        done = subprocess.run(command, capture_output=True, text=True)
        return done.returncode, done.stdout.splitlines()

    def test_a_failure_counts_until_its_own_release_has_an_exception(self):
        self.leave_out(PYTHON, "test_a", release="30087d7")
        self.assertEqual(self.run_python(), (1, ["Python tests passed: 1"]))
        self.leave_out(PYTHON, "test_a")
        lines = ["SKIPPED: test_a.A.test_a: why", "Python tests passed: 1"]
        self.assertEqual(self.run_python(), (0, lines))

    def test_a_run_without_tests_fails(self):
        self.leave_out(PYTHON, "*")
        self.assertEqual(self.run_python(), (1, ["Python tests passed: 0"]))

    def test_an_exception_leaves_the_other_tests_of_its_file(self):
        for file, left in [
            (TYPESCRIPT, 'test.skip("a", a);\ntest("a b", b);\n'),
            (CSHARP, '{\n  ["a b"] = () => B(),\n};\n'),
        ]:
            self.leave_out(file, "a")
            self.assertEqual((self.copy / file).read_text(), left)
            self.assertIn(f"SKIPPED: {file}: a: why", self.printed.getvalue())

    def test_an_exception_needs_a_reason_a_release_and_a_test(self):
        for message, *arguments in [
            ("a reason", PYTHON, "test_a", " "),
            ("a test", PYTHON, ""),
            ("tests/releases", PYTHON, "test_a", "why", "faa8319"),
            ("no file", "sdk/tests/test_b.py", "*"),
            *(("0 tests", file, "b") for file in FILES),
        ]:
            with self.subTest(arguments), self.assertRaisesRegex(ValueError, message):
                self.leave_out(*arguments)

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
        command = "bash", "-c", script, "bash", Path(__file__).with_name("run"), self.copy
        done = subprocess.run(command, capture_output=True, text=True)
        self.assertEqual(done.stdout.splitlines(), ["good 0", "bad 1", "late 3"], done.stderr)
