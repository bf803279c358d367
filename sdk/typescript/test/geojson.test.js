import assert from "node:assert/strict";
import { test } from "node:test";
import { along, inside } from "../dist/index.js";

const RING = [[0, 0, 7], [1, 0], [1, 1], [0, 0]];
const VERTICES = { coordinates: [0, 0, 1, 0, 1, 1, 0, 0] };

test("geometries, features and collections give their polygons in order", () => {
  const geometries = [{ type: "Polygon", coordinates: [RING, RING] }, { type: "MultiPolygon", coordinates: [[RING], [RING]] }];
  const features = [null, { type: "GeometryCollection", geometries }].map((geometry) => ({ type: "Feature", geometry }));
  const collection = { type: "FeatureCollection", crs: { properties: { name: "urn:ogc:def:crs:OGC:1.3:CRS84" } }, features };
  const polygons = [{ rings: [VERTICES, VERTICES] }, { rings: [VERTICES] }, { rings: [VERTICES] }];
  assert.deepEqual(inside(collection), { polygon: { polygons } });
  assert.deepEqual(inside(JSON.stringify(collection), { heights: { maxM: 3 } }), { polygon: { polygons, heights: { maxM: 3 } } });
});

test("a mistake in GeoJSON is named by its path", () => {
  const projected = { type: "LineString", crs: "EPSG:2056", coordinates: RING };
  assert.deepEqual(along(projected, 5, { localSpace: 0 }), { corridor: { lines: [VERTICES], radiusM: 5, localSpace: 0 } });
  for (const [geojson, expected] of [
    [projected, 'geojson.crs must be WGS84, not "EPSG:2056"'],
    [undefined, "geojson.type must be LineString"],
    [{ type: "FeatureCollection", features: [] }, "geojson has no LineString"],
    [{ type: "FeatureCollection", features: [{ type: "Feature", geometry: { type: "Point" } }] }, "geojson.features[0].geometry.type must be"],
    [{ type: "LineString", coordinates: [[1, null]] }, "geojson.coordinates[0] must be an array of numbers"],
  ]) {
    assert.throws(() => along(geojson, 5), (error) => error instanceof TypeError && error.message.startsWith(expected));
  }
});
