/**
 * The queue lists of one stream's waiting Readys. Workers usually repeat the same list, which is
 * stored once. Distinct lists count against a limit, since a Ready may name 256 queues and 4096
 * Readys may wait.
 */
import { constants } from "../../../common/base/constants/index.ts";
import type { CallFlow } from "./connection-flow.ts";

/** Memory overhead per name. */
const nameBytes = 32;

export class ReadyQueueLists {
  private readonly flow: CallFlow;
  /** Number of waiting Readys per shared list. */
  private readonly used = new Map<readonly string[], number>();
  private last: readonly string[] = [];

  constructor(flow: CallFlow) {
    this.flow = flow;
  }

  /**
   * Returns a shared list with these names, or null if the connection's limit would be exceeded.
   */
  acquire(names: readonly string[]): readonly string[] | null {
    const list = areEqual(names, this.last) ? this.last : names;
    const count = this.used.get(list) ?? 0;
    if (count === 0) {
      const bytes = bytesOf(list);
      if (this.flow.nameBytes + bytes > constants.grpcNameBytesConnection) return null;
      this.flow.addNames(bytes);
    }
    this.used.set(list, count + 1);
    this.last = list;
    return list;
  }

  /** Releases one Ready's reference to a list. */
  release(list: readonly string[]): void {
    const count = this.used.get(list) ?? 0;
    if (count > 1) {
      this.used.set(list, count - 1);
    } else if (this.used.delete(list)) {
      this.flow.addNames(-bytesOf(list));
      if (list === this.last) this.last = [];
    }
  }
}

function bytesOf(names: readonly string[]): number {
  let bytes = 0;
  for (const name of names) bytes += name.length + nameBytes;
  return bytes;
}

function areEqual(a: readonly string[], b: readonly string[]): boolean {
  return a.length === b.length && a.every((name, i) => name === b[i]);
}
