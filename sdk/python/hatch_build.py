"""Generates the protobuf code at the start of a build, and requires the runtimes that it needs.

The code goes to `anchorhold.v1` and `anchorhold.admin.v1`, where protoc makes other packages import
it from. An sdist carries the generated code, because the .proto files are outside this directory.
"""

import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

from hatchling.metadata.plugin.interface import MetadataHookInterface


def generate(proto_root: Path, source_root: Path) -> None:
    """Replaces the generated packages below `source_root`."""
    protos: list[str] = []
    for package in ("anchorhold/v1", "anchorhold/admin"):
        found = sorted(map(str, (proto_root / package).rglob("*.proto")))
        if not found:
            raise FileNotFoundError(
                f"no .proto files in {proto_root / package}: build in a whole checkout"
            )
        protos += found
        shutil.rmtree(source_root / package, ignore_errors=True)
    outputs = [f"--{kind}_out={source_root}" for kind in ("python", "pyi", "grpc_python")]
    protoc = [sys.executable, "-m", "grpc_tools.protoc", f"-I{proto_root}"]
    subprocess.run([*protoc, *outputs, *protos], check=True)
    for package in ("anchorhold/v1", "anchorhold/admin", "anchorhold/admin/v1"):
        (source_root / package / "__init__.py").touch()


def version_in(path: Path, label: str) -> str:
    """The version that follows `label` in a generated file."""
    match = re.search(rf"{label}\D*([\d.]+)", path.read_text(encoding="utf-8"))
    if match is None:
        raise ValueError(f"{path} has no {label}")
    return match[1]


class GeneratedCode(MetadataHookInterface):
    """Hatchling runs this before it collects files."""

    def update(self, metadata: dict[str, Any]) -> None:
        root = Path(self.root).resolve()
        if not (root / "PKG-INFO").exists():
            generate(root.parent.parent / "proto", root / "src")
            shutil.copyfile(root.parent.parent / "LICENSE", root / "LICENSE")
        v1 = root / "src/anchorhold/v1"
        metadata["dependencies"] = [
            "googleapis-common-protos>=1.63.2",
            "grpcio>=" + version_in(v1 / "anchor_service_pb2_grpc.py", "GRPC_GENERATED_VERSION"),
            "protobuf>=" + version_in(v1 / "anchor_pb2.py", "Protobuf Python Version"),
        ]
