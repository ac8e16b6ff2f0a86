/**
 * Delivers notifications to the leader's handlers: sequentially within a channel, and independently
 * across channels. A handler that throws is retried, and then the notification has failed.
 */

import type { NotificationRecord } from "../../../common/api/generated/types.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { describeThrown, truncateText } from "../error-text.ts";
import type { HandledNotification } from "../namespaces/elections.ts";
import { abortableSleep, backoffMs } from "../retry.ts";
import type { ClientEffects } from "../system.ts";

export interface NotificationChannel {
  readonly channel: string;
  /** Handles a notification. A returned promise is awaited. If it throws, it is called again. */
  readonly onNotification: (payload: never) => unknown;
}

export interface InboxDeps {
  readonly effects: ClientEffects;
  readonly channels: readonly NotificationChannel[];
  /** Returns whether this process still leads in the same term. */
  readonly holds: () => boolean;
  readonly failed: (error: unknown, channel: string, isLast: boolean) => void;
  /** Reports handled notifications to the server. */
  readonly settle: (items: readonly HandledNotification[]) => Promise<void>;
}

/** Maximum number of handler calls per notification and leader. */
const attemptsMax = 5;

export class NotificationInbox {
  private readonly deps: InboxDeps;
  private readonly tails = new Map<string, Promise<void>>();
  private handled: HandledNotification[] = [];
  /** Resolves when all handled notifications are reported, so the next leader will not get them. */
  reported: Promise<void> = Promise.resolve();
  /** Number of the last notification received. */
  last = 0;
  /** Number of notifications that are queued or being handled. */
  private open = 0;

  constructor(deps: InboxDeps) {
    this.deps = deps;
  }

  /** Whether more notifications may be fetched. This limits the memory that queued ones take. */
  get hasCapacity(): boolean {
    return this.open < constants.notificationsPerResponse;
  }

  take(notifications: readonly NotificationRecord[]): void {
    for (const { number: id, channel: name, payload } of notifications) {
      if (id <= this.last) continue;
      this.last = id;

      const channel = this.deps.channels.find((one) => one.channel === name);
      // It stays on the server for a leader that handles the channel.
      if (!channel) continue;
      this.open++;
      const before = this.tails.get(name) ?? Promise.resolve();

      const tail = before.then(() => this.handle(channel, id, payload));
      this.tails.set(name, tail);
    }
  }

  private async handle(channel: NotificationChannel, id: number, payload: unknown): Promise<void> {
    const { effects, holds, failed } = this.deps;
    for (let attempt = 1; holds(); attempt++) {
      try {
        await channel.onNotification(payload as never);
        this.report({ number: id });
        break;
      } catch (error) {
        const isLast = attempt === attemptsMax;
        failed(error, channel.channel, isLast);
        if (isLast) {
          this.report({ number: id, error: truncateText(describeThrown(error), 1000) || "failed" });
          break;
        }
        await abortableSleep(effects.timers, backoffMs(attempt, effects.random));
      }
    }
    this.open--;
  }

  private report(item: HandledNotification): void {
    this.handled.push(item);
    if (this.handled.length > 1) return;
    this.reported = new Promise((resolve) => {
      this.deps.effects.timers.soon(() => void this.settle().then(resolve));
    });
  }

  private async settle(): Promise<void> {
    const { effects, holds, failed, settle } = this.deps;
    const items = this.handled.slice(0, constants.electionItems);
    try {
      await settle(items);
    } catch (error) {
      // The next leader will handle them again.
      if (!holds()) return;
      failed(error, "", false);
      effects.timers.after(constants.clientBackoffMs, () => void this.settle());
      return;
    }
    this.handled.splice(0, items.length);
    if (this.handled.length > 0) await this.settle();
  }
}
