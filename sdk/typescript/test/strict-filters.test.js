import assert from "node:assert/strict";
import { test } from "node:test";
import { Device } from "../dist/index.js";
import { scripted } from "./scripted.js";

const EMPTY = { anchors: [], count: "0", groups: [], nextPageToken: "" };
const REFUSED = [
  [{ properties: { city: undefined } }, "properties.city must be a string, not undefined"],
  [{ properties: { site: "A", city: null } }, "properties.city must be a string, not null"],
  [{ properties: new Map([["city", "Bern"]]) }, "properties must be a plain object"],
  [{ tagsAll: ["a", undefined] }, "tagsAll.1 must be a string"],
  [{ properties: Promise.resolve({ city: "Bern" }) }, "properties must be a plain object"],
  [{ properties: undefined }, "properties must not be undefined"],
  [{ tagsAll: undefined }, "tagsAll must not be undefined"],
  [{ tagsAny: undefined }, "tagsAny must not be undefined"],
  [{ tagsAny: [] }, "tagsAny must not be empty"],
  [{ tags_any: [] }, "tags_any must not be empty"],
  [{ creator: () => "ann" }, "creator must be a plain object, an array or a string"],
  [{ creator: undefined }, "creator must not be undefined.*Leave out"],
  [{ expression: undefined }, "expression must not be undefined"],
  [{ linkedTo: undefined }, "linkedTo must not be undefined"],
  [{ creator: "" }, "creator must not be empty"],
  [{ creator: null }, "creator must not be null"],
  [{ expression: "" }, "expression must not be empty"],
  [{ linkedTo: "" }, "linkedTo must not be empty"],
  [{ featureMapFormat: "" }, "featureMapFormat must not be empty"],
  [new URLSearchParams("creator=ann"), "must be a plain object"],
];

/** A device whose module answers a download with these steps, and then ends it. */
function deviceOf(client, ...steps) {
  const device = new Device(client, {});
  const done = { response: { leftOut: [], missing: [], evicted: [] } };
  return Object.assign(device, { call: async () => steps.shift() ?? done, sync: async () => undefined, save: async () => undefined });
}

test("every call refuses a condition that would be dropped, and sends nothing", async (t) => {
  const { client, requests } = await scripted(t, [EMPTY]);
  const device = deviceOf(client);
  const rejecting = [
    (query) => client.listAnchors(query).next(),
    (query) => client.listAnchorsPage(query),
    (query) => client.countAnchors(query),
    (query) => client.countAnchorsPage(query),
    (query) => client.locate(query),
    (query) => client.watch(query).next(),
    (query) => client.call("Localize", query),
    (query) => device.download(query),
    (query) => device.downloadWithReport(query),
  ];
  for (const name of ["filter", "linkedFilter"]) {
    for (const [filter, problem] of REFUSED) {
      const [query, error] = [{ [name]: filter }, new RegExp(`^TypeError: ${name}.${problem}`)];
      for (const call of rejecting) await assert.rejects(call(query), error);
      assert.throws(() => client.mirror(query).close(), error);
      assert.throws(() => client.resolver(query), error);
    }
  }
  assert.deepEqual(requests, []);
});

test("a filter may be undefined, and a property, the properties and tagsAll may be empty", async (t) => {
  const { client, requests } = await scripted(t, [EMPTY], { strictFilters: true });
  const filters = [undefined, {}, { properties: { note: "" }, tagsAny: ["a"] }, { properties: {}, tagsAll: [] }];
  for (const filter of filters) await client.countAnchors({ filter });
  assert.deepEqual(requests.map((it) => it.body.filter), filters);
});

test("with strictFilters, a device still sends its module's requests", async (t) => {
  const { client, requests } = await scripted(t, [EMPTY], { strictFilters: true });
  const filter = { properties: {}, tagsAll: ["notes"], linkedTo: "a" };
  const device = deviceOf(client, { method: "AnchorService/ListAnchors", request: { filter: { ...filter, tagsAny: [], creator: "" } } });
  await device.download({ anchors: { ids: ["a"] } });
  assert.deepEqual(requests.map((it) => it.body), [{ filter }]);
});

test("without strictFilters, an undefined property is an optional condition", async (t) => {
  const { client, requests } = await scripted(t, [EMPTY], { strictFilters: false });
  await client.countAnchors({ filter: { properties: { city: undefined }, creator: "", expression: "" } });
  // A node would refuse the empty creator.
  assert.deepEqual(requests[0].body.filter, { properties: {} });
});
