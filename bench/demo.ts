/**
 * Simulates a small online shop to populate the dashboard: queues with different rates, failures, a
 * paused queue, schedules, workflows, limits, elections and workers. Runs until it is stopped.
 *
 *   npx tsx bench/demo.ts http://127.0.0.1:8080
 */
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import type { TaskException } from "../src/common/base/task/exception.ts";

const url = process.argv[2] ?? "http://127.0.0.1:8080";
const token = process.env["QUORUMQ_TOKEN"];

async function send<T>(method: string, path: string, body?: unknown): Promise<T | null> {
  const response = await fetch(`${url}/v1/${path}`, {
    method,
    headers: {
      "content-type": "application/json",
      // Lets any node of a cluster accept the request.
      "quorumq-forward": "yes",
      ...(token !== undefined && { authorization: `Bearer ${token}` }),
    },
    ...(body !== undefined && { body: JSON.stringify(body) }),
  });
  const text = await response.text();
  if (!response.ok) throw new Error(`${method} ${path}: ${text}`);
  return text === "" ? null : (JSON.parse(text) as T);
}

interface Workload {
  readonly queue: string;
  /** Average number of tasks created per second. */
  readonly perSecond: number;
  readonly workers: number;
  /** Average processing time of a task. */
  readonly durationMs: number;
  /** Fraction of attempts that fail, followed by the possible errors. */
  readonly failures?: readonly [number, ...TaskException[]];
  readonly payload: (n: number) => unknown;
  readonly settings?: object;
}

const customers = ["ada", "grace", "alan", "edsger", "barbara", "donald", "radia", "leslie"];
const person = (n: number) => `${customers[n % customers.length]}@example.org`;

function exception(type: string, message: string, ...frames: string[]): TaskException {
  const stack = [`${type}: ${message}`, ...frames.map((frame) => `    at ${frame}`)].join("\n");
  return { type, message, stack };
}

const runner = "async runTask (/srv/shop/node_modules/quorumq/dist/client/index.js:4120:18)";
const noAddress = exception(
  "TypeError",
  "Cannot read properties of undefined (reading 'street')",
  "formatAddress (/srv/shop/src/mail/receipt.ts:27:31)",
  "handler (/srv/shop/src/tasks/emails.ts:14:18)",
  runner,
);
const undelivered: TaskException = {
  ...exception(
    "DeliveryError",
    "hooks.example.com did not accept order.paid",
    "deliver (/srv/shop/src/webhooks/deliver.ts:41:11)",
    "async handler (/srv/shop/src/tasks/webhooks.ts:19:3)",
    runner,
  ),
  causes: [
    exception(
      "ConnectTimeoutError",
      "connect ETIMEDOUT 203.0.113.9:443",
      "onConnectTimeout (/srv/shop/node_modules/undici/lib/core/connect.js:237:24)",
      "process.processImmediate (node:internal/timers:483:21)",
    ),
  ],
};

const workloads: readonly Workload[] = [
  {
    queue: "emails",
    perSecond: 9,
    workers: 5,
    durationMs: 120,
    failures: [0.01, noAddress],
    payload: (n) => ({ to: person(n), template: "receipt", order: 9007199254740993n.toString() }),
  },
  {
    queue: "search-index",
    perSecond: 14,
    workers: 5,
    durationMs: 60,
    payload: (n) => ({ document: `product/${n % 4000}`, fields: ["title", "price"] }),
  },
  {
    queue: "webhooks",
    perSecond: 4,
    workers: 4,
    durationMs: 200,
    failures: [0.3, undelivered],
    payload: (n) => ({ event: "order.paid", order: n, url: "https://hooks.example.com/in" }),
    settings: { maxAttempts: 3, backoffPolicy: "fixed", backoffSeconds: 8 },
  },
  {
    queue: "payments",
    perSecond: 2,
    workers: 2,
    durationMs: 400,
    payload: (n) => ({ order: n, amount: { value: "49.90", currency: "EUR" }, retry: false }),
    settings: { limits: ["stripe"], breakerFailures: 20, maxAttempts: 8 },
  },
  {
    queue: "thumbnails",
    perSecond: 5,
    workers: 4,
    durationMs: 230,
    payload: (n) => ({ image: `s3://photos/${n}.jpg`, sizes: [120, 480, 1600] }),
  },
  {
    queue: "video",
    perSecond: 0.1,
    workers: 2,
    durationMs: 45_000,
    payload: (n) => ({ source: `s3://uploads/${n}.mov`, profile: "1080p" }),
  },
];

let count = 1_000;

async function produce({ queue, perSecond, payload }: Workload): Promise<void> {
  for (let due = 0; ; await sleep(1_000)) {
    due += perSecond * (0.75 + 0.5 * Math.abs(Math.sin(Date.now() / 40_000 + perSecond)));
    const number = Math.floor(due);
    due -= number;
    if (number === 0) continue;
    const tasks = Array.from({ length: number }, () => ({
      queue,
      payload: payload(++count),
    }));
    await send("POST", "tasks/bulk", { tasks });
  }
}

interface Claimed {
  readonly id: string;
  readonly leaseToken: string;
}

async function work({ queue, durationMs, failures }: Workload, n: number): Promise<void> {
  const workerId = `${queue}-${n + 1}`;
  for (;;) {
    const claim = { queues: [queue], waitSeconds: 10, leaseSeconds: 60, workerId };
    const task = await send<Claimed>("POST", "tasks/claim", claim);
    if (task === null) continue;
    await progress(task, workerId, durationMs * (0.6 + 0.8 * Math.random()));
    const { id, leaseToken } = task;
    const [share = 0, ...exceptions] = failures ?? [];
    const thrown = exceptions[Math.floor(Math.random() * exceptions.length)];
    const hasFailed = Math.random() < share;
    if (hasFailed) {
      const log = [`sent ${queue} ${id.slice(-8)}`, `failed: ${thrown?.message}`];
      await send("POST", `tasks/${id}/heartbeat`, { leaseToken, workerId, log });
    }
    const [path, body] = hasFailed
      ? ["nack", { error: thrown?.message, exception: thrown }]
      : ["result", { state: "completed", result: { ok: true, tookMs: durationMs } }];
    // The task may have been canceled in the dashboard.
    await send("POST", `tasks/${id}/${path}`, Object.assign({ leaseToken, workerId }, body)).catch(
      (error: Error) => console.log(error.message),
    );
  }
}

/** Simulates processing for `ms`, with progress reports if the task is long. */
async function progress({ id, leaseToken }: Claimed, workerId: string, ms: number): Promise<void> {
  const steps = ms > 10_000 ? 20 : 1;
  for (let step = 1; step <= steps; step++) {
    await sleep(ms / steps);
    if (steps === 1) return;
    const share = step / steps;
    const report = {
      progress: share,
      progressText: `frame ${Math.round(share * 14_400)} of 14400`,
      log: [`pass 1: ${Math.round(share * 100)} %, ${(23 + 4 * Math.random()).toFixed(1)} fps`],
    };
    const heartbeat = Object.assign({ leaseToken, workerId, extendSeconds: 60 }, report);
    await send("POST", `tasks/${id}/heartbeat`, heartbeat).catch((error: Error) =>
      console.log(error.message),
    );
  }
}

/**
 * Starts a webhook receiver. It rejects every other webhook of the `video` queue, so that the
 * dashboard has failed deliveries to show.
 */
async function startReceiver(): Promise<void> {
  let calls = 0;
  const server = createServer(({ url: path }, response) => {
    response.writeHead(path === "/crm" && ++calls % 2 === 0 ? 503 : 204).end();
  });
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const own = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  await send("PUT", "queues/$webhook", { maxAttempts: 3, backoffSeconds: 20 });
  await send("PUT", "queues/video", { webhook: `${own}/crm` });
  await send("PUT", "queues/thumbnails", { webhook: `${own}/shop` });
}

async function prepare(): Promise<void> {
  await send("PUT", "limits/stripe", { concurrency: 5, rate: 100, periodSeconds: 1 });
  await send("PUT", "limits/language-model", {
    rate: 40_000,
    periodSeconds: 60,
    keyConcurrency: 2,
  });
  for (const { queue, settings } of workloads) {
    if (settings !== undefined) await send("PUT", `queues/${queue}`, settings);
  }
  await startReceiver();
  const schedules = [
    ["daily-report", { queue: "emails", payload: { report: "sales" }, cron: "0 6 * * MON-FRI" }],
    ["clean-carts", { queue: "search-index", payload: { carts: "old" }, everySeconds: 30 }],
    ["invoices", { queue: "payments", payload: { run: "monthly" }, cron: "0 3 1 * *" }],
  ] as const;
  for (const [name, body] of schedules) {
    await send("PUT", `schedules/${name}`, Object.assign({ timeZone: "Europe/Berlin" }, body));
  }
  const exports = Array.from({ length: 120 }, (_, n) => ({ queue: "exports", payload: { n } }));
  await send("POST", "tasks/bulk", { tasks: exports });
  await send("POST", "queues/exports/pause", {});
  const reminders = Array.from({ length: 40 }, (_, n) => {
    return { queue: "emails", payload: { to: person(n) }, delaySeconds: 600 + 60 * n };
  });
  await send("POST", "tasks/bulk", { tasks: reminders });
  for (const name of ["launch-film", "tutorial-12"]) await createWorkflow(name);
}

function createWorkflow(id: string): Promise<unknown> {
  const step = (name: string, queue: string, after: readonly string[] = []) => ({
    name,
    queue,
    payload: { film: id, step: name },
    after,
  });
  const tasks = [
    step("probe", "thumbnails"),
    step("cut", "thumbnails", ["probe"]),
    step("sound", "thumbnails", ["probe"]),
    step("subtitles", "emails", ["sound"]),
    step("1080p", "video", ["cut", "sound"]),
    step("720p", "video", ["cut", "sound"]),
    step("poster", "thumbnails", ["cut"]),
    step("publish", "webhooks", ["1080p", "720p", "poster", "subtitles=run"]),
    step("notify-fans", "emails", ["publish"]),
  ];
  return send("POST", "workflows", { id, tasks });
}

/** Simulates two instances of a service. The first one wins every election. */
async function campaign(): Promise<void> {
  for (; ; await sleep(1_500)) {
    for (const candidate of ["scheduler-1", "scheduler-2"]) {
      const elections = ["billing-run", "cache-warmer"].map((election) => {
        return { election, candidate, ttlSeconds: 5, value: `${candidate}:8000` };
      });
      await send("POST", "elections/campaign", { elections });
    }
  }
}

await prepare();
console.log(`the demo is running at ${url}`);
await Promise.all([
  campaign(),
  ...workloads.map(produce),
  ...workloads.flatMap((one) => Array.from({ length: one.workers }, (_, n) => work(one, n))),
]);
