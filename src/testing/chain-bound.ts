/**
 * Detects tasks that keep creating tasks while no time passes. A task does not name its creator, so
 * the length of the chain is estimated in generations. One ends when its tasks have started, and the
 * handlers of the previous one have ended. The next one consists of the tasks that are waiting then.
 */
import type { RunningHandler } from "../clients/typescript/system.ts";
import type { TestNode } from "./node/test-node.ts";

/** The average size of a generation that is allowed. It stops a chain that grows exponentially. */
const generationTasks = 100;

export class ChainBound {
  private readonly node: TestNode;
  private readonly running = new Set<RunningHandler>();
  /** The handlers that were running when this generation began. */
  private earlier: readonly RunningHandler[] = [];
  /** The queues in which a handler has started. The tasks of others may have no worker. */
  private readonly queues = new Set<string>();
  private generationsLeft: number;
  /** How many more handlers may start in this generation, and in all. */
  private leftInGeneration: number;
  private leftInTotal: number;

  constructor(node: TestNode, maxChainLength: number) {
    this.node = node;
    this.generationsLeft = maxChainLength;
    this.leftInGeneration = node.countQueued();
    this.leftInTotal = this.leftInGeneration + generationTasks * maxChainLength;
  }

  get isExceeded(): boolean {
    return this.generationsLeft < 0 || this.leftInTotal < 0;
  }

  /** @returns the function to call when the handler has ended */
  add(handler: RunningHandler): () => void {
    const { running } = this;
    this.queues.add(handler.queue);
    this.leftInTotal--;
    if (--this.leftInGeneration < 0 && !this.earlier.some((one) => running.has(one))) {
      this.generationsLeft--;
      this.leftInGeneration = this.node.countQueued(this.queues);
      this.earlier = [...running];
    }
    running.add(handler);
    return () => running.delete(handler);
  }
}
