/** BullMQ's `Queue` with the options that make it fail fast, over a link that can be broken. */
import { deepEqual, equal, ok, rejects } from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { after, before, type TestContext, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { type BackendFactory, Queue, type QueueOptions } from "bullmq";
import { QueueBackend } from "../../../../../src/clients/bullmq/backend.ts";
import { failFastOf } from "../../../../../src/clients/bullmq/fail-fast.ts";
import {
  createClientEffects,
  type TestServerLink,
  testServerEffects,
} from "../../../../../src/clients/typescript/system.ts";
import { createTestServer, type TestServer } from "../../../../../src/testing/index.ts";

type Send = TestServerLink["send"];

let server: TestServer;
let queues = 0;
before(async () => {
  server = await createTestServer();
});
after(() => server.close());

const refuse: Send = () => Promise.reject(new Error("", { cause: { code: "ECONNREFUSED" } }));
const offline = { message: /^Stream isn't writeable/u };
const unknown = { code: "unknown_outcome", message: /may have taken effect/u };

function open(t: TestContext, options: QueueOptions) {
  const real = testServerEffects().get(server.url)?.testServer as TestServerLink;
  const link = { send: real.send, requests: 0 };
  const send: Send = (request) => {
    link.requests++;
    return link.send(request);
  };
  const effects = { ...createClientEffects(), testServer: { ...real, send } };
  const factory: BackendFactory = (name) =>
    new QueueBackend({ endpoints: server.url, effects }, name, {}, false, failFastOf(options));
  const queue = new Queue(`q${++queues}`, options, factory).on("error", () => undefined);
  t.after(() => queue.close());
  /** Repairs the link, and returns the names of the jobs once the queue has noticed. */
  const recover = async () => {
    link.send = real.send;
    for (;;) {
      const jobs = await queue.getWaiting().catch(() => setImmediate());
      if (jobs) return jobs.map(({ name }) => name);
    }
  };
  return { queue, link, deliver: real.send, recover };
}

test("without an offline queue, adds fail during an outage and never take effect", async (t) => {
  const { queue, link, recover } = open(t, { connection: { enableOfflineQueue: false } });
  await Promise.all([queue.add("before", {}), queue.getVersion()]);
  link.send = refuse;
  await rejects(queue.add("first", {}), offline);
  const { requests } = link;
  await rejects(queue.add("later", {}, { jobId: "a" }), offline);
  await rejects(queue.addBulk([{ name: "bulk", data: {}, opts: { jobId: "b" } }]), offline);
  equal(link.requests, requests);
  deepEqual(await recover(), ["before"]);
});

test("one broken connection fails no call", async (t) => {
  const { queue, link, deliver } = open(t, { connection: { enableOfflineQueue: false } });
  await queue.getVersion();
  link.send = async (request) => {
    link.send = deliver;
    await deliver(request);
    throw new Error("reset");
  };
  await queue.add("job", {}, { jobId: "a" });
  equal(await queue.count(), 1);
});

test("an add whose response is lost fails with an unknown outcome", async (t) => {
  const { queue, link, deliver, recover } = open(t, { connection: { maxRetriesPerRequest: 0 } });
  await queue.getVersion();
  link.send = async (request) => {
    link.send = refuse;
    await deliver(request);
    throw new Error("reset");
  };
  await rejects(queue.add("lost", {}, { jobId: "a" }), unknown);
  await rejects(queue.add("refused", {}), { name: "MaxRetriesPerRequestError" });
  deepEqual(await recover(), ["lost"]);
});

test("calls wait for the first connection, unless skipWaitingForReady is set", async (t) => {
  const connection = { enableOfflineQueue: false };
  const patient = open(t, { connection });
  const impatient = open(t, { connection, skipWaitingForReady: true });
  patient.link.send = refuse;
  impatient.link.send = refuse;
  const added = patient.queue.add("job", {});
  await rejects(impatient.queue.add("job", {}), offline);
  while (patient.link.requests < 3) await setImmediate();
  patient.link.send = patient.deliver;
  equal((await added).id, "1");
  deepEqual(await impatient.recover(), []);
});

test("an outage may last for as long as ioredis would reconnect", () => {
  const givesUpAt = (connection: object, outageMs: number) => {
    const { givesUpAfter } = failFastOf({ connection });
    return !givesUpAfter(outageMs - 1) && givesUpAfter(outageMs);
  };
  ok(givesUpAt({ maxRetriesPerRequest: 3 }, 3000));
  ok(
    givesUpAt({ options: { maxRetriesPerRequest: 2, retryStrategy: (n: number) => n * 50 } }, 150),
  );
  ok(givesUpAt({ maxRetriesPerRequest: null, retryStrategy: (n: number) => n < 3 && 10 }, 20));
  const [usual, endless] = [{}, { connection: { maxRetriesPerRequest: null } }].map(failFastOf);
  deepEqual([usual?.givesUpAfter(230_000), usual?.givesUpAfter(240_000)], [false, true]);
  equal(endless?.givesUpAfter(86_400_000), false);
});

test("commandTimeout ends the calls behind one that gets no response, too", async (t) => {
  const { queue, link, deliver } = open(t, { connection: { commandTimeout: 50 } });
  await queue.getVersion().catch(() => undefined);
  const gate = new EventEmitter();
  link.send = (request) => once(gate, "open").then(() => deliver(request));
  const add = (jobId: string) => rejects(queue.add("job", {}, { jobId }), unknown);
  const first = add("a");
  await setImmediate();
  await Promise.all([first, add("b")]);
  link.send = deliver;
  gate.emit("open");
});

test("a call that an outage interrupts between its writes has an unknown outcome", async (t) => {
  const { queue, link, deliver } = open(t, { connection: { enableOfflineQueue: false } });
  await queue.getVersion();
  link.send = (request) => (request.path.endsWith("/pause") ? deliver : refuse)(request);
  await rejects(queue.pause(), unknown);
  await rejects(queue.resume(), offline);
});
