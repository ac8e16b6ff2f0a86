/** The window of unacknowledged appends to one follower, limited by count and bytes. */
import { assert } from "../../common/base/assert.ts";

export class Inflights {
  readonly countMax: number;
  readonly bytesMax: number;
  /** Payload bytes in the window. May exceed `bytesMax` by one message. */
  bytes = 0;
  /** Oldest first. Invariant: there are at most `countMax`. */
  private messages: { readonly lastIndex: number; readonly bytes: number }[] = [];

  constructor(countMax: number, bytesMax: number) {
    assert(countMax > 0 && bytesMax > 0, "window of in-flight appends", countMax, bytesMax);
    this.countMax = countMax;
    this.bytesMax = bytesMax;
  }

  get count(): number {
    return this.messages.length;
  }

  isFull(): boolean {
    return this.count >= this.countMax || this.bytes >= this.bytesMax;
  }

  /** @param lastIndex - the index of the message's last entry; must increase with each call */
  add(lastIndex: number, bytes: number): void {
    assert(!this.isFull(), "no append is added to a full window", this.count, this.bytes);
    this.messages.push({ lastIndex, bytes });
    this.bytes += bytes;
  }

  /** Removes every message whose last entry is at or below `index`. */
  freeTo(index: number): void {
    const { messages } = this;
    while (messages[0] && messages[0].lastIndex <= index)
      this.bytes -= messages.shift()?.bytes ?? 0;
  }

  /** Returns whether a message in the window ends with the entry `index`. */
  hasEndAt(index: number): boolean {
    return this.messages.some(({ lastIndex }) => lastIndex === index);
  }

  reset(): void {
    this.messages = [];
    this.bytes = 0;
  }
}
