/**
 * Reassembles the messages of one call from HTTP/2 data chunks (gRPC's Length-Prefixed-Message: a
 * flag, a four-byte length and the message). It replaces grpc-js's decoder, which retains every
 * chunk and limits only the size of a single message: 100 partial messages of 8 MiB took 800 MB,
 * and one sent in one-byte chunks took 500 MB.
 *
 * States: between messages ⇄ inside a message (collecting bytes) → closed.
 */
import { messagePrefixBytes } from "../../../common/api/protobuf/grpc-framing.ts";
import { type BufferPool, ByteCollector } from "../../../common/base/byte-collector.ts";
import { constants } from "../../../common/base/constants/index.ts";

/** Maximum messages returned per chunk. grpc-js parses all of them before any is requested. */
const messagesPerChunk = 16;

/** Tracks the bytes of partial messages that calls have buffered. */
export interface PartialMessageTracker {
  /** Sets the bytes that the assembler holds. This may abort the call. */
  setHeld(assembler: MessageAssembler, bytes: number): void;
}

/** The operations that the assembler needs on its call. */
export interface AssembledCall {
  /** Pause and resume reading from the connection. */
  pause(): void;
  resume(): void;
  /**
   * Offers a message, including its header, for immediate delivery. Returns whether it was
   * delivered.
   */
  maybeDeliver(message: Buffer): boolean;
  /** Pushes data back to be read again first. The call must be paused. */
  unshift(chunk: Buffer): void;
  /** Ends the call with RESOURCE_EXHAUSTED. */
  exhaust(details: string): void;
}

export class MessageAssembler {
  private readonly call: AssembledCall;
  private readonly tracker: PartialMessageTracker;
  private readonly collector: ByteCollector;
  private readonly header = Buffer.alloc(messagePrefixBytes);
  private headerLength = 0;
  /** Size of the current partial message, including its header. */
  private size = 0;
  /** The first message must be small, because the client is not authenticated yet. */
  private bytesMax: number = constants.grpcFirstMessageBytes;
  private readonly laterBytesMax: number;
  private isClosed = false;

  /** @param messageBytes - the size limit of each message after the first */
  constructor(
    call: AssembledCall,
    tracker: PartialMessageTracker,
    pool: BufferPool,
    messageBytes: number = constants.grpcMessageBytes,
  ) {
    this.laterBytesMax = messageBytes;
    this.call = call;
    this.tracker = tracker;
    this.collector = new ByteCollector(pool);
  }

  /** The size of the message that is being received, or 0. */
  get messageBytes(): number {
    return this.size;
  }

  /**
   * Consumes a chunk.
   * @returns the first few completed messages that were not delivered directly, each with its
   *   header in a separate buffer
   * @throws Error if a message is too long; the call ends with this error's message
   */
  write(chunk: Buffer): Buffer[] {
    const messages: Buffer[] = [];
    for (let at = 0; at < chunk.length && !this.isClosed;) {
      if (messages.length === messagesPerChunk) {
        this.call.pause();
        this.call.unshift(chunk.subarray(at));
        break;
      }
      const message = this.headerLength === 0 ? this.completeAt(chunk, at) : null;
      if (message !== null) {
        if (messages.length > 0 || !this.call.maybeDeliver(message)) messages.push(message);
        at += message.length;
        continue;
      }
      at = this.collect(chunk, at);
      if (this.size > 0 && this.collector.length === this.size) messages.push(this.finish());
    }
    if (this.collector.length > 0) this.tracker.setHeld(this, this.collector.heldBytes);
    return messages;
  }

  /** Returns the message that starts at `at`, or null if it is incomplete. */
  private completeAt(chunk: Buffer, at: number): Buffer | null {
    if (chunk.length - at < messagePrefixBytes) return null;
    const size = this.checked(chunk.readUInt32BE(at + 1));
    if (chunk.length - at < size) return null;
    this.bytesMax = this.laterBytesMax;
    return Buffer.from(chunk.subarray(at, at + size));
  }

  /** @returns the offset after the consumed bytes */
  private collect(chunk: Buffer, from: number): number {
    let at = from;
    if (this.headerLength < messagePrefixBytes) {
      const count = chunk.copy(this.header, this.headerLength, at);
      this.headerLength += count;
      at += count;
      if (this.headerLength < messagePrefixBytes) return at;
      this.size = this.checked(this.header.readUInt32BE(1));
      this.collector.add(this.header, 0, messagePrefixBytes);
    }
    const to = Math.min(chunk.length, at + this.size - this.collector.length);
    this.collector.add(chunk, at, to);
    return to;
  }

  private checked(length: number): number {
    if (length <= this.bytesMax) return messagePrefixBytes + length;
    throw new Error(`Received message larger than max (${length} vs ${this.bytesMax})`);
  }

  private finish(): Buffer {
    const message = this.collector.finish();
    this.bytesMax = this.laterBytesMax;
    this.reset();
    return message;
  }

  private reset(): void {
    this.headerLength = 0;
    this.size = 0;
    this.tracker.setHeld(this, 0);
  }

  pause(): void {
    this.call.pause();
  }

  resume(): void {
    this.call.resume();
  }

  /**
   * Aborts the call, because the node's budget for partial messages is exceeded and this connection
   * holds the most.
   */
  evict(): void {
    this.drop();
    this.call.exhaust("too many bytes of partially received messages");
  }

  /** Discards any partial message and stops reading. */
  drop(): void {
    if (this.isClosed) return;
    this.isClosed = true;
    this.collector.drop();
    this.reset();
  }
}
