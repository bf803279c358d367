import assert from "node:assert/strict";
import { test } from "node:test";
import { parseQuery } from "../src/map/search.js";
import { suggestExpression } from "../src/map/suggestion.js";
import { withinExpression, wordExpression } from "../src/map/words.js";

await test("a spelling that may be plain text is an expression only in the second place", () => {
  for (const text of ['alias == "a"', 'alias <> "a"', 'properties.a IN ("b")', 'properties.name:"a"', 'createTime > "2027-01-04"']) {
    assert.deepEqual(parseQuery(text), { kind: "filter", filter: { expression: text }, text });
  }
  assert.deepEqual(parseQuery('alias:"a"'), { kind: "either", plain: { kind: "id", id: 'alias:"a"' }, expression: 'alias:"a"' });
  for (const text of ["creator:'a'", 'creator in("a")', 'not tags:"a"', "Not (quality > 0.5)", 'NOT alias:"a"', "expireTime:*", 'updateTime = "2027-01-04"']) {
    assert.equal(parseQuery(text).kind, "either", text);
  }
  for (const text of ["not here", "notes", "alias inn", "creator in residence"]) assert.deepEqual(parseQuery(text), { kind: "word", text });
  assert.deepEqual(parseQuery("createTime=2027"), { kind: "filter", filter: { properties: { createTime: "2027" } }, text: "createTime=2027" });
});

await test("a position is read in its usual spellings", () => {
  for (const text of ["47.4647, 8.5492", "47.4647° N, 8.5492° E", "(47.4647, 8.5492)", "47,4647 8,5492", "47,4647; 8,5492", "8.5492e 47.4647n"]) {
    assert.deepEqual(parseQuery(text), { kind: "near", position: [8.5492, 47.4647] }, text);
  }
  for (const text of ["33.5°S 70.25°W", "−33.5,−70.25", "-33,5, -70,25"]) assert.deepEqual(parseQuery(text), { kind: "near", position: [-70.25, -33.5] }, text);
  assert.deepEqual(parseQuery("47,8"), { kind: "near", position: [8, 47] });
  for (const text of ["91, 0", "0, 181", "1 N, 2 S", "-1 S, 2 E"]) assert.throws(() => parseQuery(text), /^Error: write a/, text);
  for (const text of ["47", "1,2,3,4", "1 2 3", "47 North"]) assert.equal(parseQuery(text).kind, "word", text);
});

await test("conditions in plain text are rewritten as an expression", () => {
  for (const [text, expression] of [
    ['country = "CH"', 'properties.country = "CH"'],
    ["country='CH'", "properties.country = 'CH'"],
    ["country==CH", 'properties.country = "CH"'],
    ["country=CH AND tag:iata", 'properties.country = "CH" AND tags:"iata"'],
    ["tag:iata and creator:ann", 'tags:"iata" AND creator = "ann"'],
    ["a=1 b = 2", 'properties.a = "1" AND properties.b = "2"'],
    ["a=1, b>=2 || c<>x", '(properties.a = "1" AND properties.b >= 2) OR properties.c != "x"'],
    ["Asset Type == O'Hare && addr:city=St John's", `properties."Asset Type" = "O'Hare" AND properties."addr:city" = "St John's"`],
    ['name="a=1 and b=2"', 'properties.name = "a=1 and b=2"'],
    ['a==b"\\', String.raw`properties.a = "b\"\\"`],
    ["tag:pump,valve", '(tags:"pump" OR tags:"valve")'],
    ['status in (open, "a,b") and a=1', 'properties.status IN ("open", "a,b") AND properties.a = "1"'],
    ["priority > 3", "properties.priority > 3"],
    ["priority>=3", "properties.priority >= 3"],
    ["status != open", 'properties.status != "open"'],
    ["tags:pump", 'tags:"pump"'],
    ['name:"heath"', 'properties.name:"heath"'],
  ] as const) assert.equal(suggestExpression(text), expression);
  for (const text of ["country=CH", "country = CH", "name=Bed and Breakfast", "a=b=c", "a=", "tag:a b", "creator:ann", "Zurich", "Inn in Bern"]) {
    assert.equal(suggestExpression(text), undefined, text);
  }
});

await test("a suggestion keeps parentheses and negations", () => {
  for (const [text, expression] of [
    ["(country=CH OR country=DE) AND tag:iata", '(properties.country = "CH" OR properties.country = "DE") AND tags:"iata"'],
    ["(a=1 or (b=2 and c=3))", '(properties.a = "1" OR (properties.b = "2" AND properties.c = "3"))'],
    ["country=CH AND NOT type=heliport", 'properties.country = "CH" AND NOT properties.type = "heliport"'],
    ['country = "CH" AND NOT tag:iata', 'properties.country = "CH" AND NOT tags:"iata"'],
    ["country not in (CH, DE)", 'NOT properties.country IN ("CH", "DE")'],
    ["not type=heliport", 'NOT properties.type = "heliport"'],
    ["not(a=1 or b=2) and c=3", 'NOT (properties.a = "1" OR properties.b = "2") AND properties.c = "3"'],
    ["not tag:a,b", 'NOT (tags:"a" OR tags:"b")'],
    ["notes==Zurich (ZRH)", 'properties.notes = "Zurich (ZRH)"'],
    ['a==":)" and alias:*', 'properties.a = ":)" AND alias:*'],
    ["properties.Asset Type==x", 'properties."Asset Type" = "x"'],
  ] as const) assert.equal(suggestExpression(text), expression);
});

await test("nothing is suggested if a key or a value would take in more than was meant", () => {
  for (const text of [
    "(a=1 OR b=2", "a=1) AND (b=2", "a in (1, 2", "a in ()", "a in (1) b", 'a = "1" b', 'a = "1', '"a" b == 1', 'a in ("1" b)',
    "a==1 or 2", "a==1 not b=2", "a==1 and b and c=2", "b and a==1", "a not == 1", "!a==1", "a==1 && -tag:b", "a==1 b in (2)",
    "a==1 b:2", "a:1 b==2", "tag:a,b and c=1", "(a=1) b", "a==(1 or 2)",
  ]) assert.equal(suggestExpression(text), undefined, text);
});

await test("a word within text stays text", () => {
  assert.equal(withinExpression('" OR \\'), String.raw`properties.name:"\" OR \\" OR alias:"\" OR \\"`);
  assert.equal(withinExpression("*a*b%"), String.raw`properties.name:"\u002aa*b\u0025" OR alias:"\u002aa*b\u0025"`);
  assert.equal(wordExpression("5*", ["tag"]), String.raw`tags:"5\u002a"`);
  assert.equal(withinExpression("a".repeat(1100)), "");
});
