/**
 * Coalesces commit notifications. After each commit, Raft sends every follower an empty append that
 * only carries the commit index. These and their responses would be half of a busy group's
 * messages, so under load a notification is delayed briefly and the next append supersedes it. To
 * Raft this is a late or lost message. The leader's clients never wait for a notification.
 */
import type { StoreId } from "../../../common/base/brand.ts";
import type { TimerHandle, Timers } from "../../../common/base/effects.ts";
import type { AppendMessage, NetworkMessage } from "../../raft/types.ts";

/** The maximum delay of a notification, ms. */
export const notificationDelayMs = 4;

export interface CommitNotifierDeps {
  readonly timers: Timers;
  readonly monotonicMs: () => number;
  readonly send: (message: NetworkMessage) => void;
}

export class CommitNotifier {
  private readonly deps: CommitNotifierDeps;
  private readonly delayed = new Map<StoreId, NetworkMessage>();
  private timer: TimerHandle | null = null;
  private lastNotificationMs = Number.NEGATIVE_INFINITY;
  /** Whether the last entries followed a notification closely enough to have superseded it. */
  private isBusy = false;

  constructor(deps: CommitNotifierDeps) {
    this.deps = deps;
  }

  /** Sends a Raft message. Commit notifications may be delayed or dropped. */
  send(message: NetworkMessage): void {
    // A follower that serves a read waits until it has applied the commit index.
    if (message.kind === "readIndexResponse") this.flush();
    if (message.kind !== "append" || !this.tryDelay(message)) this.deps.send(message);
  }

  private tryDelay(append: AppendMessage): boolean {
    const { timers, monotonicMs } = this.deps;
    const isNotification = append.entries.length === 0;
    if (isNotification) this.lastNotificationMs = monotonicMs();
    else this.isBusy = monotonicMs() - this.lastNotificationMs < notificationDelayMs;
    if (isNotification && this.isBusy) {
      this.delayed.set(append.to, append);
      this.timer ??= timers.after(notificationDelayMs, () => this.flush());
      return true;
    }
    if (this.delayed.delete(append.to) && this.delayed.size === 0) this.stop();
    return false;
  }

  private flush(): void {
    this.stop();
    this.isBusy = false;
    for (const notification of this.delayed.values()) this.deps.send(notification);
    this.delayed.clear();
  }

  stop(): void {
    this.timer?.cancel();
    this.timer = null;
  }
}
