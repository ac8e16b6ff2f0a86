/** A tenant's quotas hold for the whole deployment, whichever node or process admits its work. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { httpClient } from "../../http-client.ts";
import { variants } from "../../prerequisites.ts";
import { Cluster, type ClusterNode, type ClusterSetup } from "./cluster.ts";
import { untilSettled } from "./placement.ts";

const env = {
  QUORUMQ_TENANTS_TASKS: "100",
  QUORUMQ_TENANTS_QUEUES: "20",
  QUORUMQ_ROUTING: "forward",
};
const setups: Readonly<Record<string, ClusterSetup>> = {
  "Raft with four shards": { shards: 4, env },
  "Raft in two processes": { shards: 4, env: { ...env, QUORUMQ_PROCESSES: "2" } },
  "hash routing": { hashed: true, env },
};

let cluster: Cluster;

afterEach(() => cluster.stop());

/** Posts a batch, and returns the error of its last task, or "". */
async function post(node: ClusterNode, queues: readonly string[]): Promise<string> {
  const response = await fetch(`${node.url}/v1/tasks/bulk`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ tasks: queues.map((queue) => ({ queue, payload: 1 })) }),
  });
  type Outcome = { readonly error?: string };
  const body = (await response.json()) as Outcome & { readonly results?: readonly Outcome[] };
  return (body.results ?? [body]).at(-1)?.error ?? "";
}

/** Returns whether a node counts exactly this many tasks. */
async function counts(node: ClusterNode, tasks: number): Promise<true | null> {
  const text = await (await fetch(`${node.url}/metrics`)).text();
  const [, count = "0"] = /^quorumq_tenant_tasks\{.*"stored".*\} (\d+)$/m.exec(text) ?? [];
  return Number(count) === tasks || null;
}

async function termsOf({ nodes }: Cluster): Promise<string> {
  const groups = await Promise.all(nodes.map((node) => node.groups().catch(() => [])));
  return groups
    .flat()
    .map(({ term }) => term)
    .join();
}

for (const [name, setup] of variants(setups)) {
  test(`${name}: every node enforces the quotas, and schedules report it and resume`, async () => {
    cluster = await Cluster.start(setup);
    const { nodes } = cluster;
    const [first] = nodes as [ClusterNode];
    const clientOf = ({ url }: ClusterNode) => httpClient(url);
    const http = clientOf(first);
    const retry = (what: string, call: () => Promise<unknown>) =>
      cluster.until(what, () => call().catch(() => null));
    const stored = async () => {
      const { items: queues } = await http.queues.list();
      return { queues: queues.length, tasks: queues.reduce((sum, { ready }) => sum + ready, 0) };
    };
    /** Creates tasks through each node in turn, until each rejects one. */
    const fill = async (setting: string, queuesOf: (node: ClusterNode) => string[]) => {
      for (const node of nodes) {
        await cluster.until(`${node.id} knows the usage`, async () => {
          const usage = await stored().catch(() => null);
          return usage && counts(node, usage.tasks);
        });
        await cluster.until(`${node.id} reaches ${setting}`, async () => {
          return (await post(node, queuesOf(node))).includes(setting) || null;
        });
      }
    };

    // Shards move to their processes just after the start, and creates can fail meanwhile.
    if (setup.env?.["QUORUMQ_PROCESSES"]) await untilSettled(cluster);
    await cluster.until("n1-0 exists", async () => (await post(first, ["n1-0"])) === "" || null);
    const terms = await termsOf(cluster);
    await fill("tenants.queues", ({ id }) => Array.from({ length: 30 }, (_, i) => `${id}-${i}`));
    await fill("tenants.tasks", () => Array(1000).fill("n1-0"));
    const full = await cluster.until("usage", () => stored().catch(() => null));
    // A batch that a leader change interrupted may have been applied after the next one began.
    const batches = setup.hashed || (await termsOf(cluster)) === terms ? 1 : 4;
    assert.ok(full.tasks <= 100 * batches && full.queues <= 20 * batches, JSON.stringify(full));

    // A batch may have been cut short while its tasks in flight were counted twice.
    await cluster.until("the quota is used up", async () => {
      await post(first, ["n1-0"]);
      const usage = await stored().catch(() => null);
      return (
        (usage &&
          usage.tasks >= 100 &&
          (await Promise.all(nodes.map((node) => counts(node, usage.tasks)))).every(Boolean)) ||
        null
      );
    });
    await retry("a schedule", () =>
      http.schedules.set("s", { queue: "n1-0", payload: 1 }, { everySeconds: 1 }),
    );
    const untilBlocked = async () => {
      for (const node of cluster.up) {
        await cluster.until(`${node.id} reports the blocked schedule`, async () => {
          const page = await clientOf(node)
            .schedules.list()
            .catch(() => null);
          const [schedule] = page?.items ?? [];
          const isBlocked = schedule?.state === "blocked";
          return (isBlocked && schedule.blockedReason?.includes("tenants.tasks")) || null;
        });
      }
    };
    await untilBlocked();
    for (const node of setup.hashed ? [] : nodes) await node.kill();
    if (!setup.hashed) await Promise.all(nodes.slice(0, 2).map((node) => node.start()));
    await untilBlocked();

    await retry("a purge", () => http.queues.purge("n1-0", { states: ["ready"] }));
    await cluster.until("the schedule resumes", async () => {
      const schedule = await http.schedules.get("s").catch(() => null);
      return (schedule?.state === "active" && schedule.runCount > 0) || null;
    });
  });
}
