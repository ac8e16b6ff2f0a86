/** A node whose store has failed exits before it handles another request. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { test } from "node:test";
import { program, requires } from "../../prerequisites.ts";
import { makeDirectory, startServer } from "../process.ts";

const producers = 64;
/** Not every round has a request in the iteration of the event loop in which the store fails. */
const rounds = 5;

test("no request reads a failed store", requires(program("prlimit")), async (t) => {
  for (let round = 0; round < rounds; round++) {
    const directory = makeDirectory();
    t.after(directory.remove);
    const server = await startServer(directory.path);
    t.after(() => server.signal("SIGKILL"));
    const statuses = new Set<number>();
    let sent = 0;
    const produce = async () => {
      for (;;) {
        // From now on, every write to a file fails.
        if (++sent === 200) spawn("prlimit", [`--pid=${server.pid}`, "--fsize=0"]);
        const response = await fetch(`${server.url}/v1/tasks`, {
          method: "POST",
          headers: { "content-type": "application/json" },
          body: JSON.stringify({ queue: "q", payload: 1, idempotencyKey: `key-${sent}` }),
        });
        statuses.add(response.status);
        await response.text();
      }
    };
    await Promise.allSettled(Array.from({ length: producers }, produce));
    const { code, stdout } = await server.ended;
    assert.equal(code, 74);
    assert.deepEqual([...statuses], [202], stdout);
  }
});
