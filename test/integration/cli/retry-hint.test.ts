/** Commands on finished tasks, and payloads that JavaScript's JSON functions would alter. */
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { makeDirectory, type Server, startServer } from "../process.ts";
import { reaching, runCli } from "./run.ts";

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

async function run(args: readonly string[], stdin?: string) {
  const given = stdin === undefined ? {} : { stdin };
  const { code, stdout, stderr } = await runCli(args, { env: reaching(server), ...given });
  return { code, stdout: stdout.trim(), stderr: stderr.trim() };
}

describe("a finished task", () => {
  test("is reported with its state, and how to retry it, when its key is used again", async () => {
    const create = ["enqueue", "invoice", "1", "--idempotency-key", "invoice-1"];
    const { stdout: id } = await run(create);
    const live = await run(create);
    assert.deepEqual([live.stdout, live.stderr], [id, "already exists (ready)"]);
    await run(["work", "invoice", "-n", "1", "--exec", "exit 100"]);
    const failed = await run(create);
    assert.equal(failed.stdout, id);
    const again = `quorumq task retry ${id}`;
    assert.equal(failed.stderr, `already exists (failed); to retry it: ${again}`);
    const json = JSON.parse((await run(["--json", ...create])).stdout) as object;
    assert.deepEqual(json, { id, queue: "invoice", duplicate: true, state: "failed" });
    assert.ok((await run(["task", "get", id])).stdout.includes(again));
  });

  test("is found by its key", async () => {
    const { stdout: id } = await run(["enqueue", "keyed", "7", "--idempotency-key", "a/b c&é"]);
    const found = await run(["task", "get", "--idempotency-key", "a/b c&é", "--json"]);
    assert.equal((JSON.parse(found.stdout) as { id: string }).id, id);
    assert.equal((await run(["task", "result", "--idempotency-key", "a/b c&é"])).code, 75);
    assert.equal((await run(["task", "get", "--idempotency-key", "other"])).code, 4);
    assert.equal((await run(["task", "get"])).code, 64);
  });

  test("is retried only if it matches the filter", async () => {
    for (const n of ["1", "2"]) await run(["enqueue", "mixed", n]);
    const { stdout: canceled } = await run(["enqueue", "mixed", "3"]);
    await run(["task", "cancel", canceled]);
    await run(["work", "mixed", "-n", "2", "--exec", "exit 100"]);
    const retry = (...flags: string[]) => run(["queue", "retry", "mixed", ...flags]);
    const none = "0 retried: mixed has no matching failed tasks";
    assert.equal((await retry("--failure-reason", "crashed")).stdout, none);
    assert.equal((await retry("--to", "2020-01-01T00:00:00Z")).stdout, none);
    assert.equal((await retry("--state", "completed")).code, 64);
    assert.equal((await retry("--failure-reason", "permanent")).stdout, "2 retried");
    const one = await run(["queue", "retry", "mixed", "--id", canceled]);
    assert.match(one.stdout, /^0 retried: .* is canceled; to retry it: quorumq task retry \S+$/);
    const wrong = await run(["queue", "retry", "mixd"]);
    assert.equal(wrong.stdout, "0 retried: mixd has no matching failed tasks");
    const elsewhere = await run(["queue", "retry", "other", "--id", canceled]);
    assert.match(elsewhere.stdout, /is in queue mixed$/);
  });

  test("that a bulk retry rejects makes it exit with 5, even if others run again", async () => {
    const enqueue = (...flags: string[]) => run(["enqueue", "partly", "1", ...flags]);
    await enqueue();
    await enqueue("--unique-key", "k");
    await run(["work", "partly", "-n", "2", "--exec", "exit 100"]);
    await enqueue("--unique-key", "k");
    const { code, stdout } = await run(["queue", "retry", "partly"]);
    assert.match(stdout, /^1 retried, 1 rejected/);
    assert.equal(code, 5);
  });
});

describe("payloads and results", () => {
  const account = '{"account":1970670598291982290,"price":10.00,"far":1.5e300}';

  test("keep every digit of a number", async () => {
    const { stdout: id } = await run(["enqueue", "pay", account]);
    await run(["work", "pay", "-n", "1", "--exec", "cat"]);
    assert.equal((await run(["task", "result", id])).stdout, account);
    const commands = [
      ["task", "get", id],
      ["task", "get", id, "--json"],
      ["task", "result", id, "--json"],
      ["task", "list", "--queue", "pay", "--json"],
    ];
    for (const command of commands) {
      const { stdout } = await run(command);
      assert.ok(stdout.includes(account), `${command.join(" ")}: ${stdout}`);
      assert.ok(!stdout.includes("payloadText") && !stdout.includes("resultText"), stdout);
    }
  });

  test("are printed on one line, whatever their format was", async () => {
    const { stdout: id } = await run(["enqueue", "pay", '{\n  "text": "a  b",\n  "n": 1.0\n}']);
    const shown = await run(["task", "get", id]);
    assert.match(shown.stdout, /^payload +\{"text":"a {2}b","n":1\.0\}$/m);
  });

  test("are rejected, not repaired, if they are not UTF-8", async () => {
    const path = join(directory.path, "latin1.json");
    writeFileSync(path, Buffer.from('"caf\u00e9"\n"tea"\n', "latin1"));
    const one = await run(["enqueue", "text", "--file", path]);
    assert.deepEqual([one.code, /is not UTF-8/.test(one.stderr)], [65, true]);
    const lines = await run(["enqueue", "text", "--lines", "--file", path]);
    assert.match(lines.stderr, /^line 1: payload: is not UTF-8.*\n1 created, 1 rejected$/);
  });

  test("keep Unicode line separators, and lose a byte order mark", async () => {
    const text = '"a\u2028b \u00e9"';
    const { stdout, stderr } = await run(
      ["enqueue", "u", "--lines", "--ids"],
      `\ufeff${text}\n2\n`,
    );
    assert.match(stderr, /2 created/);
    const [id = ""] = stdout.split("\n");
    const { payload } = JSON.parse((await run(["task", "get", id, "--json"])).stdout) as {
      payload: string;
    };
    assert.equal(payload, JSON.parse(text));
  });
});
