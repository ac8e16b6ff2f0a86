/** A node on virtual time, with shorthands for the routes that fail and list tasks. */
import assert from "node:assert/strict";
import type Type from "typebox";
import type {
  claimedTaskSchema,
  errorGroupsSchema,
  taskDetailsSchema,
  taskPageSchema,
  taskSchema,
} from "../../../../../../src/common/api/schemas/tasks.ts";
import { specIdentity } from "../../../../../spec/product/http-api.ts";
import { Product } from "../../../../../spec/product/product.ts";
import type { ApiRequest } from "../../../../../spec/protocol.ts";

export type Task = Type.Static<typeof taskSchema>;
export type ClaimedTask = Type.Static<typeof claimedTaskSchema>;
export type TaskPage = Type.Static<typeof taskPageSchema>;
type Query = Readonly<Record<string, string>>;
type Options = Omit<ApiRequest, "route"> & { readonly queues?: readonly string[] };

export function thrownAt(line: number, message = "no such user") {
  const stack = `TypeError: ${message}\n    at greet (/app/mail.js:${line}:9)`;
  return { type: "TypeError", message, stack };
}

export class Api {
  readonly product: Product;

  private constructor(shards: number) {
    this.product = new Product(shards, 1);
  }

  static async start(shards = 1): Promise<Api> {
    const api = new Api(shards);
    await api.product.start();
    return api;
  }

  /** Stops cleanly, which writes a checkpoint, or cuts the power. */
  async restart(how: "clean" | "crash"): Promise<void> {
    const { product } = this;
    if (how === "clean")
      for (const shard of product.shards) await product.loop.finish(shard.close());
    product.crash();
    await product.start();
  }

  async advance(ms: number): Promise<void> {
    const { loop } = this.product;
    let isOver = false;
    loop.after(ms, () => {
      isOver = true;
    });
    while (!isOver) {
      const from = loop.monotonicMs();
      await loop.runUntil(() => isOver || loop.monotonicMs() > from);
    }
  }

  /** @param options.queues - restricts the caller */
  async send(route: string, { queues, ...request }: Options = {}) {
    const restricted = queues && {
      queues: new Set(queues),
      mayUse: (name: string) => queues.includes(name),
    };
    const exchange = this.product.send({ route, ...request }, { ...specIdentity, ...restricted });
    await this.product.loop.runUntil(() => exchange.response !== null);
    assert.ok(exchange.response);
    return exchange.response;
  }

  async call<Body>(route: string, options: Options = {}): Promise<Body> {
    const { status, body } = await this.send(route, options);
    assert.ok(status < 300, JSON.stringify(body));
    return body as Body;
  }

  async create(queue: string, fields: object = {}): Promise<string> {
    return (await this.call<Task>("POST /tasks", { body: { queue, payload: 1, ...fields } })).id;
  }

  async createMany(queue: string, count: number, fieldsOf: (i: number) => object = () => ({})) {
    const tasks = Array.from({ length: count }, (_, i) => ({ queue, payload: i, ...fieldsOf(i) }));
    await this.call("POST /tasks/bulk", { body: { tasks } });
  }

  /** Claims a task and settles it. @returns its id */
  async run(queue: string, how: "nack" | "result", body: object): Promise<string> {
    const { id, leaseToken } = await this.call<ClaimedTask>("POST /tasks/claim", {
      body: { queues: [queue] },
    });
    await this.call(`POST /tasks/:id/${how}`, { params: { id }, body: { ...body, leaseToken } });
    return id;
  }

  fail(queue: string, exception?: object, error = "broken"): Promise<string> {
    return this.run(queue, "result", { state: "failed", error, exception });
  }

  nack(queue: string, exception?: object, delaySeconds = 0): Promise<string> {
    return this.run(queue, "nack", { error: "broken", delaySeconds, exception });
  }

  complete(queue: string): Promise<string> {
    return this.run(queue, "result", { state: "completed" });
  }

  /** Claims up to 1,000 tasks, and settles them all in the same way. */
  async settleMany(queue: string, count: number, result: object): Promise<void> {
    for (let left = count; left > 0;) {
      const body = { queues: [queue], count: left };
      const { tasks } = await this.call<{ tasks: ClaimedTask[] }>("POST /tasks/claim/bulk", {
        body,
      });
      const results = tasks.map(({ id, leaseToken }) => ({ taskId: id, leaseToken, ...result }));
      await this.call("POST /tasks/bulk/results", { body: { results } });
      left -= tasks.length;
    }
  }

  get(id: string): Promise<Type.Static<typeof taskDetailsSchema>> {
    return this.call("GET /tasks/:id", { params: { id } });
  }

  /** Follows the cursor to the end. */
  async list(query: Query, options: Options = {}): Promise<Task[]> {
    const tasks: Task[] = [];
    for (let after = {}; ;) {
      const page = await this.call<TaskPage>("GET /tasks", {
        ...options,
        query: { ...query, ...after },
      });
      assert.notEqual(page.isExact, false);
      tasks.push(...page.tasks);
      if (page.cursor === undefined) return tasks;
      after = { cursor: page.cursor };
    }
  }

  errors(query: Query = {}, options: Options = {}) {
    return this.call<Type.Static<typeof errorGroupsSchema>>("GET /tasks/errors", {
      ...options,
      query,
    });
  }

  async counts(queue: string): Promise<readonly number[]> {
    const stats = await this.call<{ completed: number; failed: number }>(
      "GET /queues/:queue/stats",
      { params: { queue } },
    );
    return [stats.completed, stats.failed];
  }
}
