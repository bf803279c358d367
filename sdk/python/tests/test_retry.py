"""The SDK retries the reasons that the manual says to retry."""

import re
import unittest
from pathlib import Path

from anchorhold import AnchorholdError, _retry

ERRORS_PAGE = Path(__file__).parents[3] / "docs/reference/errors.md"


class TransientReasons(unittest.TestCase):
    def test_they_are_those_of_the_errors_page(self) -> None:
        page = ERRORS_PAGE.read_text(encoding="utf-8")
        rows = re.findall(r"^\| `(\w+)` \| (\w+) \| ([^|]+) \|", page, re.MULTILINE)
        transient = ("`same_node`", "`any_node`", "`other_node`")
        documented = {reason for reason, _, advice in rows if advice.startswith(transient)}
        self.assertIn("OVERLOADED", documented)
        for reason, code, _ in rows:
            name = re.sub(r"\B([A-Z])", r"_\1", code).upper()
            error = AnchorholdError("", reason=reason, code=name)
            self.assertEqual(_retry.is_transient(error), reason in documented, reason)
