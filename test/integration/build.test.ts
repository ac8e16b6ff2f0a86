/** Properties of the build output in dist/. */

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { allRoutes } from "../../src/server/edge/http/routes/index.ts";
import { requestSchemasOf } from "../../src/server/edge/http/schema-compiler.ts";
import { features } from "../../src/server/node/features.ts";

test("the build has a validator for each body", () => {
  const folder = new URL("../../dist/server/", import.meta.url);
  const program = readdirSync(folder)
    .filter((name) => name.endsWith(".js"))
    .map((name) => readFileSync(new URL(name, folder), "utf8"))
    .join("\n");
  const texts = requestSchemasOf(allRoutes(features));
  assert.equal(program.match(/^ +\[.\{"type":"object"/gmu)?.length, texts.length);
});
