/** A driver whose tasks are numbered. The payload of task 7 is `<7>`. */
import { ok } from "node:assert/strict";
import { storedRecords } from "../../../../src/engine/queue/commands/update.ts";
import { prefixes } from "../../../../src/engine/queue/state/keys.ts";
import { payloadAt } from "../../../../src/engine/queue/state/task-record.ts";
import { Driver, tenant } from "./driver.ts";
import { blockKeyOf, type Grant, type GroupSpec, type TaskName } from "./ops.ts";

export const queue = "mail";

export function keyed(n: number): TaskName {
  return { key: blockKeyOf(n, true), offset: 0 };
}

interface AddOptions extends Partial<GroupSpec> {
  readonly delayMs?: number;
  /** The size to which payloads are padded. */
  readonly bytes?: number;
}

export class KeyedShard extends Driver {
  /** Creates keyed tasks with one command, and returns their codes. */
  async add(numbers: readonly number[], { delayMs = 0, bytes = 0, ...more }: AddOptions = {}) {
    const tasks = numbers.map((n) => ({
      payload: `<${n}>`.padEnd(bytes),
      max: 5,
      delayMs,
      runAtMs: 0,
    }));
    const key = numbers.map((n) => keyed(n).key).join("");
    const outcome = await this.run({
      kind: "create",
      tenant,
      queue,
      priority: 0,
      key,
      tasks,
      ...more,
    });
    ok(outcome.kind === "created");
    return outcome.codes;
  }

  addPlain(numbers: readonly number[]) {
    return this.add(numbers, { key: blockKeyOf(numbers[0] ?? 0, false) });
  }

  purge(...ids: TaskName[]) {
    return this.run({ kind: "purge", tenant, queue, ids, states: 0x1ff });
  }

  setPriority(id: TaskName, priority: number) {
    return this.run({ kind: "setPriority", tenant, queue, ids: [id], priority });
  }

  /** Completes tasks with one command, and returns their codes. */
  async complete(grants: readonly Grant[]): Promise<number[]> {
    const items = grants.map((grant) => {
      const result = `result of ${this.engine.find(grant) ? this.payloadOf(grant) : "none"}`;
      return { ...grant, op: "complete", ms: 0, result, error: "" } as const;
    });
    const outcome = await this.run({ kind: "settle", tenant, worker: "w", items });
    ok(outcome.kind === "settled");
    return outcome.items.map(({ code }) => code);
  }

  /** Claims all ready tasks, and returns their numbers. */
  async drain(): Promise<number[]> {
    const grants = await this.claim(queue, 1000);
    return grants.map((grant) => Number.parseInt(this.payloadOf(grant).slice(1), 10));
  }

  placeOf(task: TaskName) {
    const place = this.engine.find(task);
    ok(place, "the task exists");
    return place;
  }

  payloadOf(task: TaskName): string {
    const { block, offset } = this.placeOf(task);
    return payloadAt(storedRecords(this.engine.state, block), offset).toString();
  }

  resultOf(task: TaskName): string | null {
    const { block, offset } = this.placeOf(task);
    return this.engine.trace(block, offset)?.result ?? null;
  }

  /** Returns the keys of the rows with a prefix. */
  rows(prefix: string): string[] {
    return [...this.engine.exported().keys()].filter((key) => key.startsWith(prefix));
  }

  /** Returns the number of tasks in each block, including removed ones, in the order of their keys. */
  blockSizes(): (number | undefined)[] {
    return this.rows(prefixes.block).map((key) => this.engine.peek(key.slice(1))?.count);
  }
}
