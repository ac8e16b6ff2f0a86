import { equal } from "node:assert/strict";
import { test } from "node:test";
import * as fc from "fast-check";
import { isJsonObjectText, mergeAttributes } from "../../../../src/common/base/task/attributes.ts";

test("a merge keeps the text of values and the order of members", () => {
  const current = '{"b": 12345678901234567890, "2":1.0,"a":{"x":null}}';
  const changes = '{ "\\u0061" : [ "}," , {"y":"\\""} ] ,"c":1e2, "2": null }';
  const merged = '{"b":12345678901234567890,"a":[ "}," , {"y":"\\""} ],"c":1e2}';
  equal(mergeAttributes(current, changes), merged);
});

test("attributes without members are absent", () => {
  equal(mergeAttributes('{"a":1}', '{"a":null}'), undefined);
  equal(mergeAttributes(undefined, "{ }"), undefined);
});

test("a merge gives the same members as one of the parsed objects", async () => {
  const name = fc.constantFrom("", "a", '"', "\\", "end\\", "{:,", "é");
  const object = fc.dictionary(
    name,
    fc.jsonValue({ maxDepth: 2 }).filter((one) => one !== null),
  );
  const members = (value: object) => JSON.stringify(Object.entries(value));
  const property = fc.property(object, object, (a, b) => {
    const text = mergeAttributes(JSON.stringify(a), JSON.stringify(b, null, 1));
    equal(members(JSON.parse(text ?? "{}")), members({ ...a, ...b }));
  });
  await fc.assert(property);
});

test("only an object counts as attributes", () => {
  for (const text of ["[]", "null", '"{}"', "{", '{"a":1},{}', " {}"])
    equal(isJsonObjectText(text), false);
  equal(isJsonObjectText('{"a":[1]}'), true);
});
