"""Like `python -m unittest -v`, but lists the skips for `.ci/run`, and fails without any test."""

import sys
import unittest


class CountingResult(unittest.TextTestResult):
    # Whether `testsRun` includes skipped tests depends on Python's version.
    passed = 0

    def addSuccess(self, test: unittest.TestCase) -> None:
        super().addSuccess(test)
        self.passed += 1


def main() -> int:
    runner = unittest.TextTestRunner(verbosity=2, warnings="default")
    runner.resultclass = CountingResult  # type: ignore[assignment]  # The stubs differ on streams.
    result = unittest.main(module=None, testRunner=runner, exit=False).result
    assert isinstance(result, CountingResult)
    for test, reason in result.skipped:
        print(f"SKIPPED: {test.id()}: {reason}")
    print(f"Python tests passed: {result.passed}")
    return 0 if result.wasSuccessful() and (result.passed or result.skipped) else 1


if __name__ == "__main__":
    sys.exit(main())
