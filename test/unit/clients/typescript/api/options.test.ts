/** Every call and constructor rejects unknown options before it sends anything. */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import * as sdk from "../../../../../src/clients/typescript/index.ts";
import { closeServers, json, listen, type ScriptedServer } from "../http-server.ts";

let node: ScriptedServer;
let client: sdk.Client;
before(async () => {
  node = await listen((_, response) => json(response, 500, {}));
  client = sdk.createClient(node.url, { transport: "http" });
});
after(async () => {
  await client.close();
  closeServers();
});

/** Passes a value as plain JavaScript would. */
const loose = (value: unknown) => value as never;

async function assertRejected(call: () => unknown, message: string | RegExp): Promise<void> {
  const finish = async () => {
    const value = await call();
    if (Symbol.asyncIterator in Object(value)) for await (const _ of loose(value) as []) break;
  };
  await assert.rejects(finish, { code: "invalid_argument", message });
  assert.deepEqual(node.seen, []);
}

/** The arguments before the options of each call. The others take one string per missing argument. */
const leading: Readonly<Record<string, readonly unknown[]>> = {
  "tasks.enqueue": ["mail", {}],
  "tasks.enqueueMany": [[]],
  "tasks.signal": ["a", "b", 1],
  "tasks.update": ["a", { payload: 1 }],
  "queues.set": ["mail", {}],
  "queues.update": ["mail", () => ({})],
  "schedules.set": ["a", { queue: "a", payload: 1 }],
  "workflows.create": [{ tasks: {} }],
  "batches.create": [{}],
  "definitions.publish": [[]],
  "limits.set": ["a", {}],
  "limits.setKey": ["a", "b", {}],
  "workers.settleMany": [[]],
  "elections.settleNotifications": ["a", 1, []],
  "groups.releaseResources": ["a", "b", []],
  "cluster.addMember": [{}],
  "cluster.updateMember": ["a", {}],
};

test("every call of every namespace rejects an unknown option", async () => {
  const namespaces = Object.entries(client).filter(([, value]) => typeof value === "object");
  assert.equal(namespaces.length, 12);
  for (const [namespace, calls] of namespaces) {
    for (const [name, call] of Object.entries<(...args: unknown[]) => unknown>(calls)) {
      if (name === "handle") continue;
      const args = leading[`${namespace}.${name}`] ?? Array(call.length - 1).fill("a");
      const message = "timeoutMS: unknown option";
      const own = /^(create(?!$|Link$)|openSession$)/u.test(name);
      await assertRejected(
        () => call(...args, { timeoutMS: 1 }),
        own ? message : `${message}; did you mean timeoutMs?`,
      );
    }
  }
});

test("constructors reject unknown options, also in nested objects", async () => {
  const { createClient, defineTask } = sdk;
  const [url, endpoints, handler] = [node.url, "127.0.0.1:1", () => 1];
  const cases: readonly (readonly [() => unknown, string | RegExp])[] = [
    [() => createClient(url, loose({ tokn: "a" })), "tokn: unknown option; did you mean token?"],
    [() => createClient(loose({ endpoints: url })), "endpoints: unknown option; use url"],
    [() => createClient(loose({ connection: {} })), /^connection: .*pass the server's URL/u],
    [() => createClient(url, { tls: loose({ cafile: "a" }) }), /^tls\.cafile: .* caFile\?/u],
    [() => createClient(url, { tracing: loose({ attempt: "link" }) }), /^tracing\.attempt: /u],
    [() => createClient({ clusters: [loose({ name: "a", uri: url })] }), /^clusters\[0\]\.uri: /u],
    [() => createClient(url, { transport: loose("h2") }), /^transport: must be/u],
    [() => createClient("localhost:9092"), 'url: "localhost:9092" is not an http URL'],
    [() => defineTask(loose({ name: "a", schema: {} })), "schema: unknown option; use payload"],
    [() => defineTask({ name: "a", options: loose({ attempts: 1 }) }), /use maxAttempts$/u],
    [() => defineTask({ name: "a", payload: loose({ to: "string" }) }), /Standard Schema/u],
    [() => defineTask({ name: "a", sandbox: loose({ memory: 1 }) }), /^sandbox\.memory: /u],
    [
      () => createClient({ grpc: endpoints }).createWorker(loose({ handler, limiter: {} })),
      /create a limit/u,
    ],
    [() => createClient(url, loose({ timeout: 1 })), /use timeoutMs$/u],
    [() => sdk.createProducerStream(loose({ endpoints, windows: 1 })), /did you mean window\?/u],
    [
      () => sdk.createWorkerStream(loose({ endpoints, tokn: "a" }), loose({})),
      /did you mean token\?/u,
    ],
    [() => sdk.createOwner(loose({ endpoints: url, weigth: 1 })), /did you mean weight\?/u],
    [() => client.groups.createOwner(loose({ token: "a" })), "token: is an option of createClient"],
    [
      () => client.elections.createLeaderElector({ lock: "a", channels: [loose({ chanel: "a" })] }),
      /^channels\.chanel: /u,
    ],
    [() => new sdk.RetryTask("a", loose({ delay: 1 })), /use delaySeconds$/u],
  ];
  for (const [call, message] of cases) await assertRejected(call, message);
});

test("tasks reject the options of BullMQ and of other calls, wherever they are given", async () => {
  const { tasks, schedules, workflows, queues, limits } = client;
  const mail = sdk.defineTask({ name: "mail" });
  const derived = sdk.defineTask({ name: "mail", options: () => loose({ jobId: "a" }) });
  const daily = { cron: "@daily" };
  const cases: readonly (readonly [() => unknown, RegExp])[] = [
    [() => tasks.enqueue("mail", 1, loose({ key: "a" })), /use fairnessKey or idempotencyKey/u],
    [() => tasks.enqueue(derived), /^jobId: unknown option; use idempotencyKey/u],
    [() => tasks.enqueue(mail, 1, { delaySeconds: loose("5 months") }), /^delaySeconds: must be/u],
    [() => tasks.enqueueMany([loose({ name: "mail", data: 1 })]), /^name: .*use queue/u],
    [() => tasks.enqueueMany([mail.with(1, { after: ["a"] })]), /^after: unknown/u],
    [() => tasks.enqueueMany([loose(mail)]), /must be definition\.with/u],
    [() => tasks.list(loose({ status: "failed" })), /use state/u],
    [() => tasks.get(loose(undefined)), /needs an id or name/u],
    [() => schedules.set("a", mail.with(1), loose({ ...daily, tz: "UTC" })), /use timeZone/u],
    [() => schedules.set("a", mail.with(1, { delaySeconds: 1 }), daily), /^task\.delaySeconds/u],
    [() => workflows.create({ tasks: { a: mail.with(1, { uniqueKey: "a" }) } }), /a\.uniqueKey/u],
    [() => workflows.create(loose({ key: "a", tasks: {} })), /use id/u],
    [() => queues.set("a", loose({ attempts: 1 })), /use maxAttempts/u],
    [() => queues.set("a", loose(Promise.resolve({}))), /is a Promise; await it/u],
    [() => queues.pause("a", loose({ forSeconds: 1 })), /use seconds$/u],
    [
      () => workflows.create({ tasks: { a: loose({ queue: "a", payload: 1, children: [] }) } }),
      /use after$/u,
    ],
    [() => limits.set("a", loose({ max: 1 })), /use rate/u],
  ];
  for (const [call, message] of cases) await assertRejected(call, message);
});

test("workers and clients reject unknown events, and stop rejects unknown options", async () => {
  const listener = () => undefined;
  const worker = client.createWorker({ handler: listener });
  const cases: readonly (readonly [() => unknown, RegExp])[] = [
    [() => worker.on(loose("complete"), listener), /unknown event; did you mean completed\?$/u],
    [() => worker.on("failed", listener).once(loose("stalled"), listener), /use lost$/u],
    [() => worker.on("failed", loose(undefined)), /^listener: must be a function/u],
    [() => client.on(loose("error"), listener), /^error: unknown event; use one of connected, /u],
    [() => worker.stop(loose({ grace: 0 })), /use graceSeconds$/u],
    [() => worker.stop(loose(true)), /must be an object$/u],
  ];
  for (const [call, message] of cases) await assertRejected(call, message);
  await worker.stop({ graceSeconds: loose("10") });
});

test("a token that no header can carry is rejected at once", async () => {
  const message = /^token: has a line break/u;
  await assertRejected(() => sdk.createClient(node.url, { token: "secret\n" }), message);
  await assertRejected(
    () => sdk.createClient(node.url, { transport: "http", token: "a\n" }),
    message,
  );
  await assertRejected(() => sdk.createClient({ grpc: "a:1", token: "a\r\n" }), message);
  const lazy = sdk.createClient(node.url, { token: async () => "secret\n" });
  await assertRejected(() => lazy.queues.get("mail"), message);
  await assertRejected(() => lazy.tasks.enqueue("mail", 1), message);
});
