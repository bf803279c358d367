"""Takes the excepted tests out of a copy of a release's tests, for `.ci/check-released-sdks`.

Usage: released_sdk_exceptions.py EXCEPTIONS_FILE COMMIT COPY
"""

import re
import sys
import tomllib
from pathlib import Path

RELEASES = Path(__file__).resolve().parents[1] / "tests/releases"
TEST_FILES = re.compile(
    r"sdk/((python/)?tests/test_\w+\.py|typescript/test/[\w-]+\.test\.js|csharp/Tests~/\w+\.cs)"
)


def leave_out_test(path: Path, test: str, reason: str) -> None:
    """Marks a test as skipped. The C# tests have no such mark, so there it is removed."""
    name = re.escape(test)
    pattern, replacement = {
        ".py": (
            rf"^(?=    (async )?def {name}\()",
            f"    @__import__('unittest').skip({reason!r})\n",
        ),
        ".js": (rf'^test(?=\("{name}",)', "test.skip"),
        # The entry's first line, and then those that are empty, indented further, or its braces.
        ".cs": (rf'^( +)\["{name}"\] = .*=>.*\n((\1[ {{}}].*)?\n)*', ""),
    }[path.suffix]
    text, count = re.subn(pattern, lambda _: replacement, path.read_text(), flags=re.MULTILINE)
    if count != 1:
        raise ValueError(f"{path.name} has {count} tests named {test!r}, and must have one")
    path.write_text(text)


def leave_out_file(path: Path) -> None:
    if path.suffix == ".cs":
        # Program.cs names the tests of every file.
        tests = "public static Dictionary<string, Func<Task>> All = new();"
        path.write_text(f"static class {path.stem} {{ {tests} }}\n")
    else:
        path.unlink()


def apply(exceptions: str, commit: str, copy: Path) -> None:
    """Raises ValueError if an exception lacks a field, or names no release or no test."""
    for release, entries in tomllib.loads(exceptions).items():
        if not (RELEASES / release).is_dir() or not isinstance(entries, list):
            raise ValueError(f"{release}: expected [[COMMIT]] with a commit of tests/releases")
        for entry in entries:
            file, test, reason = (entry.get(it, "").strip() for it in ("file", "test", "reason"))
            if not (file and test and reason):
                raise ValueError(f"an exception needs a file, a test and a reason: {entry}")
            if not commit.startswith(release):
                continue
            path = copy / file
            if not TEST_FILES.fullmatch(file) or not path.is_file():
                raise ValueError(f"{release} has no file of tests named {file}")
            if test == "*":
                leave_out_file(path)
            else:
                leave_out_test(path, test, reason)
            # Python reports the tests that it skips.
            if test == "*" or path.suffix != ".py":
                print(f"SKIPPED: {file}: {test}: {reason}")


if __name__ == "__main__":
    try:
        apply(Path(sys.argv[1]).read_text(), sys.argv[2], Path(sys.argv[3]))
    except ValueError as error:
        sys.exit(f"error: {sys.argv[1]}: {error}")
