/** A node on virtual time, with shortcuts for the routes of steps. */
import assert from "node:assert/strict";
import type { TestContext } from "node:test";
import { present } from "../../../../../src/common/base/assert.ts";
import { constants } from "../../../../../src/common/base/constants/index.ts";
import type { TenantQuotas } from "../../../../../src/common/base/constants/tenancy.ts";
import { stepBacklogOf } from "../../../../../src/server/features/steps/backlog.ts";
import { specIdentity } from "../../../../spec/product/http-api.ts";
import { Product } from "../../../../spec/product/product.ts";

export interface Step {
  readonly name: string;
  readonly state: string;
  readonly childId: string;
  readonly [field: string]: unknown;
}

/** The fields of all responses that the tests read. */
export interface Body {
  readonly id: string;
  readonly leaseToken: string;
  readonly state: string;
  readonly code?: string;
  readonly step: Step;
  readonly steps: readonly Step[];
  readonly signals: readonly Readonly<Record<string, unknown>>[];
  readonly results: readonly Body[];
  readonly tasks: readonly Body[];
  readonly [field: string]: unknown;
}

export type Lease = Pick<Body, "id" | "leaseToken">;

export const itemOf = ({ id, leaseToken }: Lease, item: object) => ({
  taskId: id,
  leaseToken,
  ...item,
});

export const times = <T>(count: number, create: (i: number) => T): T[] =>
  Array.from({ length: count }, (_, i) => create(i));

/** Lowers constants for the duration of a test. */
export function setConstants(
  t: TestContext,
  values: { [Name in keyof typeof constants]?: number },
) {
  const before = { ...constants };
  t.after(() => Object.assign(constants, before));
  Object.assign(constants, values);
}

export class StepNode {
  readonly product: Product;
  identity = specIdentity;

  private constructor(shards: number) {
    this.product = new Product(shards, 1);
  }

  static async start(shards = 1, quotas: Partial<TenantQuotas> = {}): Promise<StepNode> {
    const node = new StepNode(shards);
    node.product.tenants = { ...node.product.tenants, ...quotas };
    await node.product.start();
    return node;
  }

  /** @param id - the value of the route's first parameter, and of `:name` after a space */
  async send(route: string, id = "", body: object = {}, query = {}): Promise<Body> {
    const [first = "", name = first] = id.split(" ");
    const params = { id: first, queue: first, name };
    const exchange = this.product.send({ route, params, body, query }, this.identity);
    await this.product.loop.runUntil(() => exchange.response !== null);
    return present(exchange.response, "a response").body as Body;
  }

  get(route: string, query: Readonly<Record<string, string>>, id = ""): Promise<Body> {
    return this.send(route, id, {}, query);
  }

  async must(route: string, id = "", body: object = {}): Promise<Body> {
    const response = await this.send(route, id, body);
    assert.equal(response.code, undefined, `${route}: ${JSON.stringify(response)}`);
    return response;
  }

  wait(ms: number): Promise<void> {
    const { loop } = this.product;
    return loop.finish(new Promise((resolve) => loop.after(ms, resolve)));
  }

  create(fields: object = {}): Promise<Body> {
    return this.must("POST /tasks", "", { queue: "q", payload: 1, ...fields });
  }

  /** Returns a body without an id if no task is ready. */
  claim(queue = "q"): Promise<Body> {
    return this.must("POST /tasks/claim", "", { queues: [queue], leaseSeconds: 30 });
  }

  /** Creates a task and claims it. */
  async lease(fields: { readonly queue?: string; readonly [field: string]: unknown } = {}) {
    await this.create(fields);
    return this.claim(fields.queue);
  }

  async items(items: readonly object[]): Promise<readonly Body[]> {
    return (await this.must("POST /tasks/steps", "", { items })).results;
  }

  async op(lease: Lease, op: string, name?: string, fields: object = {}): Promise<Body> {
    return present((await this.items([itemOf(lease, { op, name, ...fields })]))[0], "a result");
  }

  /** Creates a task, claims it and opens its steps, as a worker with a handler does. */
  async open(fields: Parameters<StepNode["lease"]>[0] = {}, item: object = {}): Promise<Body> {
    const lease = await this.lease(fields);
    assertHas(await this.op(lease, "open", undefined, item), { steps: [] });
    return lease;
  }

  /** Sends an item that names no step. */
  bare(lease: Lease, op: string, fields: object = {}): Promise<Body> {
    return this.op(lease, op, undefined, fields);
  }

  /** Begins a wait, and takes the signal that it shows. Returns the step. */
  async receive(lease: Lease, name: string, fields: object = {}): Promise<Step> {
    const { signalNumber } = (await this.op(lease, "wait", name, fields)).step;
    return (await this.op(lease, "take", name, { signalNumber })).step;
  }

  async suspend(lease: Lease, ...names: string[]): Promise<void> {
    assert.deepEqual(await this.op(lease, "suspend", undefined, { names }), {});
  }

  /** Begins the sleep `nap`, and suspends the task for it. */
  async sleep(lease: Lease, durationSeconds: number): Promise<void> {
    await this.op(lease, "sleep", "nap", { durationSeconds });
    await this.suspend(lease, "nap");
  }

  /** Invokes a child in the queue `kids`, and returns its id. */
  async invoke(lease: Lease, name = "kid", fields: object = {}): Promise<string> {
    const task = { queue: "kids", payload: 1, ...fields };
    return (await this.op(lease, "invoke", name, { task })).step.childId;
  }

  signal({ id }: Pick<Lease, "id">, name: string, fields: object = {}): Promise<Body> {
    return this.send("POST /tasks/:id/signals", id, { name, ...fields });
  }

  finish({ id, leaseToken }: Lease, outcome: object = { state: "completed" }): Promise<Body> {
    return this.must("POST /tasks/:id/result", id, { leaseToken, ...outcome });
  }

  async change(action: string, id: string, fields: object = {}): Promise<unknown> {
    return (await this.must("POST /tasks/change", "", { action, ids: [id], ...fields }))["changed"];
  }

  task(id: string): Promise<Body> {
    return this.send("GET /tasks/:id", id);
  }

  /** Returns the task's steps as `name:state`. */
  async states(id: string): Promise<string> {
    const { steps } = await this.must("GET /tasks/:id/steps", id);
    return steps.map(({ name, state }) => `${name}:${state}`).join(" ");
  }

  async restart(): Promise<void> {
    this.product.crash();
    await this.product.start();
  }

  /** Waits for the backlog of steps, and checks the invariants of all rows. */
  async check(): Promise<void> {
    const { loop, shards } = this.product;
    await loop.runUntil(() => shards.every(({ state }) => stepBacklogOf(state).next === 0));
    await this.wait(1);
    await this.product.checkRows();
  }
}

/** Asserts that `actual` has the fields of `expected`. */
export function assertHas(actual: object | undefined, expected: Record<string, unknown>): void {
  const found = Object.keys(expected).map((name) => [name, Reflect.get(actual ?? {}, name)]);
  assert.deepEqual(Object.fromEntries(found), expected, JSON.stringify(actual));
}
