"""What follows an error of the token function."""

from unittest import mock
from urllib.error import HTTPError, URLError

from fake_node import HANG
from test_faults import BROKEN, CREATED, EXPIRED, POSE, Scripted, events

import anchorhold as ah

REFUSED = HTTPError("http://127.0.0.1/token", 401, "Unauthorized", {}, None)
RESTARTING = HTTPError("http://127.0.0.1/token", 503, "Service Unavailable", {}, None)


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

    def test_a_backend_that_answers_503_for_4_s_fails_no_call_and_ends_no_watch(self) -> None:
        def fetch() -> str:
            if self.now < back_at:
                raise RESTARTING
            return "t"

        back_at = 4.0
        node = self.node(CREATED, [events("0"), EXPIRED], EXPIRED, [events("1", "a"), HANG])
        client = self.client(node, token=fetch)
        self.assertEqual(client.create_anchor(POSE).id, "a")
        with client.watch() as watch:
            back_at = self.now + 4
            self.assertEqual(next(watch).anchor.id, "a")
        self.assertGreater(self.now, 8)

    def test_only_a_status_from_400_to_404_is_a_refusal(self) -> None:
        wrapped = Exception("no token")
        wrapped.__cause__ = REFUSED
        refusals = ["400 Client Error", "error '404 Not Found'", "status=401", "port 443: HTTP 403"]
        others = [
            *["", "no", "HTTP 405", "HTTP 429: 400 calls at most", "HTTP 502: upstream said 401"],
            *["port=443", "port=401", "host:403", "/users/404", "id 7-401-a", "4010", "400 ms"],
        ]
        for errors, is_refusal in [
            ([wrapped, *map(Exception, refusals)], True),
            (map(Exception, others), False),
        ]:
            for error in errors:
                with self.subTest(repr(error)):
                    fetch = mock.Mock(side_effect=error)
                    client = self.client(self.node(CREATED), token=fetch)
                    self.raised(ah.Unauthenticated, client.create_anchor, POSE)
                    self.assertEqual(fetch.call_count == 3, is_refusal)

    def test_the_first_error_is_reported_and_a_long_outage_leaves_no_pause(self) -> None:
        fetch = mock.Mock(side_effect=[REFUSED, RESTARTING, *[KeyError()] * 1000])
        create = self.client(self.node(CREATED), token=fetch).create_anchor
        self.assertIs(self.raised(ah.Unauthenticated, create, POSE).__cause__, RESTARTING)
        self.assertGreater(self.now, 29)
        fetch.side_effect, before = ["t"], self.now
        self.assertEqual((create(POSE).id, self.now), ("a", before))

    def test_its_reason_is_kept_and_says_nothing_about_a_write(self) -> None:
        for reason in "SUBJECT_BLOCKED", "FIELD_INVALID":
            refusal = ah.PermissionDenied("no", reason=reason)
            fetch = mock.Mock(side_effect=["t", refusal, refusal])
            create = self.client(self.node(BROKEN, EXPIRED), token=fetch).create_anchor
            self.raised(ah.OutcomeUnknown, create, POSE)
            self.assertEqual(self.raised(ah.Unauthenticated, create, POSE).reason, reason)
