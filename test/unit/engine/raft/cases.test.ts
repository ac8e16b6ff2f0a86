/**
 * Runs transcripts as tests, one per file: our own in testdata/ (UPDATE=1 writes the actual output
 * into them, for review), and those in the folder RAFT_CASES if it exists.
 */
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join, relative } from "node:path";
import { describe, test } from "node:test";
import { optional, requires } from "../../../prerequisites.ts";
import { findCases, runCase } from "./interpreter.ts";

const own = join(import.meta.dirname, "testdata");
const given = process.env["RAFT_CASES"] ?? "../shared/raft-cases";

for (const file of findCases(own)) {
  test(`transcript ${relative(own, file)}`, () => {
    assert.equal(runCase(file, process.env["UPDATE"] === "1").failure, "");
  });
}

describe(
  "external transcripts",
  requires(optional(`the folder ${given}`, existsSync(given))),
  () => {
    for (const file of findCases(given)) {
      test(`case ${relative(given, file)}`, () => assert.equal(runCase(file).failure, ""));
    }
  },
);
