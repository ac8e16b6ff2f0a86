import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { renderPages } from "./reference-tables.ts";

test("the generated tables of routes, settings and metrics are current", async () => {
  const stale = [...(await renderPages())]
    .filter(([path, text]) => readFileSync(path, "utf8") !== text)
    .map(([path]) => path);
  assert.ok(stale.length === 0, `run npm run docs:tables to update ${stale.join(", ")}`);
});
