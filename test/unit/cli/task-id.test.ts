/** Short task ids. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { resolveTaskId } from "../../../src/cli/commands/task-id.ts";
import type { Client } from "../../../src/clients/typescript/client.ts";

function clientWith(count: number): Client {
  async function* list() {
    for (let i = 0; i < count; i++) yield { id: `id-${i}`, queue: "mail", state: "failed" };
  }
  return { tasks: { list } } as unknown as Client;
}

test("a short id is resolved, and any other text is left to the server", async () => {
  assert.equal(await resolveTaskId(clientWith(1), "0A1b2c3d"), "id-0");
  assert.equal(await resolveTaskId(clientWith(1), "nonsense"), "nonsense");
  await assert.rejects(resolveTaskId(clientWith(0), "0a1b2c3d", "mail"), { exitCode: 4 });
});

test("an ambiguous short id is an error that lists a bounded number of candidates", async () => {
  await assert.rejects(resolveTaskId(clientWith(2), "0a1b2c3d"), {
    exitCode: 65,
    message: /ambiguous; use one of id-0 \(mail, failed\), id-1 \(mail, failed\)$/u,
  });
  await assert.rejects(
    resolveTaskId(clientWith(500), "0a1b2c3d"),
    /id-9 \(mail, failed\), and more$/u,
  );
});
