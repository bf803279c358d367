"""Retries, batches, sessions and watches against scripted nodes."""

import pickle
import socket
import threading
import time
import unittest
import uuid
from functools import partial
from unittest import mock

from fake_node import HANG, Fail, FakeNode

import anchorhold as ah
from anchorhold.admin.v1.cluster_service_pb2 import GetServerInfoResponse
from anchorhold.v1 import anchor_service_pb2 as pb
from anchorhold.v1 import watch_service_pb2 as watch_pb

POSE = ah.GeoPose(1, 2)
CREATED = pb.CreateAnchorResponse(anchor={"id": "a"})
BROKEN = Fail("UNAVAILABLE")
NO_LEADER = Fail("UNAVAILABLE", "NO_LEADER")
EXPIRED = Fail("UNAUTHENTICATED", "CREDENTIAL_EXPIRED")
FENCED = Fail("FAILED_PRECONDITION", "NODE_FENCED")


def batch(*items):
    """An id for each item that is stored, and (code, reason) for the others."""
    return pb.BatchCreateAnchorsResponse(
        results=[
            {"anchor": {"id": item}}
            if isinstance(item, str)
            else {"error": {"code": item[0], "reason": item[1]}}
            for item in items
        ]
    )


def events(token, *ids):
    created = [{"type": "WATCH_EVENT_TYPE_CREATED", "anchor": {"id": id}} for id in ids]
    return watch_pb.WatchResponse(resume_token=token, events=created)


class Scripted(unittest.TestCase):
    def setUp(self):
        self.enterContext(mock.patch("random.SystemRandom.choice", lambda _, nodes: nodes[0]))
        # A busy machine must not add timeouts to the script.
        self.enterContext(mock.patch("anchorhold._transport._ATTEMPT_S", 25))

    def node(self, *script):
        node = FakeNode(*script)
        self.addCleanup(node.stop)
        return node

    def client(self, *nodes, **options):
        options.setdefault("token", "secret")
        return self.enterContext(ah.Client([node.address for node in nodes], **options))

    def after_failures(self, count):
        """Ends a call's time after so many failures, without waiting for a clock."""
        return mock.patch("anchorhold._retry.backoff_s", side_effect=[0] * (count - 1) + [1e6] * 9)

    def raised(self, kind, call, *arguments, **options):
        with self.assertRaises(kind) as caught:
            call(*arguments, **options)
        return caught.exception


class Formats(Scripted):
    NINE = GetServerInfoResponse(features=["format-8", "format-9", "jpeg"])
    TEN = GetServerInfoResponse(features=["format-10", "format-9", "jpeg"])

    def test_a_node_is_asked_for_a_format_until_it_has_said_yes(self):
        node = self.node(self.NINE, Fail("UNIMPLEMENTED"), self.TEN)
        client = self.client(node)
        self.assertEqual((client.has_format(10), client.has_format(9)), (False, True))
        self.raised(ah.AnchorholdError, client.has_format, 10)
        self.assertEqual((client.has_format(10), client.session().has_format(10)), (True, True))
        self.raised(TypeError, client.has_format, "10")
        self.assertEqual(len(node.requests), 3)

    def test_the_format_is_forgotten_with_its_cluster(self):
        node = self.node(self.TEN, CREATED, self.NINE)
        client = self.client(node)
        self.assertTrue(client.has_format(10))
        node.cluster = "restored"
        with self.assertLogs("anchorhold"):
            client.create_anchor(POSE)
        self.assertFalse(client.has_format(10))


class Retries(Scripted):
    def test_all_attempts_of_a_write_have_one_request_id(self):
        nodes = self.node(BROKEN, CREATED), self.node(HANG), self.node(NO_LEADER, BROKEN)
        with mock.patch("anchorhold._transport._ATTEMPT_S", 2):
            self.assertEqual(self.client(*nodes).create_anchor(POSE).id, "a")
        self.assertTrue(all(node.requests for node in nodes))
        ids = {request.request_id for node in nodes for request in node.requests}
        self.assertEqual([len(id) for id in ids], [36])

    def test_an_outcome_stays_unknown_until_an_answer_settles_it(self):
        commit_unknown = Fail("UNAVAILABLE", "COMMIT_UNKNOWN")
        for script, kind in [
            ([NO_LEADER], ah.Unavailable),
            ([BROKEN, NO_LEADER], ah.OutcomeUnknown),
            ([commit_unknown, NO_LEADER], ah.OutcomeUnknown),
            ([Fail("INTERNAL", "INTERNAL")], ah.OutcomeUnknown),
            ([BROKEN, EXPIRED], ah.OutcomeUnknown),
            ([BROKEN, Fail("RESOURCE_EXHAUSTED", "DISK_FULL")], ah.OutcomeUnknown),
            ([BROKEN, FENCED], ah.OutcomeUnknown),
            ([BROKEN, Fail("FAILED_PRECONDITION", "NOT_FINALIZED")], ah.OutcomeUnknown),
            ([BROKEN, Fail("NOT_FOUND", "ANCHOR_DELETED")], ah.AnchorDeleted),
        ]:
            with self.subTest(script=script), self.after_failures(3):
                node = self.node(*script)
                error = self.raised(kind, self.client(node).create_anchor, POSE)
                if kind is ah.OutcomeUnknown:
                    copy = pickle.loads(pickle.dumps(error))
                    self.assertEqual(copy.request_id, node.requests[0].request_id)
                    self.assertIn(copy.request_id, str(copy))

    def test_a_write_is_not_sent_again_after_the_machine_has_slept(self):
        node, now = self.node(BROKEN, CREATED), time.time()
        with mock.patch(
            "anchorhold._transport.wall_clock", lambda: now + 1200 * len(node.requests)
        ):
            self.raised(ah.OutcomeUnknown, self.client(node).create_anchor, POSE)
        self.assertEqual(len(node.requests), 1)

    def test_a_write_that_a_proxy_refuses_is_not_sent_again(self):
        node = self.node(Fail("UNKNOWN", message="Received http2 header with status: 413"), CREATED)
        error = self.raised(ah.AnchorholdError, self.client(node).create_anchor, POSE)
        self.assertEqual((type(error), len(node.requests)), (ah.AnchorholdError, 1))

    def test_a_write_that_never_left_is_known_to_have_failed(self):
        with socket.socket() as refusing, self.after_failures(2):
            refusing.bind(("127.0.0.1", 0))
            address = f"127.0.0.1:{refusing.getsockname()[1]}"
            with ah.Client(address, api_key="k") as client:
                self.assertIn(address, str(self.raised(ah.Unavailable, client.create_anchor, POSE)))

    def test_a_repeated_write_stays_unknown_until_it_is_answered(self):
        node = self.node(BROKEN, NO_LEADER, NO_LEADER, NO_LEADER, CREATED)
        client = self.client(node)
        with self.after_failures(1):
            id = self.raised(ah.OutcomeUnknown, client.create_anchor, POSE).request_id
            for caller in (client, client.session()):
                error = self.raised(ah.OutcomeUnknown, caller.create_anchor, POSE, request_id=id)
                self.assertEqual(error.request_id, id)
            self.raised(ah.Unavailable, client.create_anchor, POSE, request_id=uuid.uuid4())
        self.assertEqual(client.create_anchor(POSE, request_id=id).id, "a")

    @mock.patch("anchorhold._transport._UNKNOWN_IDS_MAX", 2)
    def test_only_the_latest_unknown_writes_are_remembered(self):
        create = self.client(self.node(BROKEN, BROKEN, BROKEN, NO_LEADER)).create_anchor
        with self.after_failures(1):
            ids = [self.raised(ah.OutcomeUnknown, create, POSE).request_id for _ in range(3)]
            self.raised(ah.Unavailable, create, POSE, request_id=ids[0])
            self.raised(ah.OutcomeUnknown, create, POSE, request_id=ids[1])

    def test_a_fenced_node_is_left_for_a_surviving_one(self):
        fenced, surviving = self.node(FENCED), self.node(CREATED)
        client = self.client(fenced, surviving)
        self.assertEqual([client.create_anchor(POSE).id for _ in range(2)], ["a", "a"])
        self.assertEqual((len(fenced.requests), len(surviving.requests)), (1, 2))

    def test_a_call_fails_at_once_if_all_nodes_are_fenced(self):
        nodes = self.node(FENCED), self.node(FENCED)
        error = self.raised(ah.FailedPrecondition, self.client(*nodes).create_anchor, POSE)
        self.assertEqual(error.reason, "NODE_FENCED")
        self.assertEqual([len(node.requests) for node in nodes], [1, 1])

    def test_a_retried_update_of_an_anchor_that_is_gone_says_so(self):
        client = self.client(self.node(BROKEN, pb.UpdateAnchorResponse()))
        self.raised(ah.AnchorDeleted, client.update_anchor, "a", tags=[])

    def test_a_retry_time_is_obeyed(self):
        node = self.node(Fail("RESOURCE_EXHAUSTED", "RATE_LIMITED", retry_after_s=3), CREATED)
        with mock.patch("anchorhold._transport.time.sleep") as sleep:
            self.client(node).create_anchor(POSE)
        sleep.assert_any_call(3)

    def test_an_overloaded_node_is_asked_less_and_less_often(self) -> None:
        refused = Fail("RESOURCE_EXHAUSTED", "OVERLOADED", retry_after_s=0.1)
        node = self.node(*[refused] * 6, CREATED)
        with mock.patch("anchorhold._transport.time") as clock:
            clock.monotonic.return_value = 0.0
            self.client(node).create_anchor(POSE)
        pauses = [call.args[0] for call in clock.sleep.call_args_list]
        self.assertEqual(pauses[:3], [0.1] * 3)
        self.assertGreaterEqual(min(pauses[4:]), 0.125)

    def test_redirects_are_followed_only_by_a_direct_client(self):
        for code, reason, key in [
            ("UNAVAILABLE", "NOT_LEADER", "leader"),
            ("FAILED_PRECONDITION", "WRONG_REGION", "endpoints"),
        ]:
            for direct in (True, False):
                named, other = self.node(CREATED), self.node(CREATED)
                first = self.node(Fail(code, reason, {key: named.address}))
                self.client(first, other, direct=direct).create_anchor(POSE)
                self.assertEqual((len(named.requests), len(other.requests)), (direct, not direct))

    def test_a_refused_token_is_fetched_again_once(self):
        node, tokens = self.node(EXPIRED, CREATED, EXPIRED), iter("123")
        client = self.client(node, token=lambda: next(tokens))
        client.create_anchor(POSE)
        self.raised(ah.Unauthenticated, client.create_anchor, POSE)
        self.assertEqual(node.credentials, [f"Bearer {token}" for token in "1223"])

    def test_a_failing_token_function_does_not_hide_an_unknown_outcome(self):
        fetch = mock.Mock(side_effect=["1", OSError("down"), OSError("down")])
        client = self.client(self.node(BROKEN, EXPIRED), token=fetch)
        with self.after_failures(2):
            self.raised(ah.OutcomeUnknown, client.create_anchor, POSE)
            error = self.raised(ah.Unauthenticated, client.create_anchor, POSE)
        self.assertIsInstance(error.__cause__, OSError)

    def test_a_token_function_that_lacks_a_network_is_called_again(self) -> None:
        node, fetch = self.node(CREATED), mock.Mock(side_effect=[OSError, TimeoutError, "t"])
        self.client(node, token=fetch).create_anchor(POSE)
        self.assertEqual(node.credentials, ["Bearer t"])

    def test_a_newer_reason_goes_by_its_code_and_escapes_are_shown_as_text(self):
        client = self.client(self.node(Fail("NOT_FOUND", "NEWER", message="a\x1b[2Jb")))
        self.assertEqual(str(self.raised(ah.NotFound, client.get_anchor, "a")), r"NEWER: a\x1b[2Jb")

    def test_an_empty_page_does_not_end_a_listing(self):
        last = pb.ListAnchorsResponse(anchors=[{"id": "a"}])
        node = self.node(pb.ListAnchorsResponse(next_page_token="p"), BROKEN, last)
        self.assertEqual([anchor.id for anchor in self.client(node).list_anchors()], ["a"])
        self.assertEqual([request.page_token for request in node.requests], ["", "p", "p"])


class Batches(Scripted):
    NO_LEADER, UNKNOWN, TAKEN = (14, "NO_LEADER"), (14, "COMMIT_UNKNOWN"), (6, "ALIAS_EXISTS")

    def kinds(self, node, count):
        anchors = [ah.NewAnchor(POSE)] * count
        error = self.raised(ah.BatchError, self.client(node).create_anchors, anchors)
        self.assertEqual(error.request_id, node.requests[0].request_id)
        return [type(result) for result in error.results]

    def test_a_batch_is_repeated_unchanged_and_keeps_what_succeeded(self):
        node = self.node(batch("a", self.UNKNOWN), batch(self.NO_LEADER, "b"))
        created = self.client(node).create_anchors([ah.NewAnchor(POSE)] * 2)
        self.assertEqual([anchor.id for anchor in created], ["a", "b"])
        self.assertEqual(node.requests[0], node.requests[1])

    def test_each_item_has_its_own_outcome(self):
        node = self.node(
            batch("a", self.UNKNOWN, self.NO_LEADER, self.TAKEN),
            batch("a", self.NO_LEADER, self.NO_LEADER, self.TAKEN),
        )
        with self.after_failures(2):
            expected = [ah.Anchor, ah.OutcomeUnknown, ah.Unavailable, ah.AliasExists]
            self.assertEqual(self.kinds(node, 4), expected)

    def test_a_lost_answer_makes_open_items_unknown(self):
        answer = batch("a", self.NO_LEADER)
        for script in [(answer, BROKEN), (BROKEN, answer)]:
            with self.after_failures(2):
                self.assertEqual(self.kinds(self.node(*script), 2), [ah.Anchor, ah.OutcomeUnknown])

    def test_a_failed_request_keeps_the_results_of_earlier_ones(self):
        kinds = self.kinds(self.node(batch(*"a" * 1000), EXPIRED), 2001)
        self.assertEqual(kinds, [ah.Anchor] * 1000 + [ah.Unauthenticated] * 1000 + [ah.Unavailable])

    @mock.patch("anchorhold._batch.ITEMS_MAX", 1)
    def test_a_repeated_batch_keeps_unanswered_items_unknown(self):
        unknown, refused = batch(self.UNKNOWN), batch(self.NO_LEADER)
        first = unknown, refused, refused
        node = self.node(*first, refused, NO_LEADER, NO_LEADER, batch("a"))
        create = partial(self.client(node).create_anchors, [ah.NewAnchor(POSE)] * 3)
        with self.after_failures(1):
            error = self.raised(ah.BatchError, create)
            kinds = [ah.OutcomeUnknown, ah.Unavailable, ah.Unavailable]
            self.assertEqual(list(map(type, error.results)), kinds)
            # The items are refused, in a refused request, and not sent.
            again = self.raised(ah.BatchError, create, request_id=error.request_id)
            self.assertEqual(list(map(type, again.results)), [ah.OutcomeUnknown] * 3)
            self.raised(ah.OutcomeUnknown, create, request_id=error.request_id)
        self.assertEqual(len(create(request_id=error.request_id)), 3)

    @mock.patch("anchorhold._batch.ITEMS_MAX", 1)
    def test_a_lost_answer_does_not_make_later_requests_unknown(self):
        node = self.node(batch(self.NO_LEADER), BROKEN, batch(self.NO_LEADER))
        with self.after_failures(2):
            self.assertEqual(self.kinds(node, 2), [ah.OutcomeUnknown, ah.Unavailable])


class Sessions(Scripted):
    def reply(self, kind, token, incarnation=0, shard=1):
        serving = {"shards": [{"shard_id": shard, "incarnation": incarnation}]}
        return kind(anchor={"id": "a"}, session_token=token, serving=serving)

    def test_writes_and_errors_add_to_the_token_and_reads_replace_it(self):
        node = self.node(
            self.reply(pb.CreateAnchorResponse, b"w"),
            Fail("NOT_FOUND", "ANCHOR_NOT_FOUND", {"session_token": b"e".hex()}),
            self.reply(pb.GetAnchorResponse, b"r"),
        )
        session = self.client(node).session()
        session.create_anchor(POSE)
        self.raised(ah.AnchorNotFound, session.get_anchor, "a")
        session.get_anchor("a")
        self.assertEqual(sorted(node.requests[2].read.session_token), sorted(b"we"))
        self.assertEqual((node.requests[2].read.consistency, session.token), (3, b"r"))

    def test_a_session_that_outgrows_its_token_reads_linearizably(self):
        found = self.reply(pb.GetAnchorResponse, b"r")
        too_many = Fail("INVALID_ARGUMENT", "SESSION_TOKEN_INVALID")
        for overflow in (self.reply(pb.GetAnchorResponse, b""), too_many):
            node = self.node(found, overflow, found)
            session = self.client(node).session()
            for _ in range(3):
                session.get_anchor("a")
            self.assertEqual((node.requests[-1].read.ByteSize(), session.token), (0, None))

    def test_a_failover_that_a_write_meets_is_reported_once(self):
        writes = [self.reply(pb.CreateAnchorResponse, b"w", number) for number in (0, 1)]
        session = self.client(self.node(*writes, self.reply(pb.GetAnchorResponse, b"r"))).session()
        session.create_anchor(POSE)
        session.create_anchor(POSE)
        self.raised(ah.SessionLost, session.get_anchor, "a")
        self.assertEqual(session.get_anchor("a").id, "a")

    def test_a_failover_that_a_node_finds_in_the_tokens_is_reported_once(self):
        lost = Fail("FAILED_PRECONDITION", "SESSION_LOST")
        written = self.reply(pb.CreateAnchorResponse, b"w", 1)
        # The node gets both tokens with the read, or with the merge after the write.
        for unmerged_bytes_max in (100, 0):
            node = self.node(written, lost, self.reply(pb.GetAnchorResponse, b"r"))
            session = self.client(node).session(token=b"g")
            with mock.patch("anchorhold._session._UNMERGED_BYTES_MAX", unmerged_bytes_max):
                session.create_anchor(POSE)
            self.raised(ah.SessionLost, session.get_anchor, "a")
            self.assertEqual(sorted(node.requests[1].read.session_token), sorted(b"gw"))
            self.assertEqual((session.token, session.get_anchor("a").id), (b"", "a"))

    def test_a_token_that_has_met_a_failover_is_not_handed_on(self):
        writes = [self.reply(pb.CreateAnchorResponse, b"%d" % it, it) for it in (0, 1)]
        session = self.client(self.node(*writes)).session()
        session.create_anchor(POSE)
        session.create_anchor(POSE)
        self.raised(ah.SessionLost, lambda: session.token)
        session.create_anchor(POSE)
        self.assertEqual(session.token, b"1")


class Watches(Scripted):
    def test_a_watch_resumes_with_the_last_token_and_a_new_credential(self):
        first = self.node([events("0"), events("1", "a", "b"), BROKEN])
        second = self.node([events("1"), events("2", "c"), EXPIRED], EXPIRED, [events("2"), HANG])
        tokens = iter("12")
        watch = self.client(first, second, token=lambda: next(tokens)).watch()
        seen = [(next(watch).anchor.id, watch.resume_token) for _ in range(3)]
        self.assertEqual(seen, [("a", "0"), ("b", "1"), ("c", "2")])
        while len(second.requests) < 3:
            self.assertEqual(watch.poll(0.01), [])
        self.assertEqual([request.resume_token for request in second.requests], ["1", "2", "2"])
        self.assertEqual(second.credentials[-1], "Bearer 2")

    def test_lost_changes_are_raised_and_a_restart_asks_for_the_existing(self):
        behind = Fail("RESOURCE_EXHAUSTED", "WATCH_FELL_BEHIND")
        node = self.node([events("0"), behind], [events("1"), events("2", "a"), HANG])
        watch = self.client(node).watch()
        self.raised(ah.ChangesLost, next, watch)
        watch.restart()
        self.assertEqual(next(watch).anchor.id, "a")
        self.assertEqual(node.requests[1], watch_pb.WatchRequest(include_existing=True))

    def test_a_shard_that_no_node_reaches_is_reported(self):
        node = self.node([events("0"), Fail("UNAVAILABLE", "SHARD_UNAVAILABLE")])
        self.raised(ah.Unavailable, next, self.client(node).watch())

    def test_closing_the_watch_or_its_client_ends_the_iteration(self):
        client = self.client(self.node([events("0"), HANG]))
        for closed in ("watch", "client"):
            watch = client.watch()
            threading.Timer(0.05, (watch if closed == "watch" else client).close).start()
            self.assertEqual(list(watch), [])
        self.raised(RuntimeError, client.get_anchor, "a")

    def test_a_dropped_watch_ends_its_thread(self):
        before = set(threading.enumerate())
        watch = self.client(self.node([events("0"), HANG])).watch()
        (reader,) = (it for it in set(threading.enumerate()) - before if "anchorhold" in it.name)
        del watch
        reader.join(60)
        self.assertFalse(reader.is_alive())


class Clusters(Scripted):
    def test_a_key_finds_its_cluster_and_the_client_stays_there(self):
        other = self.node(Fail("UNAUTHENTICATED", "CREDENTIAL_INVALID"), CREATED)
        own = self.node(CREATED, NO_LEADER, CREATED)
        other.cluster = "two"
        self.enterContext(mock.patch("anchorhold._nodes._REST_S", 0))
        client = self.client(other, own)
        with self.assertLogs("anchorhold") as logs:
            client.create_anchor(POSE)
            client.create_anchor(POSE)
        self.assertEqual((len(other.requests), len(own.requests)), (1, 3))
        self.assertIn("belong to different clusters", logs.output[0])
        self.assertIn(f"{other.address} belongs to another cluster", logs.output[1])

    def test_a_cluster_that_replaces_all_endpoints_is_used(self):
        nodes = [self.node(CREATED), self.node(CREATED)]
        client = self.client(*nodes)
        client.create_anchor(POSE)
        for node in nodes:
            node.cluster = "restored"
        with self.assertLogs("anchorhold"):
            self.assertEqual(client.create_anchor(POSE).id, "a")
