/** The BullMQ backend, against a real node over a link that rejects or delays chosen requests. */

import { deepEqual, equal, match, rejects } from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { type BullOptions, QueueBackend } from "../../../../../src/clients/bullmq/backend.ts";
import {
  createClientEffects,
  type TestServerLink,
  testServerEffects,
} from "../../../../../src/clients/typescript/system.ts";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { transactionsModule } from "../../../../../src/server/features/transactions/commands.ts";
import { Overdrafts } from "../../../../../src/server/router/overdrafts.ts";
import { createTestServer } from "../../../../../src/testing/index.ts";
import { jsonOfBody } from "./bodies.ts";

type TransactCommand = Parameters<(typeof transactionsModule.commands)[0]["apply"]>[1];
type Request = Parameters<TestServerLink["send"]>[0];
const forbidden = { status: 403, headers: {}, text: "{}" };

async function start(t: TestContext) {
  const server = await createTestServer();
  t.after(server.close);
  const link = testServerEffects().get(server.url)?.testServer as TestServerLink;
  const real = createClientEffects();
  let skippedMs = 0;
  const skip = (ms: number) => {
    skippedMs += ms;
  };
  const clock = {
    wallMs: () => real.clock.wallMs(),
    monotonicMs: () => real.clock.monotonicMs() + skippedMs,
  };
  const open = (send = link.send, options: BullOptions = {}) => {
    const effects = { ...real, clock, testServer: { ...link, send } };
    const backend = new QueueBackend({ endpoints: server.url, effects }, "q", options, false);
    t.after(() => backend.close(true));
    return backend;
  };
  return { client: server.client, link, open, skip, advance: server.advance };
}

const has = (request: Request, text: string) => jsonOfBody(request.body).includes(text);

test("a job is not failed because its completion was interrupted", async (t) => {
  const { link, open } = await start(t);
  let attempts = 0;
  const backend = open(async (request) => {
    if (!has(request, '"op":"complete"')) return link.send(request);
    if (attempts++ === 0) throw new Error("reset");
    return forbidden;
  });
  const job = { id: "1", name: "job", data: "{}", opts: {}, timestamp: 1 };
  await backend.addJob(job as never, "");
  await backend.moveToActive("token");
  const closed = { message: "Connection is closed." };
  await rejects(backend.moveToCompleted(job, null, false, "token", false), closed);
  await rejects(backend.moveToFailed(job, closed.message, false, "token", false), closed);
  equal(await backend.getState("1"), "active");
});

test("a job that has waited for a large part of its lock does not start under it", async (t) => {
  const { link, open, skip, advance } = await start(t);
  let isSlow = false;
  // The worker reads the scheduler of a job that has stalled too often, before it starts the job.
  const backend = open(async (request) => {
    if (isSlow && has(request, '"repeat:s"')) skip(20_000);
    return link.send(request);
  });
  const job = { id: "1", name: "job", data: "{}", opts: {}, timestamp: 1 };
  await backend.addJob({ ...job, repeatJobKey: "s" } as never, "");
  for (let stalls = 0; stalls < 2; stalls++) {
    await backend.moveToActive("token");
    await advance(40);
  }
  isSlow = true;
  equal((await backend.moveToActive("token"))[0], null);
  equal(await backend.getState("1"), "waiting");
});

test("a failure for which the server has no space is stored in short", async (t) => {
  const { link, open } = await start(t);
  const backend = open(link.send);
  const job = { id: "1", name: "job", data: "{}", opts: { attempts: 3 }, timestamp: 1 };
  await backend.addJob(job as never, "");
  const failedReason = "é".repeat(500);
  const fieldsToUpdate = { failedReason, stacktrace: JSON.stringify(["at f ".repeat(500)]) };
  const settles = [
    () => backend.retryJob("1", false, "token", { fieldsToUpdate }),
    () => backend.moveToDelayed("1", 1, 0, "token", { fieldsToUpdate }),
    () => backend.moveToFailed(job, failedReason, false, "token", false, fieldsToUpdate),
  ];
  for (const settle of settles) {
    await backend.moveToActive("token");
    const spent = t.mock.method(
      Overdrafts.prototype,
      "admit",
      (_: string, command: TransactCommand) => {
        if (transactionsModule.commands[0].purpose?.(command) === "settle") return null;
        throw new QueueError("insufficient_storage", "the allowance is spent");
      },
    );
    await settle();
    equal(spent.mock.callCount() > 1, true);
    spent.mock.restore();
  }
  equal(await backend.getState("1"), "failed");
});

test("a size of the event log that is denied is reported, and applied by a later process", async (t) => {
  const { client, link, open } = await start(t);
  const meta = { "opts.maxLenEvents": 500 };
  const denied = open(async (request) =>
    request.method === "PUT" ? forbidden : link.send(request),
  );
  const errors: Error[] = [];
  await denied.on("error", (error) => errors.push(error)).setQueueMeta(meta);
  match(errors.join(), /streams\.events\.maxLen/u);
  await open().setQueueMeta(meta);
  equal((await client.queues.getSettings("q")).eventLogSize, 500);
});

test("drain keeps the job of a scheduler that is created again meanwhile", async (t) => {
  const { link, open } = await start(t);
  const other = open();
  const next = Date.now() + 3_600_000;
  const upsert = () =>
    other.addJobScheduler("s", next, "{}", {}, { name: "s", pattern: "0 0 1 1 *" }, {});
  const [jobId] = await upsert();
  const draining = open(async (request) => {
    if (has(request, '"op":"remove"')) await upsert();
    else if (has(request, '"repeat:s"')) await other.removeJobScheduler("s");
    return link.send(request);
  });
  await draining.drain(true);
  deepEqual([await other.isJobScheduler("s"), await other.getState(jobId)], [true, "delayed"]);
});
