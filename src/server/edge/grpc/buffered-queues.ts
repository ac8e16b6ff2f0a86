/**
 * The queues whose tasks a worker with a fixed prefetch may have in its buffer. Such a worker does not
 * report starts, so the node cannot release the tasks itself, as initial-leases.ts does. It recalls them.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { Grant } from "../../../common/base/task/grant.ts";

/** A buffer is a FIFO of at most one full claim, so it holds tasks of only the most recent queues. */
const queuesMax = constants.claimTasks;

export class BufferedQueues {
  /** The most recent is last. */
  private readonly names = new Set<string>();

  /** Records and returns the queues of a frame's tasks beyond the free slots. */
  add(grants: readonly Pick<Grant, "queue" | "count">[], freeSlots: number): string[] {
    const added: string[] = [];
    let position = 0;
    for (const { queue, count } of grants) {
      position += count;
      if (position <= freeSlots || queue === added.at(-1)) continue;
      added.push(queue);
      this.names.delete(queue);
      this.names.add(queue);
      if (this.names.size > queuesMax)
        this.names.delete(this.names.values().next().value as string);
    }
    return added;
  }

  /** Removes and returns the queues that are selected. */
  take(selects: (queue: string) => boolean): string[] {
    const taken = [...this.names].filter(selects);
    for (const queue of taken) this.names.delete(queue);
    return taken;
  }

  get isEmpty(): boolean {
    return this.names.size === 0;
  }
}
