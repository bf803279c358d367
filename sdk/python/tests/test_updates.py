"""Upserts and batches of updates against a real cluster."""

import unittest
import uuid
from dataclasses import replace

import anchorhold as ah
import cluster

SPACE = 731


class Updates(unittest.TestCase):
    def setUp(self) -> None:
        self.client = self.enterContext(cluster.shared().client())

    def test_an_upsert_creates_and_then_updates(self) -> None:
        client, request_id = self.client, uuid.uuid4()
        turned = ah.LocalPose(SPACE, 0, 0, 0, ah.Quaternion(z=1.0, w=0.0))
        new = ah.NewAnchor(turned, alias="upserted", tags=["a"])
        first, created = client.upsert_anchor(new, request_id=request_id)
        self.assertEqual((first.alias, created), ("upserted", True))
        moved = ah.NewAnchor(ah.LocalPose(SPACE, 1, 0), alias="upserted")
        second, created = client.upsert_anchor(moved)
        self.assertEqual((second.id, second.tags, created), (first.id, ("a",), False))
        self.assertEqual(second.pose, replace(turned, x_m=1))
        self.assertEqual(client.upsert_anchor(new, request_id=request_id), (second, True))
        self.assertEqual(client.upsert_anchor(moved, paths=["tags"]).anchor.tags, ())
        self.assertRaises(ValueError, client.upsert_anchor, ah.NewAnchor(turned))
        client.delete_anchor(first)
        self.assertRaises(ah.AnchorDeleted, client.upsert_anchor, new, request_id=request_id)

    def test_the_items_of_a_batch_fail_by_themselves(self) -> None:
        client = self.client
        new = [ah.NewAnchor(ah.LocalPose(SPACE, x, 5), alias=f"upserted-{x}") for x in range(3)]
        client.upsert_anchors(new[:1])
        upserted = client.upsert_anchors(new)
        self.assertEqual([it.created for it in upserted], [False, True, True])
        anchors = [it.anchor for it in upserted]
        updates = [ah.AnchorUpdate(it, merge_properties={"a": "1"}, etag=it.etag) for it in anchors]
        self.assertEqual(client.update_anchors(updates[:1])[0].properties, {"a": "1"})
        with self.assertRaises(ah.BatchError) as partly:
            client.update_anchors(updates)
        self.assertEqual(list(partly.exception.errors), [0])
        self.assertIsInstance(partly.exception.errors[0], ah.EtagMismatch)
        self.assertEqual(partly.exception.results[1:], client.get_anchors(anchors[1:]))
        client.delete_anchors(anchors)
