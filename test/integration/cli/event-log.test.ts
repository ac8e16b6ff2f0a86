/** Runs the examples of src/docs/features/event-log.md. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { DocumentBlocks } from "../document-blocks.ts";
import { entry, makeDirectory, type Server, startServer } from "../process.ts";
import { reaching, startCli } from "./run.ts";

const run = promisify(execFile);
const root = fileURLToPath(new URL("../../..", import.meta.url));
const blocks = new DocumentBlocks("src/docs/features/event-log.md");
const directory = makeDirectory();
let server: Server;

before(async () => {
  server = await startServer(join(directory.path, "data"));
});

after(async () => {
  server.signal("SIGTERM");
  await server.ended;
  directory.remove();
});

async function shell(commands: string): Promise<string> {
  const script = `quorumq() { "${process.execPath}" "${entry}" "$@"; }\n${commands}`;
  const env = { ...process.env, ...reaching(server) };
  return (await run("bash", ["-e", "-c", script], { env })).stdout;
}

test("the CLI and the SDK print a queue's log, and follow it from a cursor", async (t) => {
  const printed = await shell(blocks.take("sh", "queue events"));
  const [, cursor = "none"] = /^(\d+-1) .* create .* ready$/mu.exec(printed) ?? [];

  const script = blocks
    .take("js", "followEventLog")
    .replace("http://127.0.0.1:8080", server.url)
    .replace(/console\.log.*/u, "$& break;");
  const args = ["--input-type=module", "--eval", `${script}await client.close();`];
  assert.ok(
    (await run(process.execPath, args, { cwd: root })).stdout.startsWith(`${cursor} create`),
  );
  assert.deepEqual(blocks.left(), []);

  const follow = ["queue", "events", "mail", "--after", cursor, "--follow"];
  const follower = startCli(follow, { env: reaching(server) });
  t.after(() => follower.child.kill("SIGKILL"));
  await shell("quorumq queue purge mail --state ready --yes");
  await follower.until("removed");
  assert.match(follower.output.stdout, /^\d+-2 .* purge .* removed/u);
});

test("a malformed cursor is rejected with its rule", async () => {
  const response = await fetch(`${server.url}/v1/queues/mail/events?after=soon`);
  assert.equal(response.status, 400);
  assert.match(await response.text(), /must be the cursor.*"field":"after"/u);
});
