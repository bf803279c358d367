"""The encodings of a CA file."""

import tempfile
import unittest
from pathlib import Path

from anchorhold._nodes import _read_ca

PEM = """\
-----BEGIN CERTIFICATE-----
MIHUMIGHAhRnNF/AggTe9YyPwbYbHvMbon6KzjAFBgMrZXAwDDEKMAgGA1UEAwwB
YTAgFw0yNjEyMjgyMzE3MjlaGA8yMTI2MTIwNDIzMTcyOVowDDEKMAgGA1UEAwwB
YTAqMAUGAytlcAMhAAL4M9vhhnQLCs+3IS1rC3OzauEbJCxxLDqeCvFowEgBMAUG
AytlcANBAK+vHuaptXpePD+KqIWwLIc7pwxyvT0QJ/rwCXiLe9Z0rzlOM4Ju8KEl
HCfRBY1IMRtjwg0699U/tEcRFYKnEAA=
-----END CERTIFICATE-----
"""
COMMENTED = f"\n# Łódź\n{PEM}"


class CaFile(unittest.TestCase):
    def read(self, data: bytes) -> bytes:
        path = Path(self.enterContext(tempfile.TemporaryDirectory()), "ca.crt")
        path.write_bytes(data)
        return _read_ca(path)

    def test_utf8_and_marked_utf16_are_read_also_where_files_were_joined(self) -> None:
        self.assertIn(PEM.encode(), self.read(COMMENTED.encode()))
        for encoding in ("utf-8", "utf-16-le", "utf-16-be"):
            with self.subTest(encoding):
                self.assertEqual(self.read(f"\ufeff{PEM}".encode(encoding) * 2), PEM.encode() * 2)

    def test_another_encoding_is_refused_at_its_first_bad_line(self) -> None:
        for data, line in ((COMMENTED.encode("cp1250"), 2), (PEM.encode("utf-16-le"), 1)):
            with self.assertRaisesRegex(ValueError, f"line {line} of .* save it as PEM in UTF-8"):
                self.read(data)
