/** What a producer needs of a transport: it sends frames of creates, and reports their outcomes. */

import type { WireCluster, WireNode } from "../../../common/api/protobuf/events.ts";
import type { QuorumQError } from "../errors.ts";
import type { FrameOutcome, SentFrame, StreamPart } from "./create-frame.ts";
import type { EncodedOptions, TaskOptions } from "./create-input.ts";

/**
 * Callbacks of a producer stream. They run from the event loop, never inside a call to the stream.
 */
export interface ProducerStreamEvents {
  /** Called when the first stream opens, and after each reconnect. */
  opened?(cluster: WireCluster): void;
  /** Called with the nodes and the shards they lead, after `opened` and whenever they change. */
  cluster?(nodes: readonly WireNode[]): void;
  /** Called when the stream is lost. It reconnects automatically. */
  lost?(error: QuorumQError): void;
  /**
   * Called after several seconds without a working connection, with each address and its failure.
   */
  outage?(error: QuorumQError): void;
  /** Called when the server has rejected the client. The next frame connects again. */
  rejected?(error: QuorumQError): void;
}

export interface TaskStreamEvents
  extends Required<Omit<ProducerStreamEvents, "rejected" | "waits">> {
  /** Called when `hasCapacity` may have become true although no frame has ended. */
  wake(): void;
}

export interface TaskStream {
  /** Whether the window has capacity for another frame. */
  readonly hasCapacity: boolean;
  /** The number of shards, while connected. Without it, different fairness keys share no run id. */
  readonly shardCount?: number | undefined;
  /** The addresses that are currently failing and their reasons, or "" if there are none. */
  readonly lastError: string;
  /**
   * Validates and encodes options that many tasks share. Encode once and reuse the result.
   * @param known - the names that `options` may have; by default those of one `enqueue`
   * @throws QuorumQError invalid_argument
   */
  encodeOptions(queue: string, options: TaskOptions, known?: ReadonlySet<string>): EncodedOptions;
  /**
   * Sends up to 256 tasks as one frame. Either all have the same queue and priority and no
   * idempotency key, or each has such a key, or each is unique. The payloads must not be modified
   * until the ack.
   * @param done - called asynchronously, once unless the frame is kept (`OpenTasks`); not called after
   *   `forget` or `close`
   * @throws QuorumQError invalid_argument if the tasks cannot share a frame, payload_too_large,
   *   overloaded if the window is full, or closed
   */
  send(parts: readonly StreamPart[], done: (outcome: FrameOutcome) => void): SentFrame;
  /**
   * Calls `sendFrames`, and lets the frames that it sends share messages if the server supports
   * that. Such a message takes one slot of the window. Each frame still has its own outcome.
   */
  combine(sendFrames: () => void): void;
  /** Abandons the current stream and resends all frames on a new one. */
  restart(reason: QuorumQError): void;
  /** Closes the stream immediately and drops the frames in flight. Resolves when it has closed. */
  close(): Promise<void>;
}
