/** Runs the examples of the SDK's reference pages as one program. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { makeDirectory, startServer } from "../process.ts";

const root = new URL("../../..", import.meta.url);
const read = (page: string) => readFileSync(new URL(`src/docs/reference/${page}`, root), "utf8");

test("the examples in sdk.md and multi-cluster.md run", async (t) => {
  const directory = makeDirectory();
  const server = await startServer(join(directory.path, "data"));
  t.after(async () => {
    server.signal("SIGTERM");
    await server.ended;
    directory.remove();
  });
  const run = async (page: string) => {
    const blocks = [...read(page).matchAll(/^```\w+\n(.*?)^```/gmsu)].map(([, code]) => code);
    const program = blocks.join("").replaceAll(/http:\/\/[\w.]+:8080/gu, server.url);
    const args = ["--input-type=module", "--eval", program.replace("10_000", "100_000")];
    return (await promisify(execFile)(process.execPath, args, { cwd: root })).stdout;
  };
  const lines = (await run("sdk.md")).split("\n").slice(0, 3);
  const urls = ["https://example.org/200/cat.png", "published https://example.org/200/owl.png"];
  assert.deepEqual(lines, [...urls, "audit 1"]);
  assert.match(await run("multi-cluster.md"), /^(east|west)\n$/u);
});

test("sdk.md lists every call", () => {
  for (const [name, calls] of Object.entries(createClient())) {
    if (typeof calls !== "object") continue;
    const row =
      new RegExp(`^\\| \`${name}\` \\| (\`.*) \\|$`, "mu").exec(read("sdk.md"))?.[1] ?? "";
    assert.deepEqual(row.match(/\w+/gu)?.sort(), Object.keys(calls).sort(), name);
  }
});
