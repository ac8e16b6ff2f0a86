/** The state of one claim in waiters.ts. */
import type { TimerHandle } from "../../../common/base/effects.ts";
import type { QueueError } from "../../../common/base/errors.ts";
import type { CommandResult } from "../../../engine/queue/registry.ts";
import type { CommandCallback } from "../../../engine/shard/proposer.ts";
import type { ClaimHandle, ClaimOutcome, ClaimRequest } from "../router.ts";
import type { WaitList } from "./wait-lists.ts";
import type { RemoteWork, WorkQueue, WorkSource } from "./work-source.ts";

/** Receives the events of a claim. */
export interface WaiterOwner {
  cancel(waiter: Waiter): void;
  claimed(waiter: Waiter, result: CommandResult): void;
  claimFailed(waiter: Waiter, error: QueueError): void;
}

export class Waiter implements ClaimHandle {
  readonly owner: WaiterOwner;
  readonly request: ClaimRequest;
  readonly done: (outcome: ClaimOutcome) => void;
  state: "waiting" | "claiming" | "over" = "over";
  lists: WaitList<Waiter>[] = [];
  timer: TimerHandle | null = null;
  /**
   * Whether the claim may not wait any longer. If its command finds nothing, the result is empty.
   */
  lastTry = false;
  /** How many times the claim has polled the other nodes for work. */
  polls = 0;
  /** How many times it has looked for work again since it may not wait. */
  retries = 0;
  canceled = false;
  /** Where it watches its queues while it waits. */
  watched: RemoteWork | null = null;
  source: WorkSource | null = null;
  queue: WorkQueue | null = null;
  /** The number of tasks that its command requests. */
  count = 0;
  order = 0;
  /** When the claim arrived, in monotonic ms. */
  sinceMs = 0;
  /** When its command was submitted, in monotonic ms. */
  sentMs = 0;

  constructor(owner: WaiterOwner, request: ClaimRequest, done: (outcome: ClaimOutcome) => void) {
    this.owner = owner;
    this.request = request;
    this.done = done;
  }

  cancel(): void {
    this.owner.cancel(this);
  }

  // A separate object, because this class already uses `done` for the caller's callback.
  readonly callback: CommandCallback = {
    done: (result: CommandResult) => this.owner.claimed(this, result),
    failed: (error: QueueError) => this.owner.claimFailed(this, error),
  };
}
