/**
 * Passes every row of the table of task fields through the codecs that are derived from the table.
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { describe, test } from "node:test";
import * as fc from "fast-check";
import { createTaskBody } from "../../../../src/common/api/schemas/tasks.ts";
import { DecodeError } from "../../../../src/common/base/bytes.ts";
import {
  findInvalidField,
  protoNameOf,
  taskFieldList,
} from "../../../../src/common/base/task/fields.ts";
import { decodeMetadata, encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { anyFields, exampleOf, serverFields } from "../../../task-fields.ts";

const protoTypes = { object: "string", text: "string", texts: "repeated string", number: "double" };

describe("each row", () => {
  for (const field of taskFieldList) {
    test(`${field.name}: its line is in both .proto files`, () => {
      for (const [file, message, number] of [
        ["producerpb", "CreateTask", field.create],
        ["workerpb", "Task", field.task],
      ] as const) {
        const text = readFileSync(
          new URL(`../../../../proto/${file}.proto`, import.meta.url),
          "utf8",
        );
        const body = text.split(`message ${message} {`)[1]?.split("\n}")[0] ?? "";
        const line = `  ${protoTypes[field.form]} ${protoNameOf(field)} = ${number};`;
        assert.ok(body.split("\n").includes(line), `${message} has no line${line}`);
      }
      assert.ok(field.create < 256, "one byte stands for the field in the log");
    });

    test(`${field.name}: has a rule, which its schema has too`, () => {
      assert.equal(findInvalidField({ [field.name]: exampleOf(field) }), null);
      const broken = field.form === "number" ? field.maximum + 1 : "\n";
      const value = field.form === "texts" ? [broken] : broken;
      assert.equal(findInvalidField({ [field.name]: value })?.name, field.name);
      // The route rejects an external id itself, to say what sets it.
      const isInSchema = field.name === "externalId" || !serverFields.includes(field.name);
      assert.equal(field.name in createTaskBody.properties, isInSchema);
    });
  }
});

describe("task metadata", () => {
  test("decodes all fields, and absent metadata means no fields", async () => {
    await fc.assert(
      fc.property(anyFields, (fields) => {
        const block = encodeMetadata(fields);
        assert.deepEqual(block ? decodeMetadata(block) : {}, fields);
      }),
    );
    assert.equal(encodeMetadata({}), null);
  });

  test("starts with the three strings that version 0.1 reads, in its format", () => {
    const first = Buffer.from("0008687474703a2f2f680000000361 3d62".replace(" ", ""), "hex");
    assert.deepEqual(decodeMetadata(first), { webhook: "http://h", traceState: "a=b" });
    assert.deepEqual(encodeMetadata({ webhook: "http://h", traceState: "a=b" }), first);
    const more = encodeMetadata({ webhook: "http://h", traceState: "a=b", timeLimitSeconds: 1 });
    assert.deepEqual(more?.subarray(0, first.length), first);
  });

  test("may hold fields of later versions", () => {
    const later = Buffer.concat([Buffer.alloc(6), Buffer.of(255, 2, 7, 7)]);
    assert.deepEqual(decodeMetadata(later), {});
  });

  test("is rejected if it is truncated", () => {
    const block = encodeMetadata({ timeLimitSeconds: 1 }) as Buffer;
    for (let end = 0; end < block.length; end++) {
      if (end !== 6) assert.throws(() => decodeMetadata(block.subarray(0, end)), DecodeError);
    }
  });
});
