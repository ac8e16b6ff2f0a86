/** Collects the results of a create batch that is submitted in parts, for one acknowledgement. */

import { type CreateColumns, errorMessagesMax } from "../../../common/api/protobuf/ack-coder.ts";
import type { QueueError } from "../../../common/base/errors.ts";
import type { UniqueOutcome } from "../../../common/base/task/unique.ts";
import { ItemErrors } from "../../router/item-errors.ts";
import type { CreateResults } from "../../router/router.ts";

export class MergedResults implements CreateColumns {
  readonly codes: Uint8Array;
  readonly ids: Buffer;
  readonly duplicates: Uint8Array;
  readonly outcomes: (UniqueOutcome | undefined)[] = [];
  /** The number of results so far. */
  count = 0;
  private readonly errors: ItemErrors;
  private rejected = 0;
  /** Stands in for the errors whose messages are not sent, by code and leader. */
  private readonly standIns = new Map<string, QueueError>();

  /** @param count - the number of tasks in all parts */
  constructor(count: number) {
    this.codes = new Uint8Array(count);
    this.ids = Buffer.alloc(16 * count);
    this.duplicates = new Uint8Array(count);
    this.errors = new ItemErrors(count);
  }

  /** Appends the results from index `from` to `to` of the next part. */
  append(part: CreateResults, from: number, to: number): void {
    this.codes.set(part.codes.subarray(from, to), this.count);
    this.duplicates.set(part.duplicates.subarray(from, to), this.count);
    part.ids.copy(this.ids, 16 * this.count, 16 * from, 16 * to);
    for (let i = from; i < to; i++, this.count++) {
      if (part.outcomes?.[i]) this.outcomes[this.count] = part.outcomes[i];
      const error = part.error(i);
      if (error) this.errors.set(this.count, this.count + 1, this.retained(error));
    }
  }

  error(i: number): QueueError | undefined {
    return this.errors.get(i);
  }

  private retained(error: QueueError): QueueError {
    if (++this.rejected <= errorMessagesMax) return error;
    const key = `${error.code} ${error.leader?.shard}`;
    if (!this.standIns.has(key)) this.standIns.set(key, error);
    return this.standIns.get(key) ?? error;
  }
}
