/**
 * On a node with 512 MB and 1,024 descriptors, one tenant fills every pool to its bound at once. A
 * second tenant must still be able to use every feature, also after a crash of the node.
 *
 * Objects that live on disk may have no bound. The nightly run stores more of them than would fit in
 * memory. Other runs store a hundredth of that, and leave most of the connections idle. These
 * variables change the run:
 *
 *   SHARDS=1,4           the numbers of shards to test
 *   ONLY=keys,watches    only these kinds of attacks/fillers.ts and attacks/occupation.ts
 *   CGROUP=no            a heap bound, even if a cgroup can be created
 *   NODE_FLAGS=          Node.js flags in place of those of `npm start`
 */
import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import type { Socket } from "node:net";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { metricSum } from "../../bench/measure/exposition.ts";
import { UsageSampler } from "../../bench/measure/process-usage.ts";
import { startFlags } from "../../bench/paths.ts";
import { isNightly } from "../prerequisites.ts";
import { createContainer } from "./attacks/container.ts";
import { fill, fillers } from "./attacks/fillers.ts";
import { sized } from "./attacks/hostile-frames.ts";
import { occupationKinds, occupy } from "./attacks/occupation.ts";
import { RawStream, tokens, tokensEnv } from "./attacks/target.ts";
import { type ClaimedTask, listOf, Tenant } from "./attacks/tenant.ts";
import { launchServer, type Server, untilReady } from "./process.ts";
import { WebhookReceiver } from "./webhook-receiver.ts";

const { SHARDS = isNightly ? "1,4" : "1", ONLY, CGROUP, NODE_FLAGS } = process.env;
const isSelected = (kind: string) => ONLY?.split(",").includes(kind) ?? true;
const descriptors = 1024;
const container = createContainer(512, descriptors, CGROUP !== "no");
const flags = [NODE_FLAGS ?? startFlags().join(" "), ...container.nodeFlags].join(" ");
const dockerfile = readFileSync(new URL("../../deploy/Dockerfile", import.meta.url), "utf8");
const [, arenas = "0"] = /MALLOC_ARENA_MAX=(\d+)/u.exec(dockerfile) ?? [];
const deadlineMs = 60_000;

const receivers: WebhookReceiver[] = [];

async function startReceiver(status: number): Promise<WebhookReceiver> {
  const receiver = await WebhookReceiver.start(() => status);
  receivers.push(receiver);
  return receiver;
}

/** Enough receivers for their calls to take all descriptors, if only each receiver had a bound. */
const hanging: string[] = [];
for (let i = 0; i < 40; i++) hanging.push((await startReceiver(0)).url);

after(async () => {
  await Promise.all(receivers.map((one) => one.stop()));
  container.remove();
});

async function until(what: string, isDone: () => boolean | Promise<boolean>): Promise<void> {
  const end = performance.now() + deadlineMs;
  while (!(await isDone())) {
    assert.ok(performance.now() < end, `${what}: not within ${deadlineMs} ms`);
    await sleep(20);
  }
}

/** Uses every feature once, without retries. Every object is new, and is called `name`. */
async function useEverything({ url, ports }: Server, name: string): Promise<void> {
  const tenant = new Tenant(url, tokens.bystander, false);
  const workOff = (queue: string) =>
    until(`a task of ${queue}`, async () => (await tenant.work([queue])) > 0);
  const payload = "p".repeat(2000);
  const [receiver, notified] = [await startReceiver(200), await startReceiver(200)];

  await tenant.send(`PUT /limits/${name}`, { concurrency: 5, keyRate: 100 });
  await tenant.send(`PUT /limits/${name}/keys/k`, { concurrency: 2 });
  await tenant.send(`PUT /queues/${name}`, {
    limits: [name],
    ordered: true,
    keyBreakerFailures: 3,
  });
  const task = { queue: name, payload, fairnessKey: "k", webhook: receiver.url };
  const { id } = await tenant.read<ClaimedTask>("POST /tasks", task);
  await tenant.send(`GET /tasks/${id}/events?seconds=0`);
  await tenant.send(`GET /tasks/${id}/result?waitSeconds=1`, undefined, [404]);
  await workOff(name);
  await until("a webhook", () => receiver.delivered.has(id));
  await tenant.send("POST /tasks/claim", { queues: [name], waitSeconds: 1 });
  await tenant.send(`POST /queues/${name}/pause`, {});
  await tenant.send(`POST /queues/${name}/close`);

  await tenant.send(`PUT /schedules/${name}`, { queue: `${name}-run`, payload, everySeconds: 1 });
  await workOff(`${name}-run`);
  const steps = [{ name: "a" }, { name: "b", after: ["a"] }];
  const tasks = steps.map((step) => ({ ...step, queue: `${name}-${step.name}`, payload }));
  await tenant.send("POST /workflows", { tasks, deadlineSeconds: 3600 });
  for (const { queue } of tasks) await workOff(queue);

  const queue = `${name}-unique`;
  await tenant.send("POST /tasks/unique", {
    queue,
    payload: payload.repeat(500),
    uniqueKey: "u",
  });
  await tenant.send("POST /workers/subscriptions", {
    callbackUrl: notified.url,
    queues: [queue],
    minIntervalSeconds: 3600,
  });
  await until("a notification", () => notified.calls > 0);
  await workOff(queue);

  await tenant.sendBatch("POST /elections/campaign", {
    elections: [{ election: name, candidate: "c" }],
  });
  await tenant.send(`POST /elections/${name}/notifications`, { channel: "c", payload });
  await tenant.send("POST /elections/watch", {
    elections: [{ election: `${name}-idle` }],
    waitSeconds: 0.1,
  });
  const resources = listOf(10, (i) => `r${i}`);
  await tenant.sendBatch("POST /owners/renew", {
    members: [{ group: name, member: "m", resources }],
  });

  const stream = new RawStream(ports.grpc, "producer", tokens.bystander);
  try {
    assert.ok(await stream.next(), `a stream ended with status ${stream.ended}`);
    stream.send(sized(3, sized(1, Buffer.concat([sized(2, `${name}-stream`), sized(3, "1")]))));
    await workOff(`${name}-stream`);
  } finally {
    stream.close();
  }
}

/** Samples the memory of a server until it exits. @returns a description of the peaks so far */
function watchMemory({ pid, ports, ended }: Server): () => string {
  const usage = new UsageSampler(pid);
  let heapMax = 0;
  const timer = setInterval(async () => {
    const text = await fetch(`http://127.0.0.1:${ports.metrics}/metrics`)
      .then((response) => response.text())
      .catch(() => "");
    heapMax = Math.max(heapMax, metricSum(text, "quorumq_process_heap_bytes") || 0);
  }, 1000);
  void ended.finally(() => clearInterval(timer));
  const megabytes = (bytes: number) => `${Math.round(bytes / 2 ** 20)} MB`;
  return () =>
    `peak RSS ${megabytes(usage.rssMax)} without mapped files, peak heap ${megabytes(heapMax)}`;
}

for (const shards of SHARDS.split(",")) {
  describe(`${container.description}; shards: ${shards}`, () => {
    // Not in a temporary file system, whose pages would count as the node's memory.
    const directory = mkdtempSync("/var/tmp/quorumq-exhaustion-");
    const env = {
      ...tokensEnv(directory),
      QUORUMQ_STORAGE_NUM_SHARDS: shards,
      NODE_OPTIONS: flags,
      MALLOC_ARENA_MAX: arenas,
    };
    const sockets: Socket[] = [];
    let server: Server;
    let peaks: () => string;
    let taskId: string;

    const start = async () => {
      server = await launchServer(
        `${directory}/data`,
        env,
        undefined,
        undefined,
        container.wrapper,
      );
      peaks = watchMemory(server);
      await untilReady(server);
    };
    const kill = async () => {
      server.signal("SIGKILL");
      await server.ended;
      for (const socket of sockets.splice(0)) socket.destroy();
    };
    /** Declares a test that reports the node's memory, and its exit if it has died. */
    const step = (name: string, run: () => Promise<unknown>) =>
      test(name, async () => {
        try {
          await run();
        } catch (error) {
          const end = await Promise.race([server.ended, sleep(1000)]);
          if (!end) throw error;
          assert.fail(
            `the node exited with ${end.code}: ${end.stdout.slice(-500)}${end.stderr.slice(0, 1500)}`,
          );
        } finally {
          console.log(`${name}: ${peaks()}`);
        }
      });
    const occupyAndUse = async (name: string) => {
      const target = { ports: server.ports, token: tokens.attacker, taskId };
      const kinds = occupationKinds.filter(isSelected);
      await occupy(target, kinds, isNightly ? 1.25 * descriptors : 10 * kinds.length, sockets);
      if (!isNightly) await occupy(target, ["idle HTTP connections"], descriptors, sockets);
      await useEverything(server, name);
    };

    before(start);
    after(async () => {
      await kill();
      rmSync(directory, { recursive: true, force: true });
    });

    step("one tenant stores objects of every kind until it is rejected", async () => {
      const tenant = new Tenant(server.url, tokens.attacker);
      const large = { queue: "large", payload: "x".repeat(1_000_000) };
      taskId = (await tenant.read<ClaimedTask>("POST /tasks", large)).id;
      const selected = Object.entries(fillers).filter(([kind]) => isSelected(kind));
      for (const [, filler] of selected) await filler.prepare?.(tenant);
      await Promise.all(
        selected.map(async ([kind, filler]) => {
          console.log(`${kind}: ${await fill(filler, tenant, hanging, isNightly ? 1 : 0.01)}`);
        }),
      );
    });

    step("another tenant uses every feature while the first takes all connections", () =>
      occupyAndUse("first"),
    );

    step("it does so again after a crash", async () => {
      await kill();
      await start();
      await occupyAndUse("second");
    });
  });
}
