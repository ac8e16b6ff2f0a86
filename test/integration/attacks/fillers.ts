/** Every kind of object that a tenant can store, for ../exhaustion.test.ts. */
import { denseGraph } from "./loads.ts";
import { batchItems, listOf, longName, rejectionOf, type Tenant } from "./tenant.ts";

export interface Filler {
  /** Creates what the steps depend on, while the node still has capacity. */
  prepare?(tenant: Tenant): Promise<unknown>;
  /** Stores more objects. @param hanging - URLs of receivers that never respond */
  step(tenant: Tenant, n: number, hanging: readonly string[]): Promise<unknown>;
  /** Ends the filling of objects that live on disk, and so may never be rejected. */
  readonly stepsMax?: number;
}

const day = 86_400;
const largePayload = "x".repeat(65_000);
const future = (i: number) => new Date(Date.UTC(2090, 0, 1, i)).toISOString();
const keyedTasks = (queue: string, n: number) => (i: number) => ({
  queue,
  fairnessKey: longName(n, i),
});
const setting = (path: string, body: object) => (tenant: Tenant) =>
  tenant.send(`PUT ${path}`, body);

export const fillers: Readonly<Record<string, Filler>> = {
  schedules: {
    step: (tenant, n) =>
      tenant.send(`PUT /schedules/${longName(n)}`, {
        queue: "scheduled",
        ...[
          { payload: largePayload, cron: "0 0 1 1 *" },
          { payload: 1, times: listOf(1000, future) },
          { payload: 1, rrule: "FREQ=YEARLY;BYMONTH=2;BYMONTHDAY=29", startAt: future(0) },
        ][n % 3],
      }),
  },
  batches: { step: (tenant, n) => tenant.send("POST /batches", { id: longName(n) }) },
  notifications: {
    step: (tenant, n) =>
      tenant.send(`POST /elections/noticed-${n % 64}/notifications`, {
        channel: longName(n),
        payload: largePayload,
      }),
  },
  elections: {
    step: (tenant, n) =>
      tenant.sendBatch("POST /elections/campaign", {
        elections: listOf(250, (i) => ({
          election: longName(n, i % 125),
          candidate: longName(i),
          ttlSeconds: 3600,
          value: "v".repeat(1024),
        })),
      }),
  },
  groups: {
    step: (tenant, n) =>
      tenant.sendBatch("POST /owners/renew", {
        members: listOf(100, (i) => ({
          group: `group-${Math.floor(n / 10)}`,
          member: longName(n, i),
          ttlSeconds: 3600,
          resources: listOf(10, (r) => longName(n, i, r)),
        })),
      }),
  },
  limits: {
    step: (tenant, n) => tenant.send(`PUT /limits/${longName(n)}`, { rate: 10, keyRate: 10 }),
  },
  overrides: {
    prepare: setting("/limits/overridden", { keyConcurrency: 1 }),
    step: (tenant, n) =>
      tenant.send(`PUT /limits/overridden/keys/${longName(n)}`, { rate: 5, forSeconds: day }),
  },
  "rate windows": {
    async prepare(tenant) {
      await tenant.send("PUT /limits/metered", { keyRate: 10, keyPeriodSeconds: 30 * day });
      await tenant.send("PUT /queues/metered", { limits: ["metered"] });
    },
    async step(tenant, n) {
      await tenant.create(batchItems, keyedTasks("metered", n));
      await tenant.work(["metered"]);
    },
    stepsMax: 500,
  },
  breakers: {
    prepare: setting("/queues/tripped", { keyBreakerFailures: 1, breakerSeconds: day }),
    async step(tenant, n) {
      await tenant.create(batchItems, keyedTasks("tripped", n));
      await tenant.work(["tripped"], { state: "failed", error: "failed" });
    },
    stepsMax: 200,
  },
  "blocked keys": {
    prepare: setting("/queues/ordered", { ordered: true }),
    async step(tenant, n) {
      await tenant.create(batchItems, (i) => keyedTasks("ordered", n)(i % 500));
      await tenant.work(["ordered"], { state: "failed", error: "failed" });
    },
    stepsMax: 500,
  },
  queues: {
    step: (tenant, n) => tenant.create(batchItems, (i) => ({ queue: longName("queue", n, i) })),
  },
  "queue settings": {
    step: (tenant, n) =>
      tenant.send(`PUT /queues/${longName("set", n)}`, {
        keyWeights: listOf(100, (i) => `${longName(n, i)}=2`),
        copyTo: listOf(8, (i) => longName("copy", n, i)),
      }),
  },
  "paused queues": {
    step: (tenant, n) => tenant.send(`POST /queues/${longName("paused", n)}/pause`, {}),
  },
  "closed queues": {
    step: (tenant, n) => tenant.send(`POST /queues/${longName("closed", n)}/close`),
  },
  subscriptions: {
    step: (tenant, n, hanging) =>
      tenant.send("POST /workers/subscriptions", {
        callbackUrl: `${hanging[n % hanging.length]}?`.padEnd(2048, "x"),
        queues: ["keyed", ...listOf(99, (i) => longName("subscribed", n, i))],
        ttlSeconds: day,
      }),
  },
  workflows: {
    step: (tenant) =>
      tenant.send("POST /workflows", { tasks: denseGraph(batchItems), deadlineSeconds: day }),
    stepsMax: 100,
  },
  "unique tasks": {
    step: (tenant, n) =>
      tenant.send("POST /tasks/unique", {
        queue: "unique",
        payload: n,
        uniqueKey: longName(n).repeat(2),
        uniqueSeconds: day,
      }),
    stepsMax: 20_000,
  },
  keys: {
    step: (tenant, n) => tenant.create(batchItems, keyedTasks("keyed", n)),
    stepsMax: 500,
  },
  leases: {
    async step(tenant, n) {
      await tenant.create(batchItems, keyedTasks("leased", n));
      await tenant.claim(["leased"], day);
    },
    stepsMax: 500,
  },
  webhooks: {
    async step(tenant, _, hanging) {
      await tenant.create(100, (i) => ({
        queue: "hooked",
        webhook: hanging[i % hanging.length],
      }));
      await tenant.work(["hooked"], { state: "completed", result: "r".repeat(20_000) });
    },
    stepsMax: 100,
  },
};

/** With several shards, one can be full while another still accepts objects. */
const rejectionsInARow = 8;
const clients = 2;

/**
 * Runs the steps of a filler until they are rejected.
 * @param share - the fraction of `stepsMax` to run
 * @returns a description of the outcome
 */
export async function fill(
  { step, stepsMax = Number.POSITIVE_INFINITY }: Filler,
  tenant: Tenant,
  hanging: readonly string[],
  share: number,
): Promise<string> {
  let [next, accepted, rejected, reason] = [0, 0, 0, "no rejection"];
  const run = async () => {
    while (rejected < rejectionsInARow && next < stepsMax * share) {
      const rejection = await rejectionOf(step(tenant, next++, hanging));
      rejected = rejection ? rejected + 1 : 0;
      if (rejection) reason = rejection.message;
      else accepted++;
    }
  };
  await Promise.all(listOf(clients, run));
  return `${accepted} steps; ${reason}`;
}
