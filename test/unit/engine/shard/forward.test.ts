/**
 * Requests that one node forwards to another: creates, claims, settles and reads, through any node.
 */
import { deepEqual, equal, ok } from "node:assert/strict";
import { describe, it } from "node:test";
import type {
  ClaimOutcome,
  CreateResults,
  Grant,
  SettleResults,
} from "../../../../src/server/router/router.ts";
import type { ShardRouter } from "../../../../src/server/router/shard-router.ts";
import { forwardingRouter } from "../../../../src/server/router/shard-router.ts";
import { Lab, type LabNode } from "./lab.ts";

interface Held<T> {
  value: T | null;
}

type Routed = Pick<LabNode, "router">;

const task = { queue: "q", priority: 0, maxAttempts: 5, delayMs: 0, runAtMs: 0 };

async function create(lab: Lab, node: Routed, keys: readonly string[]): Promise<CreateResults> {
  const held: Held<CreateResults> = { value: null };
  const batch = node.router?.createBatch("default");
  for (const key of keys) {
    const bytes = Buffer.from(`p-${key}`);
    batch?.add({ ...task, metadata: null, idempotencyKey: key || null }, bytes, 0, bytes.length);
  }
  batch?.send(null, (results) => {
    held.value = results;
  });
  await lab.until("created", () => held.value !== null);
  return held.value as CreateResults;
}

function claim(node: Routed, count: number, waitMs: number): Held<ClaimOutcome> {
  const held: Held<ClaimOutcome> = { value: null };
  const request = { tenant: "default", queues: null, count, bytesMax: 1_000_000, waitMs };
  node.router?.claim({ ...request, leaseMs: 60_000, workerId: "w" }, (outcome) => {
    held.value = outcome;
  });
  return held;
}

async function settle(lab: Lab, node: LabNode, grants: readonly Grant[]): Promise<SettleResults> {
  const held: Held<SettleResults> = { value: null };
  const batch = node.router?.settleBatch("default", "w");
  for (const { ids, count, leaseToken } of grants) {
    for (let i = 0; i < count; i++) batch?.complete(ids, 16 * i, leaseToken, null);
  }
  batch?.send((results) => {
    held.value = results;
  });
  await lab.until("settled", () => held.value !== null);
  return held.value as SettleResults;
}

const hundred = Array.from({ length: 100 }, (_, i) => `k${i}`);

describe("forwarding between nodes", () => {
  it("a hundred keyed tasks over four shards are created, claimed and read through any node", async () => {
    const lab = await Lab.bootstrap(3, { shards: 4, forward: true });
    const [a, b, c] = lab.nodes as [LabNode, LabNode, LabNode];
    const made = await create(lab, a, hundred);
    deepEqual(
      [...made.codes],
      hundred.map(() => 0),
    );
    const again = await create(lab, b, hundred);
    deepEqual(
      [...again.duplicates],
      hundred.map(() => 1),
    );
    ok(again.ids.equals(made.ids));
    const payloads = new Set<string>();
    while (payloads.size < 100) {
      const held = claim(c, 30, 1_000);
      await lab.until("claimed", () => held.value !== null);
      const outcome = held.value as ClaimOutcome;
      equal(outcome.kind, "granted");
      if (outcome.kind !== "granted") return;
      for (const { payloads: block, payloadFrom, payloadTo, count } of outcome.grants) {
        for (let i = 0; i < count; i++) {
          payloads.add(block.toString("utf8", payloadFrom[i], payloadTo[i]));
        }
      }
      const { codes } = await settle(lab, a, outcome.grants);
      ok(codes.every((code) => code === 0));
    }
    equal(payloads.size, 100);
    let state = "";
    b.router?.task("default", made.ids.subarray(0, 16), "linearizable").then(
      (view) => {
        state = view.state;
      },
      (error: unknown) => lab.errors.push(error),
    );
    await lab.until("read", () => state !== "");
    equal(state, "completed");
  });

  it("a claim that waits on one node gets a task that was created through another", async () => {
    const lab = await Lab.bootstrap(3, { forward: true });
    const leader = lab.leader() as LabNode;
    const [x, y] = lab.nodes.filter((node) => node !== leader) as [LabNode, LabNode];
    const held = claim(x, 1, Number.POSITIVE_INFINITY);
    await create(lab, y, [""]);
    await lab.until("claimed", () => held.value !== null);
    equal(held.value?.kind, "granted");
  });

  it("a waiting claim follows the leader when it moves", async () => {
    const lab = await Lab.bootstrap(3, { forward: true });
    const old = lab.leader() as LabNode;
    const [x] = lab.nodes.filter((node) => node !== old) as [LabNode];
    const held = claim(x, 1, Number.POSITIVE_INFINITY);
    old.crash();
    await lab.until("another leader", () => lab.leader() !== undefined);
    await create(lab, lab.leader() as LabNode, [""]);
    await lab.until("claimed", () => held.value !== null);
    equal(held.value?.kind, "granted");
  });

  it("a request during a transfer of leadership gets a retryable error, not a redirect", async () => {
    const lab = await Lab.bootstrap(3, { forward: true });
    const old = lab.leader() as LabNode;
    const [x, next] = lab.nodes.filter((node) => node !== old) as [LabNode, LabNode];
    await create(lab, x, [""]);
    // x does not learn of the election.
    lab.silence(next, x);
    old.shard.consensus.transferLeadership(next.storeId);
    await lab.until(
      "the leadership is transferred",
      () => old.shard.consensus.leaderId === next.storeId,
    );
    equal(x.shard.consensus.leaderId, old.storeId);
    const results = await create(lab, x, ["", "key"]);
    for (const i of [0, 1]) equal(results.error(i)?.code, "no_leader");
  });

  it("a linearizable read through a follower sees the same as one through the leader", async () => {
    const lab = await Lab.bootstrap(3, { forward: true });
    const leader = lab.leader() as LabNode;
    const [x] = lab.nodes.filter((node) => node !== leader) as [LabNode];
    const made = await create(lab, x, ["key"]);
    const states: string[] = [];
    const waitMs = 0;
    const id = made.ids.subarray(0, 16);
    lab.watch(
      Promise.all([
        x.router?.task("default", id, "leader"),
        x.router?.result("default", id, { waitMs, consistency: "leader" }).then(({ task }) => task),
      ]).then((views) => {
        for (const view of views) states.push(view?.state ?? "");
      }),
      () => undefined,
    );
    await lab.until("read", () => states.length === 2);
    deepEqual(states, ["ready", "ready"]);
  });

  it("a node that leads no shard forwards for a caller that cannot be redirected", async () => {
    const lab = await Lab.bootstrap(3);
    const leader = lab.leader() as LabNode;
    const [x] = lab.nodes.filter((node) => node !== leader) as [LabNode];
    await lab.until("the node knows the leader", () => x.shard.consensus.leaderId !== 0);
    const router = forwardingRouter(x.router as ShardRouter);
    const made = await create(lab, { router }, ["", "key"]);
    deepEqual([...made.codes], [0, 0]);
    const states: string[] = [];
    lab.watch(
      router.cancel("default", made.ids.subarray(0, 16)).then(({ state }) => {
        states.push(state);
      }),
      () => undefined,
    );
    await lab.until("canceled", () => states.length === 1);
    deepEqual(states, ["canceled"]);
    const held = claim({ router }, 1, 1_000);
    await lab.until("refused", () => held.value !== null);
    equal(held.value?.kind === "failed" && held.value.error.code, "not_leader");
  });

  it("without forwarding a node that leads nothing redirects to the leader", async () => {
    const lab = await Lab.bootstrap(3);
    const leader = lab.leader() as LabNode;
    const [x] = lab.nodes.filter((node) => node !== leader) as [LabNode];
    await lab.until("the node knows the leader", () => x.shard.consensus.leaderId !== 0);
    const results = await create(lab, x, ["", "key"]);
    for (const i of [0, 1]) {
      equal(results.error(i)?.code, "not_leader");
      equal(results.error(i)?.leader?.leaderHttp, `http://${leader.name}`);
    }
    const held = claim(x, 1, 1_000);
    await lab.until("refused", () => held.value !== null);
    const outcome = held.value as ClaimOutcome;
    equal(outcome.kind === "failed" && outcome.error.code, "not_leader");
  });
});

describe("tasks without ids", () => {
  async function tasksByShard(add: (lab: Lab, node: LabNode) => Promise<unknown>) {
    const lab = await Lab.bootstrap(1, { shards: 4 });
    const node = lab.nodes[0] as LabNode;
    await lab.until("the shards are idle", () => node.shards.every(({ isIdle }) => isIdle));
    await add(lab, node);
    return node.shards.map(({ state }) => state.findQueue("default", "q")?.readyTotal ?? 0);
  }

  it("go to the shards in turn when they are added one after another", async () => {
    const counts = await tasksByShard(async (lab, node) => {
      for (let i = 0; i < 8; i++) await create(lab, node, [""]);
    });
    deepEqual(counts, [2, 2, 2, 2]);
  });

  it("stay on a shard that is writing, for a bounded turn", async () => {
    const counts = await tasksByShard((lab, node) => {
      for (let i = 0; i < 99; i++) {
        const batch = node.router?.createBatch("default");
        batch?.add({ ...task, metadata: null, idempotencyKey: null }, Buffer.of(1), 0, 1);
        batch?.send(null, () => undefined);
      }
      return create(lab, node, [""]);
    });
    deepEqual(counts, [64, 36, 0, 0]);
  });
});
