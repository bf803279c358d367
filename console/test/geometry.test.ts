import assert from "node:assert/strict";
import { test } from "node:test";
import { create } from "@bufbuild/protobuf";
import { KeyRangeSchema } from "../gen/anchorhold/v1/common_pb.js";
import { children, EARTH_END, FACES, firstKey, idWithin, indexAt, indexesIn, keyOfId, pointOf, toVector } from "../src/map/cells.js";
import { joinTiles } from "../src/map/counts.js";
import { readExif } from "../src/map/exif.js";
import { parseQuery } from "../src/map/search.js";
import { shapesOf } from "../src/map/shard-shapes.js";
import { gridOf, mercatorY, TILES_MAX } from "../src/map/tiles.js";
import { wordExpression } from "../src/map/words.js";
import { exif } from "./photos.js";

const WORLD = { west: -200, south: -85, east: 200, north: 85 };

await test("the center of a cell has an index inside the cell", () => {
  for (const cell of FACES.flatMap(children).flatMap(children).flatMap(children)) {
    const index = indexAt(pointOf(cell, 0.5, 0.5));
    assert.ok(cell.first <= index && index < cell.first + indexesIn(cell), JSON.stringify(cell));
  }
});

await test("a view has a bounded number of tiles, which cover it once", () => {
  const acrossTheAntimeridian = { west: 170, south: -20, east: 195, north: -10 };
  for (const view of [WORLD, acrossTheAntimeridian, { west: 8.54, south: 47.37, east: 8.5401, north: 47.3701 }]) {
    const { zoom, bounds: { west, south, east, north } } = gridOf(view);
    const width = west < east ? east - west : east - west + 360;
    assert.ok(Math.round((width / 360) * (mercatorY(south) - mercatorY(north)) * 4 ** zoom) <= TILES_MAX && zoom <= 24);
    assert.ok(south <= view.south && view.north <= north && (width === 360 || (west <= view.west && view.east <= west + width)));
    assert.ok(-180 <= west && east <= 180);
  }
  const { west, east } = gridOf(acrossTheAntimeridian).bounds;
  assert.ok(west <= 170 && -165 <= east && east < west);
});

await test("joined tiles are drawn where most of their anchors are", () => {
  const joined = joinTiles([{ position: [8, 4], count: 1 }, { position: [90, 0], count: 2 }, { position: [0, 0], count: 7 }], 0.1);
  assert.deepEqual(joined, [{ position: [1, 0.5], count: 8 }, { position: [90, 0], count: 2 }]);
});

await test("each shard is labelled inside itself, and only several shards have borders", () => {
  const cut = indexAt(toVector([8.54, 47.37]));
  const spans = [{ id: 1n, first: 0, end: cut }, { id: 2n, first: cut, end: EARTH_END }];
  const { labels, borders } = shapesOf(spans, WORLD, 1);
  assert.deepEqual(labels.map((label) => label && indexAt(toVector(label)) < cut), [true, false]);
  assert.ok(borders.length > 0);
  assert.deepEqual(shapesOf([{ id: 1n, first: 0, end: EARTH_END }], WORLD, 1).borders, []);
});

await test("the search box tells its forms apart", () => {
  assert.deepEqual(parseQuery("-33.9 151.2"), { kind: "near", position: [151.2, -33.9] });
  assert.deepEqual(parseQuery("alias:a=b"), { kind: "id", id: "alias:a=b" });
  assert.deepEqual(parseQuery("space:7"), { kind: "space", space: 7 });
  assert.deepEqual(parseQuery("a=b=c"), { kind: "filter", filter: { properties: { a: "b=c" } }, text: "a=b=c" });
  assert.deepEqual(parseQuery("tag:a=b"), { kind: "filter", filter: { tagsAll: ["a=b"] }, text: "tag:a=b" });
  for (const text of ["properties.a=1", 'NOT (tags:"a")', "alias:*", "creator = 'ann'", "priority>=3"]) {
    assert.deepEqual(parseQuery(text), { kind: "filter", filter: { expression: text }, text });
  }
  assert.equal(wordExpression('1" \\', [{ property: '"' }]), String.raw`properties."\""="1\" \\"`);
  assert.equal(wordExpression("a".repeat(700), ["alias"]), "");
  assert.throws(() => parseQuery("91, 0"), /latitude/);
  assert.throws(() => parseQuery("space:x"), /number/);
});

await test("EXIF gives the focal length and the position, in either byte order", () => {
  for (const isLittle of [true, false]) {
    const file = Buffer.concat([Buffer.from([0xff, 0xd8]), exif(isLittle)]);
    const { focal, position } = readExif(file, 3000, 4000);
    assert.deepEqual([focal?.ratio.toFixed(2), focal?.sigma, position], ["0.88", 0.05, [-70.25, -33.5]]);
    assert.equal(readExif(file, 3000, 3000).focal?.sigma, 0.3, "cropped");
  }
});

await test("damaged EXIF gives plausible values or none", () => {
  const whole = Buffer.concat([Buffer.from([0xff, 0xd8]), exif(true)]);
  for (let at = 0; at < whole.length; at++) {
    for (const file of [whole.subarray(0, at), ...[0, 0x7f, 0xff].map((byte) => Buffer.from(whole).fill(byte, at, at + 1))]) {
      const { focal, position: [lon, lat] = [0, 0] } = readExif(file, 4000, 3000);
      assert.ok((!focal || (focal.ratio >= 0.15 && focal.ratio <= 100)) && Math.abs(lon) <= 180 && Math.abs(lat) <= 90, `byte ${at}`);
    }
  }
});

await test("a range that can hold an anchor has an id to probe it with", () => {
  const bytes = (key: bigint): Uint8Array => Buffer.from(key.toString(16).padStart(32, "0"), "hex");
  const within = (start: bigint, end: bigint): string | undefined => idWithin(1, create(KeyRangeSchema, { start: bytes(start), end: bytes(end) }));
  assert.equal(within(1n << 96n, 2n << 96n), "00000001-0000-8000-8400-000000000000");
  const inCell = firstKey(1, 12_345) + 7n;
  assert.equal(keyOfId(within(inCell, inCell + 1n) ?? ""), inCell);
  assert.equal(within(1n << 96n, firstKey(1, 0)), undefined);
  assert.equal(within((2n << 96n) - 1n, 2n << 96n), undefined);
});
