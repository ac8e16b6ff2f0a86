/**
 * The write queue of one stream. It always knows which frames have not been written yet.
 *
 * Several frames are submitted to the call at once. With one message outstanding at a time, a
 * stream would send only one per event-loop iteration, each with its own system call.
 */
import { constants } from "../../../common/base/constants/index.ts";

/** The writable side of a call. The callback fires when the message has been written. */
export interface WritableCall {
  write(frame: Buffer, done: () => void): unknown;
}

export interface WriteQueueEvents {
  /**
   * The number of queued frames changed by `frames`, which is negative when frames were written.
   */
  queued(frames: number, bytes: number): void;
  /** A frame has been written. */
  wrote(): void;
}

/** Each frame can have an attachment, such as grants to release if the frame is never written. */
export class WriteQueue<Attachment> {
  /** Total bytes of unwritten frames. */
  bytes = 0;
  /** Monotonic time since which no frame has been written. Meaningless while the queue is empty. */
  waitingSinceMs = 0;
  /**
   * Invariant: frames[head..submitted) have been submitted to the call, at least one if any is
   * queued.
   */
  private frames: Buffer[] = [];
  private attachments: (Attachment | null)[] = [];
  private head = 0;
  private submitted = 0;
  private submittedBytes = 0;
  private readonly call: WritableCall;
  private readonly now: () => number;
  private readonly events: WriteQueueEvents;
  private readonly onWritten = (): void => this.written();

  constructor(call: WritableCall, now: () => number, events: WriteQueueEvents) {
    this.call = call;
    this.now = now;
    this.events = events;
  }

  get isEmpty(): boolean {
    return this.head === this.frames.length;
  }

  push(frame: Buffer, attachment: Attachment | null): void {
    if (this.isEmpty) this.waitingSinceMs = this.now();
    this.bytes += frame.length;
    this.events.queued(1, frame.length);
    this.frames.push(frame);
    this.attachments.push(attachment);
    this.submit();
  }

  /** Returns the attachments of the unwritten frames. */
  unsent(): Attachment[] {
    return this.attachments.slice(this.head).filter((attachment) => attachment !== null);
  }

  private submit(): void {
    while (this.submitted < this.frames.length) {
      if (this.submitted > this.head && this.submittedBytes >= constants.grpcWriteBufferBytes)
        return;
      const frame = this.frames[this.submitted++] as Buffer;
      this.submittedBytes += frame.length + constants.grpcOutboundFrameBytes;
      this.call.write(frame, this.onWritten);
    }
  }

  private written(): void {
    const { length } = this.frames[this.head] as Buffer;
    this.bytes -= length;
    this.events.queued(-1, -length);
    this.submittedBytes -= length + constants.grpcOutboundFrameBytes;
    this.head++;
    if (this.isEmpty) {
      this.frames = [];
      this.attachments = [];
      this.head = 0;
      this.submitted = 0;
    } else {
      this.waitingSinceMs = this.now();
      // Compact the array once half of it has been written.
      if (this.head > 64 && this.head * 2 > this.frames.length) {
        this.frames = this.frames.slice(this.head);
        this.attachments = this.attachments.slice(this.head);
        this.submitted -= this.head;
        this.head = 0;
      }
      this.submit();
    }
    this.events.wrote();
  }
}
