/** Runs the commands of src/docs/features/event-log.md. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { makeDirectory, startServer } from "../process.ts";
import { reaching, runCli, startCli } from "./run.ts";

test("queue events prints a queue's log, from a cursor, and follows it", async (t) => {
  const directory = makeDirectory();
  const server = await startServer(join(directory.path, "data"));
  t.after(async () => {
    server.signal("SIGTERM");
    await server.ended;
    directory.remove();
  });
  const env = reaching(server);
  const run = async (...args: string[]) => {
    const { code, stdout, stderr } = await runCli(args, { env });
    assert.equal(code, 0, stderr);
    return stdout;
  };
  await run("queue", "set", "mail", "--single-shard", "--event-log-size", "10000");
  await run("enqueue", "mail", '{"to": "ada@example.com"}');
  const [, cursor = ""] =
    /^(\d+-1) .* create .* ready$/mu.exec(await run("queue", "events", "mail")) ?? [];

  const follower = startCli(["queue", "events", "mail", "--after", cursor, "--follow"], { env });
  t.after(() => follower.signal("SIGKILL"));
  await run("queue", "purge", "mail", "--state", "ready", "--yes");
  await follower.until("removed");
  follower.signal("SIGTERM");
  assert.match((await follower.ended).stdout, /^\d+-2 .* purge .* removed\n$/u);

  const wrong = await runCli(["queue", "events", "mail", "--after", "soon"], { env });
  assert.match(wrong.stderr, /after must be the cursor/u);
});
