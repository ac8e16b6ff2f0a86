/** The version is written in several files, because each ecosystem reads its own. */
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

const read = (path: string) => readFileSync(new URL(`../${path}`, import.meta.url), "utf8");

const places: readonly (readonly [path: string, pattern: RegExp])[] = [
  ["package-lock.json", /"name": "quorumq",\s+"version": "(.*)"/g],
  ["deploy/helm/quorumq/Chart.yaml", /^(?:version|appVersion): (.*)/gm],
  ["src/clients/python/pyproject.toml", /^version = "(.*)"/gm],
  ["src/clients/python/quorumq/_transport.py", /^VERSION = "(.*)"/gm],
  ["src/clients/typescript/version.ts", /sdkVersion: string = "(.*)"/g],
  ["src/examples/nestjs/package.json", /"quorumq(?:-server)?": "(.*)"/g],
  ["src/examples/service/package.json", /"quorumq(?:-server)?": "(.*)"/g],
  // Only the newest entry.
  ["src/docs/changelog.md", /(?<!^## [\s\S]*)^## (\S+)/gm],
];

test("every package, the chart, the examples and the changelog have the same version", () => {
  const { version } = JSON.parse(read("package.json")) as { version: string };
  for (const [path, pattern] of places) {
    const found = new Set([...read(path).matchAll(pattern)].map((match) => match[1]));
    assert.deepEqual([...found], [version], path);
  }
});
