"""Checks that a release's tag names the version that every package states.

Usage, from the top directory: python3 .github/check_version.py v1.2.3
"""

import re
import sys
from pathlib import Path

# A file, and a pattern whose first match in it is the version.
VERSIONS = [
    ("Cargo.toml", r'^version = "(.*)"'),
    ("CHANGELOG.md", r"^## (\S+)"),
    ("deploy/helm/anchorhold/Chart.yaml", r"^version: (.*)"),
    ("deploy/helm/anchorhold/Chart.yaml", r"^appVersion: (.*)"),
    ("sdk/csharp/DotNet~/Anchorhold.csproj", r"<Version>(.*)</Version>"),
    ("sdk/csharp/package.json", r'^  "version": "(.*)"'),
    ("sdk/device/package.json", r'^  "version": "(.*)"'),
    ("sdk/python/src/anchorhold/__init__.py", r'^__version__ = "(.*)"'),
    ("sdk/typescript/package.json", r'^  "version": "(.*)"'),
]


def problems(tag: str) -> list[str]:
    """A line for each version that differs from the tag's."""
    # Cargo, Python and Debian each spell a pre-release in another way.
    if not re.fullmatch(r"v\d+\.\d+\.\d+", tag):
        return [f"the tag {tag} does not have the form v1.2.3"]
    lines = []
    for path, pattern in VERSIONS:
        match = re.search(pattern, Path(path).read_text(encoding="utf-8"), re.MULTILINE)
        if match is None:
            lines.append(f"{path} states no version: nothing matches {pattern}")
        elif f"v{match[1]}" != tag:
            lines.append(f"{path} has `{match[0].strip()}`, but the tag is {tag}")
    return lines


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    sys.exit("\n".join(problems(sys.argv[1])) or None)
