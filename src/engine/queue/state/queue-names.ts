/**
 * The queue names that a tenant uses in one shard, for the quota `tenants.queues`: those of its
 * queues, and those that their settings name as targets of copies and dead letters. A target counts
 * before its first task creates it, so that a copy never has to wait for the quota.
 */
import { type QueueSettings, targetQueuesOf } from "../../../common/base/task/queue-settings.ts";

export class QueueNames {
  /** Called after a name came into use (1) or out of use (-1). Not part of the state. */
  observer: ((name: string, change: 1 | -1) => void) | null = null;
  /** Increases with every change. Not part of the state. */
  version = 0;
  private readonly queues: ReadonlyMap<string, unknown>;
  /** How often each target is named; null until there is one. */
  private targets: Map<string, number> | null = null;

  constructor(queues: ReadonlyMap<string, unknown>) {
    this.queues = queues;
  }

  /** An upper bound, because a target may also be a queue. */
  get size(): number {
    return this.queues.size + (this.targets?.size ?? 0);
  }

  has(name: string): boolean {
    return this.queues.has(name) || this.targets?.has(name) === true;
  }

  /** Calls `visit` once for each name. */
  forEach(visit: (name: string) => void): void {
    for (const name of this.queues.keys()) visit(name);
    for (const name of this.targets?.keys() ?? []) if (!this.queues.has(name)) visit(name);
  }

  /** Call it after a queue was added or dropped. */
  queueChanged(name: string, change: 1 | -1): void {
    this.version++;
    if (!this.targets?.has(name)) this.observer?.(name, change);
  }

  /** Call it when a queue's settings are replaced. */
  settingsChanged(before: QueueSettings | null, after: QueueSettings | null): void {
    for (const name of targetQueuesOf(after)) this.countTarget(name, 1);
    for (const name of targetQueuesOf(before)) this.countTarget(name, -1);
  }

  /** Counts a reference to a queue that need not exist yet. */
  countTarget(name: string, change: 1 | -1): void {
    this.version++;
    const wasUsed = this.has(name);
    this.targets ??= new Map();
    const count = (this.targets.get(name) ?? 0) + change;
    if (count > 0) this.targets.set(name, count);
    else this.targets.delete(name);
    if (wasUsed !== this.has(name)) this.observer?.(name, change);
  }
}
