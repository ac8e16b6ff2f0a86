/** Collects the results of a create batch that is submitted in parts, for one acknowledgement. */

import { type CreateColumns, errorMessagesMax } from "../../../common/api/protobuf/ack-coder.ts";
import type { QueueError } from "../../../common/base/errors.ts";
import type { UniqueOutcome } from "../../../common/base/task/unique.ts";
import { ItemResults } from "../../router/item-errors.ts";
import type { CreateResults } from "../../router/router.ts";

export class MergedResults extends ItemResults implements CreateColumns {
  readonly ids: Buffer;
  readonly duplicates: Uint8Array;
  readonly outcomes: (UniqueOutcome | undefined)[] = [];
  /** The number of results so far. */
  length = 0;
  private rejected = 0;
  /** Stands in for the errors whose messages are not sent, by code and leader. */
  private readonly standIns = new Map<string, QueueError>();

  /** @param count - the number of tasks in all parts */
  constructor(count: number) {
    super(count, null);
    this.ids = Buffer.alloc(16 * count);
    this.duplicates = new Uint8Array(count);
  }

  /** Appends the results from index `from` to `to` of the next part. */
  append(part: CreateResults, from: number, to: number): void {
    this.codes.set(part.codes.subarray(from, to), this.length);
    this.duplicates.set(part.duplicates.subarray(from, to), this.length);
    part.ids.copy(this.ids, 16 * this.length, 16 * from, 16 * to);
    for (let i = from; i < to; i++, this.length++) {
      if (part.outcomes?.[i]) this.outcomes[this.length] = part.outcomes[i];
      const error = part.error(i);
      if (error) this.fail(this.length, this.length + 1, this.retained(error));
    }
  }

  error(i: number): QueueError | undefined {
    return this.failureOf(i);
  }

  private retained(error: QueueError): QueueError {
    if (++this.rejected <= errorMessagesMax) return error;
    const key = `${error.code} ${error.leader?.shard}`;
    if (!this.standIns.has(key)) this.standIns.set(key, error);
    return this.standIns.get(key) ?? error;
  }
}
