"""Checks the files that the Dockerfile copies before it compiles, without a container engine."""

import os
import shlex
import shutil
import tempfile
import unittest
from pathlib import Path

from containers import ROOT, run


class BuildStage(unittest.TestCase):
    def setUp(self) -> None:
        self.source = Path(self.enterContext(tempfile.TemporaryDirectory()))
        text = (ROOT / "deploy/docker/Dockerfile").read_text().replace("\\\n", " ")
        for line in text.splitlines():
            match shlex.split(line, comments=True):
                case ["COPY", *sources, target]:
                    for source in sources:
                        self.copy(ROOT / source, self.source / target)
                case ["RUN", "cargo", "run", *_, "optimize"]:
                    return
        self.fail("the Dockerfile does not compile")

    def copy(self, source: Path, folder: Path) -> None:
        self.assertNotEqual(source, ROOT, "any new file would begin the compile again")
        folder.mkdir(parents=True, exist_ok=True)
        if source.is_dir():
            shutil.copytree(source, folder, symlinks=True, dirs_exist_ok=True)
        else:
            shutil.copy(source, folder)

    def cargo(self, *arguments: str) -> str:
        return run("nice", "env", "-C", self.source, "cargo", *arguments, seconds_max=3600)

    def test_the_workspace_resolves_without_deployment_files_and_development_flags(self) -> None:
        self.assertIn("anchorhold-server", self.cargo("tree", "--frozen", "--package=anchorhold"))
        for path in ("deploy", "docs", ".cargo"):
            self.assertFalse((self.source / path).exists(), path)

    def test_it_has_every_file_that_the_binary_was_built_from(self) -> None:
        listing = Path(os.environ["ANCHORHOLD_BINARY"] + ".d")
        if not listing.exists():
            self.skipTest("needs the list of sources that cargo writes beside the binary")
        paths = [Path(it).resolve() for it in shlex.split(listing.read_text())[1:]]
        # Generated code is beside the binary.
        read = [it.relative_to(ROOT) for it in paths if not it.is_relative_to(listing.parent)]
        self.assertIn(Path("console/dist/index.html"), read)
        self.assertEqual([it for it in read if not (self.source / it).exists()], [])

    @unittest.skipUnless("ANCHORHOLD_LONG" in os.environ, "needs ANCHORHOLD_LONG=1")
    def test_it_compiles(self) -> None:
        what = ["--profile=dist", "--package=anchorhold", "--package=xtask"]
        self.cargo("check", "--frozen", f"--target-dir={ROOT}/target/ci/image", *what)
