/**
 * A new optional request field needs only its schema. This test adds one in a copy of the sources,
 * and finds it in the SDK's types and requests, the CLI and the API reference.
 */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { cpSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

const root = fileURLToPath(new URL("../..", import.meta.url));
const copy = mkdtempSync(join(tmpdir(), "quorumq-new-field-"));
const description = "How long the first run waits";

async function node(...args: string[]): Promise<string> {
  return (await promisify(execFile)(process.execPath, args, { cwd: copy })).stdout;
}

const cli = (...args: string[]) =>
  node("--import", "./test/loader/register.mjs", "cli.ts", ...args);

before(async () => {
  for (const name of ["src", "deploy/build", "test/loader", "package.json", "tsconfig.json"]) {
    cpSync(join(root, name), join(copy, name), { recursive: true });
  }
  for (const name of ["node_modules", ".ci"]) symlinkSync(join(root, name), join(copy, name));
  const path = join(copy, "src/server/features/schedules/schema.ts");
  const start = "export const setScheduleBody = strictObject({";
  const field = `warmUpSeconds: Optional(integer("${description}", { minimum: 1, maximum: 600 })),`;
  writeFileSync(path, readFileSync(path, "utf8").replace(start, start + field));
  writeFileSync(
    join(copy, "cli.ts"),
    'import { runCli } from "./src/cli/main.ts"; await runCli(process.argv.slice(2), []);',
  );
  await node("deploy/build/generate.mjs");
});
after(() => rmSync(copy, { recursive: true }));

test("the SDK's types have the field", async () => {
  const program = `import type { ScheduleOptions } from "./src/clients/typescript/namespaces/schedules.ts";
    export const valid: ScheduleOptions = { warmUpSeconds: "5m" };
    // @ts-expect-error
    export const invalid: ScheduleOptions = { warmUpSeconds: true };`;
  writeFileSync(join(copy, "use.ts"), program);
  writeFileSync(join(copy, "use.json"), '{ "extends": "./tsconfig.json", "include": ["use.ts"] }');
  await node("node_modules/typescript/bin/tsc", "-p", "use.json");
});

test("the CLI has a flag with the field's description and range", async () => {
  const help = (await cli("schedule", "set", "--help")).replace(/\s+/gu, " ");
  assert.ok(help.includes(`--warm-up <duration> ${description} (1..600 s)`), help);
  await assert.rejects(cli("schedule", "set", "nightly", "mail", "--warm-up", "1h"), {
    code: 64,
    stderr: /--warm-up: must be a whole number of seconds in 1\.\.600/u,
  });
});

test("the CLI and the SDK send the field", async (t) => {
  const bodies: unknown[] = [];
  const server = createServer(async (request, response) => {
    const body = await text(request);
    if (request.method === "PUT") bodies.push(JSON.parse(body));
    response.end("{}");
  }).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const flags = ["--every", "1h", "--priority", "3", "--warm-up", "5m", "--url", url, "--json"];
  await cli("schedule", "set", "nightly", "mail", ...flags);
  assert.deepEqual(bodies, [
    { queue: "mail", payload: {}, priority: 3, everySeconds: 3600, warmUpSeconds: 300 },
  ]);
});

test("the API reference describes the field", async () => {
  await node("deploy/build/api-reference.mjs");
  const reference = readFileSync(join(copy, "dist/client/API.md"), "utf8");
  const options = reference.split(/^### /mu).find((part) => part.startsWith("ScheduleOptions\n"));
  assert.match(
    options ?? "",
    new RegExp(`warmUpSeconds.*${description}\\. Range: 1\\.\\.600`, "u"),
  );
});
