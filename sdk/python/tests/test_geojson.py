"""GeoJSON as a region, without a node."""

import json
import re
import unittest
from types import SimpleNamespace

import anchorhold as ah
from anchorhold import _wire

RING = [(0, 0, 7), (1, 0), (1, 1), (0, 0)]


class GeoJsonTest(unittest.TestCase):
    def test_objects_text_and_geo_interfaces_give_their_polygons_in_order(self):
        geometries = [
            {"type": "Polygon", "coordinates": [RING, RING]},
            {"type": "MultiPolygon", "coordinates": [[RING], [RING]]},
        ]
        both = {"type": "GeometryCollection", "geometries": geometries}
        collection = {
            "type": "FeatureCollection",
            "crs": {"properties": {"name": "urn:ogc:def:crs:OGC:1.3:CRS84"}},
            "features": [{"type": "Feature", "geometry": it} for it in (None, both)],
        }
        shapely = SimpleNamespace(__geo_interface__=collection)
        for region in (collection, shapely, ah.Inside(json.dumps(collection))):
            polygon = _wire.region(region).polygon
            self.assertEqual([len(it.rings) for it in polygon.polygons], [2, 1, 1])
            self.assertEqual(polygon.polygons[0].rings[0].coordinates, [0, 0, 1, 0, 1, 1, 0, 0])
            self.assertFalse(polygon.HasField("local_space"))

    def test_a_mistake_is_named_by_its_path(self):
        projected = {"type": "LineString", "crs": "EPSG:2056", "coordinates": RING}
        corridor = _wire.region(ah.Along(projected, 5, space=0)).corridor
        self.assertTrue(corridor.HasField("local_space"))
        point = {"type": "Feature", "geometry": {"type": "Point"}}
        for geojson, expected in [
            (projected, "geojson.crs must be WGS84, not EPSG:2056"),
            (None, "geojson must be GeoJSON"),
            ({}, "geojson.type must be LineString"),
            ({"type": "FeatureCollection", "features": []}, "geojson has no LineString"),
            ({"type": "FeatureCollection", "features": [point]}, "features[0].geometry.type"),
            ({"type": "LineString", "coordinates": [(1, "2")]}, "geojson.coordinates[0] must"),
        ]:
            with self.assertRaisesRegex((TypeError, ValueError), re.escape(expected)):
                _wire.region(ah.Along(geojson, 5))
