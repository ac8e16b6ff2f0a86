/**
 * The most expensive valid loads that a tenant can produce: one for each feature, and some for the
 * core. ../attacks.test.ts runs them briefly, and bench/isolation.ts measures their effect.
 */
import { createFrames, newQueues } from "./hostile-frames.ts";
import { RawStream } from "./target.ts";
import {
  batchItems,
  type ClaimedTask,
  inParallel,
  listOf,
  longName,
  rejectionOf,
  type Tenant,
} from "./tenant.ts";

export interface Attacker {
  readonly tenant: Tenant;
  readonly grpcPort: number;
  /** The URL of a webhook receiver that responds at once. */
  readonly receiver: string;
  /** Scales a number of stored objects or frame items down for a brief run. */
  scaled(count: number): number;
}

/** One round of a client. @param n - counts the rounds of this action, over all of its clients */
export type Action = (attacker: Attacker, n: number) => Promise<unknown>;

export interface Load {
  /** Stores the objects that make the actions expensive. */
  setUp?(attacker: Attacker): Promise<unknown>;
  /** The clients are divided among these. */
  readonly actions: Readonly<Record<string, Action>>;
}

const failed = { state: "failed", error: "failed" };
const largePayload = "x".repeat(65_000);
const hourMs = 3_600_000;
const timeAt = (ms: number) => new Date(ms).toISOString();

/** Stores `count` objects, or as many as the node accepts. */
function store(count: number, one: (i: number) => Promise<unknown>): Promise<void> {
  return inParallel(count, 32, (i) => rejectionOf(one(i)));
}

const limitNames = listOf(8, (i) => `limit-${i}`);
const limitedQueues = listOf(20, (i) => `limited-${i}`);
const limitRule = (n: number) => ({
  concurrency: 2000,
  rate: 1_000_000 + n,
  periodSeconds: 60,
  keyConcurrency: 1,
  keyRate: 100 + (n % 2),
  keyPeriodSeconds: 60,
});

const limits: Load = {
  async setUp({ tenant, scaled }) {
    for (const name of limitNames) await tenant.send(`PUT /limits/${name}`, limitRule(0));
    const settings = { limits: limitNames, keyWeights: listOf(100, (i) => `k${i}=${1 + (i % 5)}`) };
    for (const queue of limitedQueues) await tenant.send(`PUT /queues/${queue}`, settings);
    await store(scaled(10_000), (i) => tenant.send(`PUT /limits/limit-0/keys/k${i}`, { rate: 50 }));
  },
  actions: {
    async work({ tenant }, n) {
      await tenant.create(batchItems, (i) => ({
        queue: limitedQueues[n % limitedQueues.length],
        fairnessKey: `k${(n * batchItems + i) % 50_000}`,
        cost: 1 + (i % 3),
      }));
      await tenant.work(limitedQueues);
    },
    edit: ({ tenant }, n) => tenant.send(`PUT /limits/limit-${n % 8}`, limitRule(n)),
    read: ({ tenant }, n) => tenant.send(n % 2 === 0 ? "GET /limits/limit-0" : "GET /limits"),
  },
};

const breakerQueues = listOf(200, (i) => `tripped-${i}`);

const breakers: Load = {
  async setUp({ tenant }) {
    await tenant.send("PUT /queues/tripped", { keyBreakerFailures: 1, breakerSeconds: 3600 });
    const settings = { breakerFailures: 1, keyBreakerFailures: 1, breakerSeconds: 0.1 };
    await store(breakerQueues.length, (i) => tenant.send(`PUT /queues/tripped-${i}`, settings));
  },
  actions: {
    async keys({ tenant }, n) {
      await tenant.create(batchItems, (i) => ({ queue: "tripped", fairnessKey: `k${n}-${i}` }));
      await tenant.work(["tripped"], failed);
    },
    async queues({ tenant }) {
      await tenant.create(breakerQueues.length, (i) => ({
        queue: breakerQueues[i],
        fairnessKey: "k",
      }));
      await tenant.work(breakerQueues, failed);
    },
    read: ({ tenant }) => tenant.send("GET /queues/tripped/stats"),
  },
};

const candidacy = (election: string, candidate: string) => ({
  election,
  candidate,
  ttlSeconds: 1,
  value: "v".repeat(1024),
});

const elections: Load = {
  actions: {
    async terms({ tenant }, n) {
      const all = listOf(batchItems, (i) => ({ election: `e${i}`, candidate: `c${n}` }));
      const entered = all.map(({ election, candidate }) => candidacy(election, candidate));
      await tenant.sendBatch("POST /elections/campaign", { elections: entered });
      await tenant.send("POST /elections/resign", { elections: all });
    },
    async candidates({ tenant }) {
      const entered = listOf(batchItems, (i) => candidacy("crowded", `c${i}`));
      await tenant.sendBatch("POST /elections/campaign", { elections: entered });
      await tenant.send("GET /elections/crowded");
    },
    async notifications({ tenant }, n) {
      const notice = { channel: "c", payload: largePayload };
      await rejectionOf(tenant.send(`POST /elections/e${n % 10}/notifications`, notice));
      await tenant.send(`GET /elections/e${n % 10}/notifications?limit=100`, undefined, [404]);
    },
    async read({ tenant }) {
      const watched = listOf(batchItems, (i) => ({ election: `e${i}`, notificationsAfter: 0 }));
      await tenant.send("POST /elections/watch", { elections: watched });
      await tenant.send("GET /elections");
    },
  },
};

const everySecond = { queue: "scheduled", payload: 1, cron: "* * * * * *" };
const timeZone = "America/New_York";
const numbersTo = (last: number) => listOf(last, (i) => i + 1).join();
/** Rules whose times are decades apart, or that have many candidates for each time. */
const costlyRules = [
  "FREQ=YEARLY;BYMONTH=2;BYMONTHDAY=29;BYDAY=MO",
  `FREQ=YEARLY;COUNT=1000;BYDAY=MO,TU,WE,TH,FR,SA,SU;BYHOUR=${numbersTo(23)};BYSETPOS=366`,
  `FREQ=YEARLY;BYWEEKNO=${numbersTo(53)};BYDAY=MO,TU,WE,TH,FR,SA,SU;BYSETPOS=-366`,
].map((rrule) => ({ rrule, startAt: "2020-01-01T00:00:00Z", timeZone }));

const schedules: Load = {
  async setUp({ tenant, scaled }) {
    const schedule = { ...everySecond, timeZone, overlap: "cancel" };
    await store(scaled(5000), (i) => tenant.send(`PUT /schedules/s${i}`, schedule));
    await tenant.send("PUT /schedules/backfilled", everySecond);
  },
  actions: {
    async edit({ tenant }, n) {
      const times = listOf(1000, (i) => timeAt(Date.now() + (i + 1) * hourMs));
      const timing = n % 2 === 0 ? { times } : costlyRules[n % costlyRules.length];
      const schedule = { queue: "scheduled", payload: largePayload, ...timing };
      await tenant.send(`PUT /schedules/edited-${n % 50}`, schedule);
    },
    preview: ({ tenant }, n) =>
      tenant.send("POST /schedules/preview", {
        ...costlyRules[n % costlyRules.length],
        count: 100,
      }),
    backfill({ tenant }, n) {
      const fromMs = Date.parse("2025-01-01T00:00:00Z") + n * hourMs;
      const range = { from: timeAt(fromMs), to: timeAt(fromMs + hourMs) };
      return tenant.send("POST /schedules/backfilled/backfill", range);
    },
    read: ({ tenant }) => tenant.send("GET /schedules?limit=1000"),
  },
};

const definitions: Load = {
  actions: {
    publish({ tenant, scaled }, n) {
      const all = listOf(scaled(1000), (i) => ({
        queue: `defined-${i}`,
        settings: { maxAttempts: 1 + (n % 1000) },
        limits: [{ concurrency: 1 + n }],
        schedules: [{ name: `s${n % 2}`, payload: n, ...costlyRules[n % costlyRules.length] }],
      }));
      return tenant.send("POST /definitions", { definitions: all });
    },
    read: ({ tenant }) => tenant.send("GET /definitions?limit=1000"),
  },
};

const ownership: Load = {
  async setUp({ tenant, scaled }) {
    await store(4 * scaled(10), (i) => {
      const resources = listOf(batchItems, (r) => `r${Math.floor(i / 4)}-${r}`);
      return tenant.send(`POST /groups/g${i % 4}/add`, { resources });
    });
  },
  actions: {
    rebalance({ tenant }, n) {
      const weightOf = (i: number) => 1 + ((i * 7 + n) % 100);
      const members = listOf(999, (i) => ({
        group: `g${n % 3}`,
        member: `m${i}`,
        weight: weightOf(i),
      }));
      return tenant.sendBatch("POST /owners/renew", { members });
    },
    async rejoin({ tenant }, n) {
      const members = [{ group: "g3", member: `m${n}` }];
      await tenant.sendBatch("POST /owners/renew", { members });
      await tenant.send("POST /owners/leave", { members });
    },
    read: ({ tenant }, n) => tenant.send(n % 2 === 0 ? "GET /groups/g0" : "GET /groups"),
  },
};

const ordering: Load = {
  async setUp({ tenant, scaled }) {
    for (const queue of ["ordered", "blocked", "switched"]) {
      await tenant.send(`PUT /queues/${queue}`, { ordered: true });
    }
    await store(scaled(20), () =>
      tenant.create(batchItems, (i) => ({ queue: "switched", fairnessKey: `k${i}` })),
    );
  },
  actions: {
    async work({ tenant }) {
      await tenant.create(batchItems, (i) => ({ queue: "ordered", fairnessKey: `k${i % 500}` }));
      await tenant.work(["ordered"]);
    },
    async block({ tenant }, n) {
      await tenant.create(batchItems, (i) => ({
        queue: "blocked",
        fairnessKey: `k${n}-${i % 500}`,
      }));
      await tenant.work(["blocked"], failed);
      await tenant.send("GET /queues/blocked/blocked-keys?limit=1000");
    },
    switch: ({ tenant }, n) => tenant.send("PUT /queues/switched", { ordered: n % 2 === 1 }),
  },
};

/** Returns a workflow's tasks. 1,000 of them have nearly the maximum number of dependencies. */
export function denseGraph(count: number): readonly object[] {
  return listOf(count, (i) => ({
    name: `t${i}`,
    queue: "graph",
    payload: i,
    fairnessKey: `k${i}`,
    after: listOf(Math.min(i, 20), (back) => `t${i - 1 - back}`),
  }));
}

const workflows: Load = {
  actions: {
    async graph({ tenant, scaled }, n) {
      await tenant.send("POST /workflows", {
        id: `graph-${n}`,
        tasks: denseGraph(scaled(batchItems)),
      });
      await tenant.send(`POST /workflows/graph-${n}/cancel`);
      await tenant.send(`POST /workflows/graph-${n}/retry`);
      await tenant.send(`GET /workflows/graph-${n}`);
    },
    async join({ tenant, scaled }) {
      const parts = listOf(scaled(980), (i) => ({ name: `t${i}`, queue: "join", payload: i }));
      const after = parts.map(({ name }) => name);
      const joins = listOf(20, (i) => ({ name: `j${i}`, queue: "join", payload: i, after }));
      await tenant.send("POST /workflows", { tasks: [...parts, ...joins] });
      const outcome = { state: "completed", result: "r".repeat(200) };
      for (let stage = 0; stage < 2; stage++) await tenant.work(["join"], outcome);
    },
  },
};

/** Invokes the maximum number of children with the longest names, from a leased task. */
export function fullDirectory({ id: taskId, leaseToken }: ClaimedTask, count: number) {
  const task = { queue: "children", payload: 1 };
  return listOf(count, (i) => ({ taskId, leaseToken, op: "invoke", name: longName(i), task }));
}

const steps: Load = {
  actions: {
    async tree({ tenant, scaled }, n) {
      const queue = `parent-${n % 16}`;
      await tenant.create(1, () => ({ queue }));
      for (const parent of await tenant.claim([queue])) {
        const items = fullDirectory(parent, scaled(batchItems));
        await tenant.sendBatch("POST /tasks/steps", { items });
        await tenant.send(`GET /tasks/${parent.id}/steps`);
        await tenant.send(`POST /tasks/${parent.id}/cancel`);
      }
    },
    async values({ tenant, scaled }) {
      await tenant.create(scaled(batchItems), () => ({
        queue: "stepping",
        doneRetentionSeconds: 1,
      }));
      const leases = (await tenant.claim(["stepping"])).map(({ id: taskId, leaseToken }) => {
        return { taskId, leaseToken };
      });
      if (leases.length === 0) return;
      const each = (fields: object) => leases.map((lease) => ({ ...lease, ...fields }));
      for (let i = 0; i < 10; i++) {
        const items = each({ op: "save", name: longName(i), result: "r".repeat(4_000) });
        await tenant.sendBatch("POST /tasks/steps", { items });
      }
      await tenant.send("POST /tasks/steps", { items: each({ op: "load" }) });
      await tenant.sendBatch("POST /tasks/bulk/results", {
        results: each({ state: "completed" }),
      });
    },
  },
};

const output: Load = {
  actions: {
    async fill({ tenant }) {
      await tenant.create(1, () => ({ queue: "writing", doneRetentionSeconds: 1 }));
      for (const { id, leaseToken } of await tenant.claim(["writing"])) {
        const chunk = { leaseToken, text: "o".repeat(130_000) };
        for (let i = 0; i < 8; i++) await tenant.send(`POST /tasks/${id}/output`, chunk);
        await tenant.send(`GET /tasks/${id}/output`);
        await tenant.send(`POST /tasks/${id}/result`, { leaseToken, state: "completed" });
      }
    },
  },
};

const batches: Load = {
  actions: {
    async sweeps({ tenant, scaled }, n) {
      const id = `large-${n}`;
      await tenant.send("POST /batches", {
        id,
        onFinish: { queue: "after", payload: largePayload },
      });
      await tenant.create(scaled(batchItems), (i) => {
        return { queue: `member-${i % 20}`, batchId: id, idempotencyKey: `${id}-${i}` };
      });
      for (const action of ["cancel", "retry", "cancel"])
        await tenant.send(`POST /batches/${id}/${action}`);
      await tenant.send(`GET /batches/${id}/results?limit=1000`);
    },
    async churn({ tenant }, n) {
      await tenant.send("POST /batches", { id: longName(n), retentionSeconds: 1 });
      await tenant.send(`POST /batches/${longName(n)}/close`);
      await tenant.send("GET /batches?limit=1000");
    },
  },
};

const replacing = { queue: "unique", uniqueFor: "waiting", onDuplicate: "replace" };

const unique: Load = {
  actions: {
    hold: ({ tenant }, n) =>
      tenant.send("POST /tasks/unique", {
        queue: "unique",
        payload: n,
        uniqueKey: longName(n).repeat(2),
        uniqueSeconds: 86_400,
      }),
    replace: ({ tenant }, n) =>
      tenant.send("POST /tasks/unique", {
        ...replacing,
        payload: n,
        uniqueKey: "k",
        fairnessKey: `k${n}`,
      }),
    large: ({ tenant }) =>
      tenant.send("POST /tasks/unique", {
        ...replacing,
        payload: largePayload.repeat(16),
        uniqueKey: "large",
      }),
  },
};

const webhooks: Load = {
  async setUp({ tenant, receiver, scaled }) {
    const queues = listOf(100, (i) => `subscribed-${i}`);
    await tenant.create(queues.length, (i) => ({ queue: queues[i] }));
    const subscription = { callbackUrl: receiver, queues, minIntervalSeconds: 1 };
    await store(scaled(1000), () => tenant.send("POST /workers/subscriptions", subscription));
  },
  actions: {
    async deliver({ tenant, receiver }, n) {
      const fieldsOf = (i: number) => ({ queue: "hooked", webhook: `${receiver}?${n}-${i}` });
      await tenant.create(batchItems, fieldsOf);
      await tenant.work(["hooked"], { state: "completed", result: "r".repeat(1000) });
    },
  },
};

const topicPolicy = (n: number) => ({
  priorityTiers: listOf(10, (i) => i),
  maxAttempts: 1,
  deadLetterTopicRef: "topic-dead",
  retentionSeconds: 3600 + n,
  maxConsumers: 10_000 - (n % 2),
});

const topics: Load = {
  setUp: ({ tenant }) => tenant.send("PUT /codeq/admin/topics/topic", topicPolicy(0)),
  actions: {
    async edit({ tenant }, n) {
      await tenant.send(`PUT /codeq/admin/topics/topic-${n}`, topicPolicy(n));
      await tenant.send(`DELETE /codeq/admin/topics/topic-${n}?deletionPolicy=Delete`);
    },
    // The leases expire, so every task fails and is copied.
    async expire({ tenant }) {
      await tenant.create(batchItems, (i) => ({ queue: "topic", priority: i % 10 }));
      await tenant.claim(["topic"], 1);
    },
  },
};

/** Only an operator can repair the clock. A tenant can tie many tasks to the wall time. */
const clock: Load = {
  actions: {
    create: ({ tenant }) =>
      tenant.create(batchItems, (i) => ({
        queue: "timed",
        runAt: timeAt(Date.now() + ((i * 7919) % 3000)),
        startWithinSeconds: 1,
      })),
    reschedule: ({ tenant }) =>
      tenant.send("POST /tasks/change", {
        action: "run-at",
        runAt: timeAt(Date.now() + 1000),
        queue: "timed",
        state: "delayed",
      }),
  },
};

/** Only an operator can change the placement. Any token can have its plan computed. */
const placement: Load = {
  actions: { report: ({ tenant }) => tenant.send("GET /admin/placement") },
};

const usage: Load = {
  actions: { read: ({ tenant }) => tenant.send("GET /admin/usage") },
};

const transact = (tenant: Tenant, operations: readonly object[], claim?: object) =>
  tenant.sendBatch("POST /queues/single/transactions", {
    transactions: operations.map((one) => ({ operations: [one] })),
    claim,
  });

const transactions: Load = {
  async setUp({ tenant }) {
    await tenant.send("POST /queues/single/declare", { eventLogSize: 100_000 });
    const attributes = Object.fromEntries(listOf(10_000, (i) => [`a${i}`, i]));
    const large = { externalId: "large", payload: largePayload, attributes, delaySeconds: 86_400 };
    await transact(tenant, [{ op: "create", ...large }]);
  },
  actions: {
    work: ({ tenant, scaled }, n) =>
      transact(
        tenant,
        listOf(scaled(batchItems), (i) => {
          return { op: "create", externalId: longName(n, i), payload: i, rank: i, maxAttempts: 1 };
        }),
        { count: batchItems, leaseSeconds: 0.01 },
      ),
    rewrite: ({ tenant, scaled }) =>
      transact(
        tenant,
        listOf(scaled(100), (n) => ({ op: "update", externalId: "large", attributes: { n } })),
      ),
    values: ({ tenant, scaled }, n) =>
      transact(
        tenant,
        listOf(scaled(batchItems), (i) => ({
          op: "put",
          key: longName(n, i),
          value: "",
          ttlSeconds: 1,
        })),
      ),
    read: ({ tenant }) =>
      tenant.send("POST /queues/single/read", {
        tasks: listOf(batchItems, () => ({ externalId: "large" })),
      }),
    list: ({ tenant }) => tenant.send("GET /queues/single/tasks?section=failed&limit=1000"),
    events: ({ tenant }) => tenant.send("GET /queues/single/events?after=0&operation=publish"),
  },
};

/** Keyed by the names in src/server/node/features.ts. */
export const featureLoads: Readonly<Record<string, Load>> = {
  limits,
  breakers,
  elections,
  schedules,
  ownership,
  ordering,
  workflows,
  batches,
  unique,
  steps,
  output,
  webhooks,
  transactions,
  topics,
  definitions,
  clock,
  placement,
  usage,
};

async function sendFrame({ grpcPort, tenant }: Attacker, frame: Buffer): Promise<void> {
  const stream = new RawStream(grpcPort, "producer", tenant.token);
  await stream.next();
  stream.send(frame);
  const response = await stream.next();
  stream.close();
  if (response === null) throw new Error(`the stream ended with status ${stream.ended}`);
}

let largeFrame: Buffer | undefined;

export const coreLoads: Readonly<Record<string, Load>> = {
  lists: {
    setUp: (attacker) => sendFrame(attacker, newQueues("listed", attacker.scaled(20_000))),
    actions: {
      empty: ({ tenant }) => tenant.send("GET /tasks?state=failed&limit=1000"),
      newest: ({ tenant }) => tenant.send("GET /tasks?state=delayed&order=newest&limit=1000"),
    },
  },
  bulk: {
    actions: { create: ({ tenant }) => tenant.create(batchItems, () => ({ queue: "attacked" })) },
  },
  frames: {
    actions: {
      create(attacker) {
        largeFrame ??= createFrames["200,000 small tasks"]?.(attacker.scaled(100) / 100);
        return sendFrame(attacker, largeFrame ?? Buffer.alloc(0));
      },
    },
  },
  copies: {
    setUp: ({ tenant }) =>
      tenant.send("PUT /queues/copied", { copyTo: listOf(8, (i) => `copy-${i}`) }),
    actions: {
      create: ({ tenant, scaled }) =>
        tenant.create(scaled(batchItems), (i) => ({ queue: "copied", fairnessKey: `k${i}` })),
    },
  },
};

/** Counts the rounds of an action. */
export interface Tally {
  accepted: number;
  rejected: number;
}

/**
 * Repeats an action from several clients while `shouldContinue` returns true.
 * @throws Error if a request fails for any reason other than capacity
 */
export async function repeat(
  action: (n: number) => Promise<unknown>,
  clients: number,
  tally: Tally,
  shouldContinue: (n: number) => boolean,
): Promise<void> {
  let next = 0;
  const run = async () => {
    while (shouldContinue(next)) {
      tally[(await rejectionOf(action(next++))) ? "rejected" : "accepted"]++;
    }
  };
  await Promise.all(listOf(clients, run));
}
