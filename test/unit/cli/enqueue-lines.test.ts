/**
 * `enqueue` retries lines that the server temporarily rejects, and reports those it could not send.
 */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { LineSender } from "../../../src/cli/commands/enqueue-lines.ts";
import type { CliSession } from "../../../src/cli/session.ts";
import type { Client } from "../../../src/clients/typescript/client.ts";
import { type ClientErrorCode, QuorumQError } from "../../../src/clients/typescript/errors.ts";

interface Sent {
  readonly payload: Buffer;
  readonly idempotencyKey?: string;
}

/**
 * Creates a sender whose server follows `script`: per call, an error code for all lines, or null
 * for success.
 */
function start(script: readonly (ClientErrorCode | null)[], prefix?: string) {
  const state = { calls: [] as string[][], notes: [] as string[], nowMs: 0, report: {} as unknown };
  const respond = async (items: readonly Sent[]) => {
    const code = script[state.calls.length] ?? null;
    state.calls.push(
      items.map(({ payload, idempotencyKey = "" }) => `${payload}${idempotencyKey}`),
    );
    if (code === "timeout") throw new QuorumQError(code, "no response");
    return items.map((_, i) => {
      if (code !== null) return { kind: "rejected", error: new QuorumQError(code, "not now") };
      return { kind: "created", handle: { id: `${i}`, duplicate: false } };
    });
  };
  const session = {
    effects: { clock: { monotonicMs: () => state.nowMs } },
    sleep: async (ms: number) => {
      state.nowMs += ms;
    },
    terminal: { note: (line: string) => state.notes.push(line) },
    output: {
      isJson: false,
      print: (value: unknown) => {
        state.report = value;
      },
    },
  };
  const job = {
    queue: "q",
    options: {},
    flags: prefix === undefined ? {} : { idempotencyKeyPrefix: prefix },
  };
  const { signal } = new AbortController();
  const sender = new LineSender(
    session as unknown as CliSession,
    { enqueueMany: respond } as unknown as Client["tasks"],
    job,
    signal,
  );
  const run = async (...lines: readonly string[]) => {
    for (const line of lines) await sender.add(line);
    await sender.finish();
    sender.report();
    return sender;
  };
  return { state, run };
}

describe("enqueue from lines", () => {
  test("waits for a leader and for capacity", async () => {
    const { state, run } = start(["no_leader", "overloaded", "insufficient_storage", null]);
    const { created, failure } = await run("1", "2");
    assert.deepEqual([created, failure, state.calls.length], [2, null, 4]);
    assert.match(state.notes[0] ?? "", /waiting for the server: not now \(no_leader\)/u);
  });

  test("retries after an unknown outcome only with an idempotency key prefix", async () => {
    const named = start(["unknown_outcome", null], "import");
    assert.equal((await named.run("1", "", "2")).created, 2);
    assert.deepEqual(named.state.calls, [
      ["1import:1", "2import:3"],
      ["1import:1", "2import:3"],
    ]);
    const other = start(["unknown_outcome", null]);
    const { created, rejected } = await other.run("1", "2");
    assert.deepEqual([created, rejected], [0, 2]);
  });

  test("stops when the server is unreachable or accepts nothing for ten minutes", async () => {
    const unreachable = await start(["timeout"]).run("1");
    assert.equal((unreachable.failure as QuorumQError).code, "timeout");
    const { state, run } = start(Array.from({ length: 700 }, () => "overloaded" as const));
    const full = await run("1", "2");
    assert.equal((full.failure as QuorumQError).code, "overloaded");
    assert.ok(state.nowMs > 600_000 && state.nowMs < 610_000);
    assert.deepEqual(state.report, {
      created: 0,
      duplicates: 0,
      rejected: 0,
      rejections: [],
      notSent: 2,
      firstNotSent: 1,
    });
  });

  test("does not retry when the token is rejected", async () => {
    const { state, run } = start(["permission_denied"]);
    assert.equal(((await run("1")).failure as QuorumQError).code, "permission_denied");
    assert.equal(state.calls.length, 1);
  });
});
