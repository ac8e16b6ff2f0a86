/**
 * Random transactions on tasks of every kind, through the handlers of a whole node on virtual time. No
 * request may stop the shard or break an invariant, and a refused transaction may change no row.
 */
import { deepEqual, equal, ok } from "node:assert/strict";
import { test } from "node:test";
import type {
  QueueReadRecord,
  TransactionResponseRecord,
} from "../../../../../src/common/api/generated/types.ts";
import { homeShardOfQueue } from "../../../../../src/common/base/task/home-shard.ts";
import { checkInvariants, exportRows } from "../../../../../src/engine/queue/invariants.ts";
import type { LiveShard } from "../../../../../src/engine/shard/shard.ts";
import { moduleRegistry } from "../../../../../src/server/node/features.ts";
import { iterations } from "../../../../prerequisites.ts";
import { createSeededRandom } from "../../../../sim/seeded-random.ts";
import { specIdentity, specTenant } from "../../../../spec/product/http-api.ts";
import { Product } from "../../../../spec/product/product.ts";

type Fields = Record<string, unknown>;

const queue = "q";
const repeatKey = "repeat:r";
const externalIds = [..."abcde", `${repeatKey}:0`];
const keys = ["k", "n"];
const variants: readonly Fields[] = [
  {},
  { eventLogSize: 20, requeueExpiredLeases: true },
  { ordered: true, eventLogSize: 20 },
  { ordered: true, onFailure: "skip", maxFailed: 0 },
  { maxCompleted: 0, maxFailed: 2, deadLetterQueue: "dead" },
  { maxCompleted: 2, copyTo: ["copy"], limits: ["l"], startWithinSeconds: 3 },
  { maxLeased: 3, maxStarts: 4, startsPeriodSeconds: 2, deadLetterQueue: "dead" },
  { maxStarts: 6, limits: ["l"] },
];

class Scenario {
  private readonly product: Product;
  private readonly shards: number;
  private readonly random: { unit(): number };
  /** The ids of tasks that transactions did not create, some of them in other queues and tenants. */
  private readonly ids: string[] = [];
  private readonly foreign: string[] = [];
  private leased: string[] = [];
  private sequence = 0;
  applied = 0;

  constructor(seed: number) {
    this.random = createSeededRandom(seed);
    this.shards = seed % 4 === 0 ? 2 : 1;
    this.product = new Product(this.shards, seed);
  }

  private below(max: number): number {
    return Math.floor(this.random.unit() * max);
  }

  private pick<T>(items: readonly T[]): T {
    return items[this.below(items.length)] as T;
  }

  private some(...options: Fields[]): Fields {
    return Object.assign({}, ...options.filter(() => this.below(4) === 0));
  }

  private async send<Body = Fields>(route: string, body: object, params = {}, tenant = specTenant) {
    const request = { route, params: { queue, ...params }, body };
    const exchange = this.product.send(request, { ...specIdentity, tenant });
    await this.product.loop.runUntil(() => exchange.response !== null);
    const { status = 0, body: response } = exchange.response ?? {};
    ok(
      status < 500 && (status < 300 || !/transactions|read/u.test(route)),
      JSON.stringify(response),
    );
    return response as Body;
  }

  async run(steps: number): Promise<void> {
    await this.product.start();
    await this.send("PUT /limits/:name", { concurrency: 4, keyConcurrency: 1 }, { name: "l" });
    await this.send("PUT /queues/:queue", { singleShard: true, ...this.pick(variants) });
    await this.send("POST /batches", { id: "batch" });
    for (const [name, tenant] of [
      ["other", specTenant],
      [queue, "outsider"],
    ]) {
      this.foreign.push(
        String((await this.send("POST /tasks", { queue: name, payload: 1 }, {}, tenant))["id"]),
      );
    }
    for (let step = 0; step < steps; step++) {
      const choice = this.below(20);
      if (choice < 3) await this.createOtherwise();
      else if (choice < 5) await this.disturb();
      else if (choice < 11) await this.transactAlone();
      else await this.transactInSession();
      await this.rows();
    }
    for (const [i, tenant] of [specTenant, "outsider"].entries()) {
      const task = await this.send("GET /tasks/:id", {}, { id: this.foreign[i] }, tenant);
      deepEqual([task["state"], task["payload"], task["attempts"]], ["ready", 1, 0]);
    }
  }

  /** Checks the invariants of the home shard, and returns its rows. */
  private async rows(): Promise<Map<string, string>> {
    const { shards, loop } = this.product;
    const { kv, state } = shards[homeShardOfQueue(specTenant, queue, this.shards)] as LiveShard;
    await loop.runInstant();
    const range = { gte: Buffer.of(0), lt: Buffer.of(255), limit: 1e6 };
    const stored = (await loop.finish(kv.range(range))).map(
      ({ key, value }): [string, Uint8Array] => [key.toString("latin1"), value],
    );
    const rows = exportRows(state, stored, moduleRegistry);
    checkInvariants(state, rows, moduleRegistry);
    // The log and the counters change with every entry, and a refused settle confirms a revoked lease.
    const own = [...rows].filter(([key]) => !"LMJ".includes(key.charAt(0)));
    return new Map(own.map(([key, row]) => [key, Buffer.from(row).toString("hex")]));
  }

  private async createOtherwise(): Promise<void> {
    const task = { queue, payload: 0, maxAttempts: 1 + this.below(2) };
    const keyed = { ...task, ...this.some({ fairnessKey: "x" }, { batchId: "batch" }) };
    const flow = [
      { ...task, name: "a" },
      { ...task, name: "b", after: ["a"] },
      { ...task, name: "c" },
    ];
    const [route, body] = this.pick<[string, object]>([
      ["POST /tasks/bulk", { tasks: [keyed, keyed, keyed] }],
      ["POST /tasks", { ...task, uniqueKey: "u", uniqueFor: "waiting", onDuplicate: "replace" }],
      ["POST /workflows", { tasks: flow }],
    ]);
    const text = JSON.stringify(await this.send(route, body));
    // Some kinds of tasks cannot be created in an ordered queue, or with several shards.
    ok(!text.includes('"code"') || /ordered|singleShard/u.test(text), text);
    for (const [, id = ""] of text.matchAll(/"(?:id|taskId)":"([0-9a-f-]{36})"/gu))
      this.ids.push(id);
    this.ids.splice(0, this.ids.length - 8);
  }

  private async disturb(): Promise<void> {
    const { product } = this;
    const choice = this.below(8);
    if (choice === 0) {
      product.crash();
      await product.start();
    } else if (choice === 1) {
      await this.send("PUT /queues/:queue", { singleShard: true, ...this.pick(variants) });
    } else if (choice < 4) await this.suspend();
    else
      await product.loop.finish(
        new Promise<void>((resolve) => product.loop.after(this.below(4000), resolve)),
      );
  }

  /** Lets an ordinary worker suspend a task, which then waits for a child in the same queue. */
  private async suspend(): Promise<void> {
    const { id: taskId, leaseToken } = await this.send("POST /tasks/claim", {
      queues: [queue],
      workerId: "w",
    });
    if (typeof taskId !== "string") return;
    const items = [
      { taskId, leaseToken, op: "invoke", name: "child", task: { queue, payload: 1 } },
      { taskId, leaseToken, op: "suspend", names: ["child"] },
    ];
    const body = { items: items.slice(0, 1 + this.below(2)) };
    const text = JSON.stringify(await this.send("POST /tasks/steps", body));
    ok(!text.includes("invalid_argument") || text.includes("singleShard"), text);
    this.ids.push(taskId);
  }

  private reference(): Fields {
    const choice = this.below(12);
    if (choice === 0) return { id: this.pick(this.foreign) };
    return choice < 6 && this.ids.length > 0
      ? { id: this.pick(this.ids) }
      : { externalId: this.pick(externalIds) };
  }

  private operation(task: Fields): Fields {
    const placed = () => this.some({ front: true }, { delaySeconds: 2 });
    const kept = () => this.some({ keepCount: this.below(3) }, { retentionSeconds: this.below(3) });
    const isHeld = this.leased.length > 0 && this.below(4) > 0;
    const held = { ...(isHeld ? { id: this.pick(this.leased) } : task), workerId: "w" };
    const large = "x".repeat(this.pick([1, 200, 2000]));
    const holds = () => ({ holds: { key: this.pick(keys), value: this.pick(["v", "1"]) } });
    const create = () => ({
      op: "create",
      externalId: task["externalId"] ?? this.pick(externalIds),
      payload: large,
      ...placed(),
      ...this.some(
        { rank: this.below(3) },
        { fairnessKey: this.pick(["x", "y"]) },
        { fairnessKey: "x" },
        { maxAttempts: 1 },
        { priority: 1 },
        { attributes: { a: 1 } },
        { keepCompleted: this.below(2) },
        { keepFailed: this.below(2) },
        holds(),
      ),
      ...(this.below(8) === 0 && { webhook: "https://example.org/" }),
      ...(this.below(8) === 0 && {
        finished: this.pick([
          { state: "completed", result: 1 },
          { state: "failed", error: "e" },
        ]),
      }),
    });
    return this.pick<() => Fields>([
      create,
      create,
      create,
      () => ({ ...create(), op: "defer", finished: undefined, ...holds() }),
      () => ({
        ...create(),
        op: "repeat",
        externalId: repeatKey,
        finished: undefined,
        delaySeconds: undefined,
        value: "{}",
        timing: {
          atMs: 0,
          maxAdded: 5,
          ...this.pick([{ everyMs: 700 }, { cron: "* * * * * *" }, {}]),
          ...this.some({ workerPrefix: "w" }),
        },
      }),
      () => ({ op: "complete", ...held, result: 1, ...kept() }),
      () => ({ op: "complete", ...held, ...kept() }),
      () => ({ op: "fail", ...held, error: "e", exception: { type: "E" }, ...kept() }),
      () => ({ op: "nack", ...held, error: this.pick(["", "e"]), ...placed() }),
      () => ({ op: "release", ...held, ...placed() }),
      () => ({ op: "extend", ...held, leaseSeconds: 2 }),
      () => ({ op: "reschedule", ...task, ...placed() }),
      () => ({ op: "rank", ...task, rank: this.below(3), ...this.some({ front: true }) }),
      () => ({ op: "retry", ...task, ...this.some({ front: true }) }),
      () => ({ op: "remove", ...task }),
      () => ({
        op: "update",
        ...task,
        ...this.some(
          { payload: large },
          { attributes: { a: null } },
          { attributes: { b: large } },
          { progress: 1 },
          { eventData: {} },
        ),
      }),
      () => ({ op: "log", ...task, lines: ["l"], ...this.some({ keep: this.below(2) }) }),
      () =>
        this.pick([
          { op: "put", key: "k", value: "v", ttlSeconds: 1 },
          { op: "put", key: "k", value: "v" },
          { op: "delete", key: this.pick(["k", "next:k", repeatKey]) },
          { op: "throttle", delaySeconds: this.below(2), ...this.some({ resetStarts: true }) },
        ]),
      () =>
        this.pick([
          { op: "increment", key: this.pick(keys), by: 1 },
          { op: "publish", data: {} },
          { op: "trimEvents", keep: 1 },
        ]),
    ])();
  }

  /** The operations mostly concern one task, so that they depend on each other. */
  private transaction() {
    const task =
      this.below(3) === 0 && this.leased.length > 0
        ? { id: this.pick(this.leased) }
        : this.reference();
    const operations = Array.from({ length: this.pick([1, 1, 2, 2, 3]) }, () =>
      this.operation(this.below(4) === 0 ? this.reference() : task),
    );
    return { operations };
  }

  private async transactAlone(): Promise<void> {
    const [before, transaction] = [await this.rows(), this.transaction()];
    const hasRevoked = this.product.shards.some(({ state }) => state.revoked.size > 0);
    const { results } = await this.send<TransactionResponseRecord>(
      "POST /queues/:queue/transactions",
      {
        transactions: [transaction],
      },
    );
    const code = results[0]?.code;
    ok(code !== "invalid_argument", results[0]?.error);
    if (code === undefined) await this.checkEffect(transaction.operations.at(-1) as Fields);
    else if (!hasRevoked) deepEqual(await this.rows(), before, JSON.stringify(transaction));
  }

  private async checkEffect({ op, id, externalId }: Fields): Promise<void> {
    this.applied++;
    if (op !== "remove" && op !== "retry") return;
    const { tasks } = await this.send<QueueReadRecord>("POST /queues/:queue/read", {
      tasks: [{ id, externalId }],
    });
    if (op === "remove") equal(tasks[0], null);
    else
      ok(tasks[0]?.attempts === 0 && /ready|delayed/u.test(tasks[0].state), JSON.stringify(tasks));
  }

  private async transactInSession(): Promise<void> {
    const body = {
      session: "s",
      sequence: ++this.sequence,
      transactions: Array.from({ length: this.below(12) }, () => this.transaction()),
      claim: { count: 1 + this.below(4), leaseSeconds: 1 + this.below(5), workerId: "w" },
    };
    const send = () =>
      this.send<TransactionResponseRecord>("POST /queues/:queue/transactions", body);
    const first = await send();
    this.leased = [...this.leased.slice(-2), ...(first.claim?.tasks ?? []).map(({ id }) => id)];
    this.applied += first.results.filter(({ code }) => code === undefined).length;
    if (this.below(4) === 0) deepEqual(await send(), first);
  }
}

for (let seed = 1; seed <= iterations(20); seed++) {
  test(`random transactions keep the invariants, seed ${seed}`, async () => {
    const scenario = new Scenario(seed);
    await scenario.run(100);
    ok(scenario.applied > 20, `${scenario.applied}`);
  });
}
