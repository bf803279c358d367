"""Counts, expressions and orders, and the manual's recipes."""

import contextlib
import os
import re
import subprocess
import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock

import duckdb
from fake_node import FakeNode

import anchorhold as ah
import cluster
from anchorhold.v1 import anchor_service_pb2 as pb

PAGE = Path(__file__).parents[3] / "docs/apps/recipes.md"


def blocks(language):
    return re.findall(rf"```{language}\n(.*?)```", PAGE.read_text(), re.DOTALL)


def command(*arguments):
    subprocess.run(["anchorhold", *arguments], check=True, capture_output=True)


class Scripted(unittest.TestCase):
    def connect(self, node):
        self.addCleanup(node.stop)
        return self.enterContext(ah.Client([node.address], api_key="ahk_key"))

    def test_an_empty_expression_is_refused_before_anything_is_sent(self):
        node = FakeNode(pb.ListAnchorsResponse())
        client = self.connect(node)
        self.assertRaises(ValueError, client.list_anchors, filter=ah.Filter(expression=""))
        self.assertEqual(node.requests, [])

    def test_the_key_of_a_count_is_sent_as_it_is_given(self):
        node = FakeNode(pb.CountAnchorsResponse())
        client = self.connect(node)
        for call in client.count_anchors, client.count_anchors_page:
            for key in "Asset Type", '"Asset Type"', "'\"a\"'", r'"caf\u00e9"':
                call(group_by=f"properties.{key}")
                self.assertEqual(node.requests.pop().group_by, f"properties.{key}")

    def test_the_pages_of_a_count_are_added_up(self):
        def page(count, token, **mean):
            group = {"key": "0/0/0", "count": count, "mean_position": mean}
            return pb.CountAnchorsResponse(count=count, groups=[group], next_page_token=token)

        pages = page(3, "next", longitude_deg=8), page(1, "", latitude_deg=4)
        node = FakeNode(*pages)
        counts = self.connect(node).count_anchors(tile_zoom=0)
        self.assertEqual(counts, ah.Counts(4, {"0/0/0": 4}, {"0/0/0": ah.LatLon(1, 6)}))
        self.assertEqual(node.requests[1], pb.CountAnchorsRequest(tile_zoom=0, page_token="next"))

    def test_a_page_is_one_request_also_if_it_is_empty(self):
        node = FakeNode(pb.ListAnchorsResponse(next_page_token="third"))
        page = self.connect(node).list_anchors_page(page_token="second")
        self.assertEqual(page, ah.AnchorPage([], "third"))
        self.assertEqual(node.requests, [pb.ListAnchorsRequest(page_size=100, page_token="second")])


class Recipes(unittest.TestCase):
    def test_the_recipes_answer_their_questions(self):
        (questions, paging, _, fixture), page = blocks("python"), {}
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        path = f"{Path(cluster.BINARY).parent}{os.pathsep}{os.environ['PATH']}"
        self.enterContext(mock.patch.dict(os.environ, PATH=path, XDG_RUNTIME_DIR=str(directory)))
        self.enterContext(contextlib.chdir(directory))
        exec(fixture, page)
        resolve_log = f"--set=resolve_log={directory}/resolves.ndjson"
        address, key = self.enterContext(page["empty_cluster"](resolve_log))
        os.environ.update(ANCHORHOLD_ENDPOINTS=address, ANCHORHOLD_API_KEY=key)
        client = self.enterContext(ah.Client())
        urgent, minor, closed = (
            client.create_anchor(
                ah.GeoPose(47, 8), properties={"site": "A", "status": status, "priority": priority}
            )
            for status, priority in [("open", "10"), ("open", "3"), ("closed", "5")]
        )

        exec(questions, page)
        self.enterContext(page["client"])
        self.assertEqual((page["tickets"], page["by_site"], page["total"]), ([urgent], {"A": 1}, 3))
        by_age = sorted(
            [urgent, minor, closed], key=lambda it: (-it.create_time.timestamp(), it.id)
        )
        self.assertEqual(page["newest"], by_age)
        self.assertAlmostEqual(page["markers"]["8/133/90"].latitude_deg, 47, places=6)
        self.assertEqual(client.get_anchor(urgent).properties["status"], "assigned")
        self.check_resolve_log(client, urgent, minor)
        exec(paging, page)
        self.check_pages(client, page["tickets_page"])

    def check_pages(self, client, tickets_page):
        new = ah.NewAnchor(ah.GeoPose(47, 8), properties={"status": "open", "priority": "4"})
        tickets = sorted(client.create_anchors([new] * 25), key=lambda it: it.id)
        first, token = tickets_page()
        self.assertEqual((first, tickets_page(token)), (tickets[:20], (tickets[20:], "")))

    def check_resolve_log(self, client, found, unused):
        scene = cluster.shared().data_dir / "scene"
        folders = f"--model={scene}/sparse", f"--images={scene}/images"
        command("anchor", "map", "build", found.id, *folders, "--no-floor")
        client.set_feature_map(unused, client.get_feature_map(found))
        command("export", "anchors.ndjson")
        os.environ["ANCHORHOLD_API_KEY"] = client.create_token("ann", search=True).secret
        localize = "localize", f"{scene}/queries/query-1.png"
        command(*localize, "--anchor", found.id)
        self.assertRaises(subprocess.CalledProcessError, command, *localize, "--near=1,2")
        # A thread of the node writes the lines.
        for _ in range(600):
            if all(it in Path("resolves.ndjson").read_text() for it in (found.id, "NO_CANDIDATES")):
                break
            time.sleep(0.1)
        failures, unfound = (duckdb.sql(it).fetchall() for it in blocks("sql")[0].split("\n\n"))
        self.assertEqual({row[1] for row in failures}, {"NO_CANDIDATES"})
        self.assertEqual([str(row[0]) for row in unfound], [unused.id])
