/** Creates with ids from the client, on the node that leads the shards and on one that forwards them. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { describe, type TestContext, test } from "node:test";
import { toStoreId } from "../../../../src/common/base/brand.ts";
import {
  defaultTenantQuotas,
  type TenantQuotas,
} from "../../../../src/common/base/constants/tenancy.ts";
import { QueueError } from "../../../../src/common/base/errors.ts";
import { formatTaskId, writeTaskId } from "../../../../src/common/base/task/id.ts";
import { encodeMetadata } from "../../../../src/common/base/task/metadata.ts";
import { createClock, createRandom, createTimers } from "../../../../src/common/platform/system.ts";
import type { Transport } from "../../../../src/engine/transport/transport.ts";
import { createHandler, moduleRegistry } from "../../../../src/server/node/features.ts";
import { RpcClient } from "../../../../src/server/router/remote/rpc-client.ts";
import type { CreateResults, TaskToCreate } from "../../../../src/server/router/router.ts";
import { ShardRouter } from "../../../../src/server/router/shard-router.ts";
import type { ClusterView, RemoteLeader } from "../../../../src/server/router/shard-routes.ts";
import { plain, Shards } from "./shards.ts";

type Task = Partial<TaskToCreate> & { readonly payload?: string };

const timers = createTimers();
const numbers = (length: number) => Array.from({ length }, (_, i) => i);
const keyed = (idempotencyKey: string, more: Task = {}): Task => ({ idempotencyKey, ...more });

/** Returns the views of two connected nodes, of which the first leads every shard. */
function connect(t: TestContext): ClusterView[] {
  const hint = { shard: 0, term: 1, leaderId: "n1", leaderHttp: "", leaderGrpc: "" };
  const leaders: (RemoteLeader | null)[] = [null, { storeId: toStoreId(1), hint }];
  const views = leaders.map((leader, i): ClusterView => {
    const send: Transport["send"] = (to, _channel, _group, type, parts) => {
      const body = Buffer.concat(parts);
      setImmediate(() => views[to - 1]?.calls.frame(toStoreId(i + 1), type, body));
      return true;
    };
    const random = createRandom();
    const calls = new RpcClient({ timers, random, transport: { send }, isConnected: () => true });
    t.after(() => calls.stop());
    return { calls, forward: true, leaderOf: () => leader, onRoutes: () => undefined };
  });
  return views;
}

/** The forwarding node has a replica of the first shard only, and no quotas, so that the leader decides. */
async function open(
  t: TestContext,
  isForwarded: boolean,
  count: number,
  quotas: Partial<TenantQuotas>,
) {
  const [own, other] = connect(t);
  ok(own && other);
  const leader = new Shards({ cluster: own, tenants: { ...defaultTenantQuotas, ...quotas } });
  await leader.open(count);
  t.after(() => leader.close());
  const forwarder = new ShardRouter({
    registry: moduleRegistry,
    createHandler,
    shards: leader.shards.map((shard, i) =>
      i === 0 ? Object.create(shard, { leads: { value: false } }) : null,
    ),
    clock: createClock(),
    timers,
    nodeId: "n2",
    cluster: other,
  });
  const send = (tasks: readonly Task[], runId: Buffer | null = null) => {
    const batch = (isForwarded ? forwarder : leader.router).createBatch("t");
    for (const { payload = "1", ...task } of tasks) {
      const bytes = Buffer.from(payload);
      batch.add({ ...plain, ...task }, bytes, 0, bytes.length);
    }
    return new Promise<CreateResults>((resolve) => batch.send(runId, resolve));
  };
  return { leader, send, outcomes: async (...tasks: Task[]) => outcomesOf(await send(tasks)) };
}

function outcomesOf(results: CreateResults): string[] {
  return numbers(results.count).map(
    (i) => results.error(i)?.code ?? (results.duplicates[i] === 1 ? "duplicate" : "created"),
  );
}

const idOf = ({ ids }: CreateResults, i: number) => ids.subarray(16 * i, 16 * i + 16);

for (const isForwarded of [false, true]) {
  const start = (t: TestContext, shards: number, quotas: Partial<TenantQuotas> = {}) =>
    open(t, isForwarded, shards, quotas);

  describe(isForwarded ? "a forwarded frame" : "a frame on the leader", () => {
    /** Enough for several in each block of four shards. */
    const many = (more: (i: number) => Task = () => ({})) =>
      numbers(24).map((i) => keyed(`k${i}`, { payload: `{"n":${i},"s":"é"}`, ...more(i) }));
    const all = (outcome: string) => new Array(24).fill(outcome);

    test("repeats a task whatever its options, and in any notation of its payload", async (t) => {
      const { leader, send } = await start(t, 4);
      const first = await send(many());
      const metadata = encodeMetadata({ tags: ["new"], timeLimitSeconds: 5, cost: 2 });
      for (const more of [
        () => ({ maxAttempts: 8, priority: 3, delayMs: 1000, metadata }),
        (i: number) => ({ payload: `{ "s": "\\u00e9", "n": ${i}.0 }` }),
      ]) {
        const again = await send(many(more));
        deepEqual([outcomesOf(again), again.ids], [all("duplicate"), first.ids]);
      }
      const task = await leader.router.task("t", idOf(first, 23), "linearizable");
      deepEqual([task.maxAttempts, task.priority, task.state], [plain.maxAttempts, 0, "ready"]);
    });

    test("repeats a task without its fairness key, which marks only its tenant", async (t) => {
      const { leader, send } = await start(t, 4);
      const marks = () => leader.shards.map(({ state }) => [...state.displacingTenants]);
      const key = (i: number) => ({ metadata: encodeMetadata({ fairnessKey: `f${i}` }) });
      await send([keyed("alone"), key(0)]);
      deepEqual(marks(), [[], [], [], []]);
      const first = await send(many(key));
      deepEqual([outcomesOf(first), marks()], [all("created"), [["t"], ["t"], ["t"], ["t"]]]);
      const again = await send(many());
      deepEqual([outcomesOf(again), again.ids], [all("duplicate"), first.ids]);
    });

    test("gets a conflict that names the task and what differs", async (t) => {
      const { send } = await start(t, 4);
      const first = await send(many());
      const changes = [{}, { payload: "0" }, { queue: "other" }];
      const differences = [null, "has another payload", "is in another queue"];
      const again = await send(many((i) => changes[i % 3] ?? {}));
      for (const i of numbers(24)) {
        const [id, difference] = [formatTaskId(idOf(first, i)), differences[i % 3]];
        const error = again.error(i);
        deepEqual(
          error ? [error.code, error.message] : null,
          difference && [
            "idempotency_conflict",
            `the idempotency key belongs to the task ${id}, which ${difference}`,
          ],
        );
        equal(again.duplicates[i], difference ? 0 : 1);
      }
    });

    test("is compared with the first payload of a task that was updated", async (t) => {
      const { leader, send, outcomes } = await start(t, 4);
      const first = await send(many());
      for (const text of ['"second"', '"third"']) {
        const update = { payload: Buffer.from(text), attributes: null };
        await Promise.all(
          numbers(24).map((i) => leader.router.update("t", idOf(first, i), update)),
        );
      }
      deepEqual(await outcomes(...many()), all("duplicate"));
      const updated = many(() => ({ payload: '"third"' }));
      deepEqual(await outcomes(...updated), all("idempotency_conflict"));
    });

    test("with a run id is compared task by task", async (t) => {
      const { send } = await start(t, 4);
      const runId = Buffer.alloc(16);
      writeTaskId(Buffer.from("0190000000007000800102030405", "hex"), 0, 3, 4, runId);
      const first = await send([{}, {}], runId);
      const again = await send([{ maxAttempts: 9 }, { payload: "2" }], runId);
      deepEqual(outcomesOf(again), ["duplicate", "idempotency_conflict"]);
      equal(
        again.error(1)?.message,
        `the run id belongs to the task ${formatTaskId(idOf(first, 1))}, which has another payload`,
      );
      deepEqual(outcomesOf(await send([{}], runId)), ["idempotency_conflict"]);
    });

    test("has an unknown outcome only for the repeats that cannot be compared", async (t) => {
      const { leader, outcomes } = await start(t, 1);
      await outcomes(keyed("old"));
      const [shard] = leader.shards;
      ok(shard);
      const lost = () => Promise.reject(new QueueError("no_leader", "no leader"));
      t.mock.method(shard.reads, "query", lost, { times: 1 });
      deepEqual(await outcomes(keyed("old"), keyed("new")), ["unknown_outcome", "created"]);
      deepEqual(await outcomes(keyed("old"), keyed("new")), ["duplicate", "duplicate"]);
    });

    test("is one command per shard, whatever its queues and priorities", async (t) => {
      const { leader, send } = await start(t, 4);
      const submits = leader.shards.map((shard) => t.mock.method(shard, "submit").mock);
      const tasks = numbers(100).map((i) =>
        keyed(`k${i}`, { queue: `q${i % 7}`, priority: i % 10, payload: `${i}` }),
      );
      const results = await send(tasks);
      deepEqual(
        submits.map(({ calls }) => calls.map((call) => call.arguments[0].kind)),
        new Array(4).fill(["create"]),
      );
      for (const [i, { queue, priority, payload }] of tasks.entries()) {
        const task = await leader.router.task("t", idOf(results, i), "linearizable");
        deepEqual(
          [task.queue, task.priority, Buffer.from(task.payload).toString()],
          [queue, priority, payload],
        );
      }
    });

    for (const shards of [1, 4]) {
      test(`gives a key that it has twice to the first task (${shards} shards)`, async (t) => {
        const { leader, send } = await start(t, shards);
        // The first tasks open a group for the queue of the later use, in every shard.
        const results = await send([
          ...many(() => ({ queue: "b" })),
          ...["a", "b", "a"].map((queue) => keyed("twice", { queue })),
        ]);
        deepEqual(outcomesOf(results).slice(24), ["created", "idempotency_conflict", "duplicate"]);
        equal((await leader.router.task("t", idOf(results, 24), "linearizable")).queue, "a");
      });
    }

    test("creates the tasks that fit into the quota, and repeats succeed when it is full", async (t) => {
      const { leader, outcomes } = await start(t, 1, { tasks: 3 });
      await outcomes(keyed("old"));
      const tasks = [
        keyed("a", { queue: "one" }),
        ...["b", "c"].map((key) => keyed(key, { queue: "two" })),
        ...["d", "old"].map((key) => keyed(key)),
      ];
      const rest = ["rate_limited", "rate_limited", "duplicate"];
      deepEqual(await outcomes(...tasks), ["created", "created", ...rest]);
      deepEqual(await outcomes(...tasks), ["duplicate", "duplicate", ...rest]);
      equal(leader.router.admission.usage.tasks("t"), 3);
    });

    test("reports the own error or time of each task around a refused one", async (t) => {
      const { leader, send } = await start(t, 1, { queues: 2 });
      await send([keyed("old"), { queue: "closed" }]);
      await leader.admin.close("t", "closed", true);
      const results = await send([
        keyed("a", { queue: "third" }),
        keyed("b", { queue: "closed" }),
        keyed("c", { delayMs: 60_000 }),
        keyed("d"),
      ]);
      deepEqual(outcomesOf(results), ["overloaded", "queue_closed", "created", "created"]);
      ok(results.error(0)?.message.includes("tenants.queues"));
      equal(results.error(0)?.retryAfterSeconds, 60);
      const createdAtMs = results.createdAtMs[2] as number;
      deepEqual([...results.runAtMs], [0, 0, createdAtMs + 60_000, 0]);
    });

    test("has only its repeats accepted when the leader's disk reserve is reached", async (t) => {
      const { leader, outcomes } = await start(t, 1);
      await outcomes(keyed("old"));
      leader.router.admission.setSpaceLevel("no_creates");
      const full = "insufficient_storage";
      deepEqual(await outcomes(keyed("a"), keyed("old"), keyed("b")), [full, "duplicate", full]);
      deepEqual(await outcomes(keyed("a"), keyed("b")), [full, full]);
    });

    test("lets no task overtake a refused one of its key in an ordered queue", async (t) => {
      const { leader, outcomes } = await start(t, 1);
      await leader.admin.setQueue("t", "ordered", { ordered: true });
      const refuse = () => {
        throw new QueueError("overloaded", "no capacity");
      };
      for (const [queue, second] of [
        ["ordered", "overloaded"],
        ["unordered", "created"],
      ] as const) {
        t.mock.method(leader.router.admission, "admitCreate", refuse, { times: 1 });
        // The priorities put them into different groups.
        const tasks = [..."aab"].map((fairnessKey, priority) =>
          keyed(`${queue} ${priority}`, {
            queue,
            priority,
            metadata: encodeMetadata({ fairnessKey }),
          }),
        );
        deepEqual(await outcomes(...tasks), ["overloaded", second, "created"]);
      }
    });
  });
}
