import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { sdkVersion } from "../../../../src/clients/typescript/version.ts";
import { workerName } from "../../../../src/clients/typescript/worker/worker-name.ts";

test("a worker without a name is shown with its host, process and this version of the SDK", () => {
  const text = readFileSync(new URL("../../../../package.json", import.meta.url), "utf8");
  assert.equal(sdkVersion, (JSON.parse(text) as { readonly version: string }).version);
  assert.match(
    workerName(),
    new RegExp(`^.+:${process.pid} sdk/${sdkVersion} #[0-9a-f]{16}$`, "u"),
  );
});
