import assert from "node:assert/strict";
import { QueueError } from "../../../../../src/common/base/errors.ts";
import { homeShardOfQueue } from "../../../../../src/common/base/task/home-shard.ts";
import type { State } from "../../../../../src/engine/queue/state/state.ts";
import { shardOfTaskNamed } from "../../../../../src/server/features/steps/backlog.ts";
import { stepsModule } from "../../../../../src/server/features/steps/commands.ts";
import { type Body, type Lease, StepNode } from "./harness.ts";

export const roots = { queue: "roots" };
export const failure = { state: "failed", error: "no" };

/** A node whose queues `roots`, `kids` and `leaves` are in different shards, if it has several. */
export class TreeNode {
  /** What happens to the items that one shard sends to another. */
  deliveries: "pass" | "hold" | "lose" | "repeat" = "pass";
  /** The tasks whose shards cannot send items, and cannot receive them. */
  cutOff: { from?: string | undefined; to?: string | undefined } = {};
  readonly node: StepNode;

  private constructor(node: StepNode) {
    this.node = node;
    this.intercept();
  }

  static async start(...args: Parameters<typeof StepNode.start>): Promise<TreeNode> {
    const [shards = 1] = args;
    const tree = new TreeNode(await StepNode.start(...args));
    const queues = ["roots", "kids", "leaves"];
    const homes = queues.map((queue) => homeShardOfQueue(tree.node.identity.tenant, queue, shards));
    assert.equal(new Set(homes).size, Math.min(shards, queues.length));
    for (const queue of queues)
      await tree.node.must("PUT /queues/:queue", queue, { singleShard: true });
    return tree;
  }

  private intercept(): void {
    const { admission } = this.node.product.services.router;
    const submit = admission.submit.bind(admission);
    const ignored = { done: () => undefined, failed: () => undefined };
    admission.submit = (target, command, bytes, callback, isInternal) => {
      const mode = command.kind === "deliverStepItems" ? this.deliveries : "pass";
      if (mode === "hold" || this.isCutOff(target.id, command))
        throw new QueueError("no_leader", "the shard is unavailable");
      if (mode === "lose") return callback.done({ kind: "done" });
      if (mode === "repeat") submit(target, command, bytes, ignored, isInternal);
      submit(target, command, bytes, callback, isInternal);
    };
  }

  private isCutOff(target: number, command: { kind: string; source?: number }): boolean {
    if (command.kind !== "deliverStepItems") return false;
    const state = this.node.product.shards[0]?.state as State;
    const shardOf = (id?: string) => id && shardOfTaskNamed(state, id);
    return target === shardOf(this.cutOff.to) || command.source === shardOf(this.cutOff.from);
  }

  /** Lets all items arrive, and checks the invariants. */
  async settle(): Promise<void> {
    if (this.deliveries === "hold") this.deliveries = "pass";
    await this.node.wait(600);
    await this.node.check();
  }

  async restart(): Promise<void> {
    await this.node.restart();
    this.intercept();
  }

  /** Does to a task's shard what a restore does after it has replaced the store. */
  async announceRestore(id: string): Promise<void> {
    const { shards } = this.node.product;
    const state = shards[0] && shards[shardOfTaskNamed(shards[0].state, id)]?.state;
    assert.ok(state);
    stepsModule.historyLost(state);
    this.deliveries = "pass";
    await this.node.must("PUT /queues/:queue", "other", { maxAttempts: 2 });
    await this.settle();
  }

  async states(...ids: string[]): Promise<string> {
    await this.settle();
    const states = [];
    for (const id of ids) states.push((await this.node.task(id)).state ?? "gone");
    return states.join(" ");
  }

  /** Returns a suspended parent and its child. */
  async family(fields: object = {}): Promise<[string, string]> {
    const lease = await this.node.lease(roots);
    const child = await this.node.invoke(lease, "kid", fields);
    await this.node.suspend(lease, "kid");
    return [lease.id, child];
  }

  /** Fails the next task of a queue with the error of its step `kid`. */
  async rethrow(queue = "roots"): Promise<void> {
    await this.settle();
    const lease = await this.node.claim(queue);
    assert.deepEqual(await this.node.op(lease, "finish", "kid", { outcome: "failed" }), {});
    await this.node.finish(lease, failure);
  }

  /** Returns a parent that has failed through its child, which has stored the step `charge`. */
  async failedFamily(fields: object = {}): Promise<[string, string]> {
    const ids = await this.family(fields);
    const child = await this.node.claim("kids");
    await this.node.op(child, "save", "charge", { result: 1 });
    await this.node.finish(child, failure);
    await this.rethrow();
    return ids;
  }

  /** Returns a root, its child that has the lease, and the failed child of that. */
  async generations(): Promise<[string, Lease, string]> {
    const [root] = await this.family();
    await this.settle();
    const middle = await this.node.claim("kids");
    const leaf = await this.node.invoke(middle, "kid", { queue: "leaves" });
    await this.settle();
    await this.node.finish(await this.node.claim("leaves"), failure);
    await this.settle();
    return [root, middle, leaf];
  }

  /** Returns a running parent that has a cleanup, and its failed child. */
  async familyWithCleanup(fields: object = {}): Promise<[string, string]> {
    const lease = await this.node.lease(roots);
    await this.node.op(lease, "open");
    const child = await this.node.invoke(lease, "kid", fields);
    await this.settle();
    await this.node.finish(await this.node.claim("kids"), failure);
    await this.settle();
    return [lease.id, child];
  }

  retry(id: string, fields: object = {}): Promise<Body> {
    return this.node.send("POST /tasks/:id/retry", id, fields);
  }

  async step(id: string, name = "kid"): Promise<Body> {
    await this.settle();
    return this.node.must("GET /tasks/:id/steps/:name", `${id} ${name}`);
  }

  confirm(lease: Lease): Promise<Body> {
    return this.node.op(lease, "confirm", undefined, { names: ["kid"] });
  }
}
