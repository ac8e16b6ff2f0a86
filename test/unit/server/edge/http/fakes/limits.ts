/** A fake limit service that stores limits and reports no usage. */
import { QueueError } from "../../../../../../src/common/base/errors.ts";
import type { LimitRule, LimitSettings } from "../../../../../../src/common/base/limit-rules.ts";
import type {
  LimitKeyView,
  LimitService,
  LimitView,
} from "../../../../../../src/server/features/limits/service.ts";

const unused = { running: 0, used: 0, isFull: false };

export class FakeLimits implements Pick<LimitService, keyof LimitService> {
  readonly sets = new Map<string, LimitSettings>([["api", { concurrency: 2 }]]);

  async set(_tenant: string, name: string, settings: LimitSettings): Promise<void> {
    this.sets.set(name, settings);
  }

  async remove(_tenant: string, name: string): Promise<void> {
    if (!this.sets.delete(name)) throw new QueueError("not_found", "no such limit");
  }

  async get(_tenant: string, name: string): Promise<LimitView> {
    const settings = this.sets.get(name);
    if (!settings) throw new QueueError("not_found", "no such limit");
    return { name, settings, ...unused, waiting: 0, queues: ["mail"], keys: [] };
  }

  async list(tenant: string) {
    const names = [...this.sets.keys()];
    return { limits: await Promise.all(names.map((name) => this.get(tenant, name))), next: "api" };
  }

  async setKey(
    _tenant: string,
    _name: string,
    key: string,
    rule: LimitRule | null,
    forMs: number,
  ): Promise<LimitKeyView> {
    return { key, rule, untilMs: forMs, layers: [], ...unused };
  }

  async key(_tenant: string, _name: string, key: string): Promise<LimitKeyView> {
    return { key, rule: null, untilMs: 0, layers: [], ...unused };
  }
}
