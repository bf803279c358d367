"""What follows an error of the token function."""

from unittest import mock
from urllib.error import HTTPError, URLError

from test_faults import BROKEN, CREATED, EXPIRED, POSE, Scripted

import anchorhold as ah

REFUSED = HTTPError("http://127.0.0.1/token", 401, "Unauthorized", {}, None)


class TokenFunction(Scripted):
    def setUp(self) -> None:
        super().setUp()
        self.now = 0.0
        clock = mock.Mock(monotonic=lambda: self.now, sleep=self.sleep)
        for module in "_credential", "_transport":
            self.enterContext(mock.patch(f"anchorhold.{module}.time", clock))

    def sleep(self, seconds: float) -> None:
        self.now += seconds + 1e-6

    def test_a_refusal_gets_three_tries_and_then_the_whole_client_backs_off(self) -> None:
        fetch = mock.Mock(side_effect=REFUSED)
        create = self.client(self.node(CREATED), token=fetch).create_anchor
        self.raised(ah.Unauthenticated, create, POSE)
        self.assertEqual((fetch.call_count, self.now < 1), (3, True))
        while self.now < 120:
            self.assertIs(self.raised(ah.Unauthenticated, create, POSE).__cause__, REFUSED)
            self.sleep(0.1)
        self.assertEqual(fetch.call_count, 12)
        fetch.side_effect = ["t"]
        self.sleep(30)
        self.assertEqual(create(POSE).id, "a")

    def test_errors_of_the_network_are_retried_for_longer(self) -> None:
        fetch = mock.Mock(side_effect=[*[URLError("offline"), ConnectionResetError] * 5, "t"])
        self.assertEqual(self.client(self.node(CREATED), token=fetch).create_anchor(POSE).id, "a")

    def test_its_reason_is_kept_and_says_nothing_about_a_write(self) -> None:
        for reason in "SUBJECT_BLOCKED", "FIELD_INVALID":
            refusal = ah.PermissionDenied("no", reason=reason)
            fetch = mock.Mock(side_effect=["t", refusal, refusal])
            create = self.client(self.node(BROKEN, EXPIRED), token=fetch).create_anchor
            self.raised(ah.OutcomeUnknown, create, POSE)
            self.assertEqual(self.raised(ah.Unauthenticated, create, POSE).reason, reason)
