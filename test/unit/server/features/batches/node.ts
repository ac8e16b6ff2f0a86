/** A node with several shards on virtual time, and the requests that the tests of batches send. */
import assert from "node:assert/strict";
import { checkInvariants, exportRows } from "../../../../../src/engine/queue/invariants.ts";
import type { Identity } from "../../../../../src/server/auth/authenticator.ts";
import { batchesOf } from "../../../../../src/server/features/batches/state.ts";
import { moduleRegistry } from "../../../../../src/server/node/features.ts";
import { ShardClient } from "../../../../../src/server/router/shard-client.ts";
import { specIdentity } from "../../../../spec/product/http-api.ts";
import { Product } from "../../../../spec/product/product.ts";
import type { ApiRequest } from "../../../../spec/protocol.ts";

export interface Reply {
  readonly status: number;
  readonly code?: string;
  readonly field?: string;
  readonly id: string;
  readonly state: string;
  readonly total: number;
  readonly counts: Readonly<Record<string, number>>;
  readonly cursor?: string;
  readonly tasks?: readonly Reply[];
  readonly results: readonly Reply[];
  readonly batches: readonly Reply[];
  readonly task: Reply;
  readonly [field: string]: unknown;
}

export const followUps = {
  onSuccess: { queue: "success", payload: 1 },
  onFinish: { queue: "finish", payload: 1 },
};

export function restrictedTo(...names: string[]): Identity {
  return { ...specIdentity, queues: new Set(names), mayUse: (queue) => names.includes(queue) };
}

export class BatchNode extends Product {
  static async start(shards = 4, diskMs = 0): Promise<BatchNode> {
    const node = new BatchNode(shards, 1, diskMs);
    await node.start();
    return node;
  }

  get client(): ShardClient {
    return new ShardClient(this.services.router);
  }

  /** Sends a request about the batch `b`, unless it names another object. */
  async call(route: string, more: Omit<ApiRequest, "route"> = {}, who?: Identity): Promise<Reply> {
    const exchange = this.send({ route, params: { id: "b" }, ...more }, who);
    await this.loop.runUntil(() => exchange.response !== null);
    return { ...exchange.response?.body, status: exchange.response?.status } as Reply;
  }

  async ok(route: string, more: Omit<ApiRequest, "route"> = {}, who?: Identity): Promise<Reply> {
    const reply = await this.call(route, more, who);
    assert.ok(reply.status < 300, `${route}: ${JSON.stringify(reply)}`);
    return reply;
  }

  open(fields: object = {}): Promise<Reply> {
    return this.ok("POST /batches", { body: { id: "b", ...followUps, ...fields } });
  }

  get(): Promise<Reply> {
    return this.ok("GET /batches/:id");
  }

  /** Adds tasks whose payloads are their numbers. Returns the outcome of each. */
  async add(count: number, fields: (i: number) => object = () => ({}), who?: Identity) {
    const task = (i: number) => ({
      queue: "q",
      payload: i,
      batchId: "b",
      maxAttempts: 1,
      ...fields(i),
    });
    const tasks = Array.from({ length: count }, (_, i) => task(i));
    return (await this.ok("POST /tasks/bulk", { body: { tasks } }, who)).results;
  }

  /** Adds tasks that are spread over all shards. */
  spread(count: number, prefix = "") {
    return this.add(count, (i) => ({ idempotencyKey: `${prefix}${i}` }));
  }

  async claim(queue = "q", count = 100): Promise<readonly Reply[]> {
    const body = { queues: [queue], count };
    return (await this.ok("POST /tasks/claim/bulk", { body })).tasks ?? [];
  }

  settleRequest({ id, leaseToken, payload }: Reply, state = "completed"): ApiRequest {
    const outcome = state === "completed" ? { result: { of: payload } } : { error: "broken" };
    return {
      route: "POST /tasks/:id/result",
      params: { id },
      body: { leaseToken, state, ...outcome },
    };
  }

  /** Settles all ready tasks, and returns their number. */
  async work(stateOf: (payload: unknown) => string = () => "completed", queue = "q") {
    let count = 0;
    for (let tasks = await this.claim(queue); tasks.length > 0; tasks = await this.claim(queue)) {
      const sent = tasks.map((one) => this.send(this.settleRequest(one, stateOf(one["payload"]))));
      await this.loop.runUntil(() => sent.every(({ response }) => response?.status === 200));
      count += tasks.length;
    }
    return count;
  }

  /** Returns the numbers of `onSuccess` and `onFinish` tasks. */
  async followUpCounts(): Promise<number[]> {
    const tasks = await this.listTasks();
    return ["success", "finish"].map((name) => tasks.filter(({ queue }) => queue === name).length);
  }

  async pass(ms: number): Promise<void> {
    let isOver = false;
    this.loop.after(ms, () => {
      isOver = true;
    });
    await this.loop.runUntil(() => isOver);
  }

  async restart(): Promise<void> {
    this.crash();
    await this.start();
  }

  /** The records and parts that all shards keep in memory. */
  get residentCount(): number {
    const all = this.shards.map(({ state }) => batchesOf(state));
    return all.reduce((sum, { parts, records }) => sum + parts.size + records.byKey.size, 0);
  }

  /** Checks the invariants of all shards, and returns the keys of their rows. */
  async check(): Promise<string[]> {
    const keys: string[] = [];
    for (const { state, kv } of this.shards) {
      const range = { gte: Buffer.of(1), lt: Buffer.of(255), limit: 1e6 };
      const stored = await this.loop.finish(kv.range(range));
      const entries = stored.map(({ key, value }) => [key.toString("latin1"), value] as const);
      const rows = exportRows(state, entries, moduleRegistry);
      checkInvariants(state, rows, moduleRegistry);
      keys.push(...rows.keys());
    }
    return keys;
  }
}
