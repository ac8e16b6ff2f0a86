/** The value of an entry that has failed, or whose last attempt has. */

import { asBuffer } from "../../../common/base/bytes.ts";
import { field, recordOf } from "../../../common/base/codec.ts";
import type { FailedStep } from "../../../common/base/task/steps.ts";
import { storeOutcome } from "../../../engine/queue/commands/settle.ts";
import { readResultRow, SettleGroupWriter } from "../../../engine/queue/commands/settle-groups.ts";
import {
  cancelReasonOf,
  col,
  leaseExpiredResult,
  type TaskPlace,
} from "../../../engine/queue/state/block.ts";
import { resultKey, type State } from "../../../engine/queue/state/state.ts";
import { readExceptions } from "../../../engine/queue/state/task-exceptions.ts";
import {
  type AttemptOutcome,
  exceptionsKey,
  lastAttemptOf,
  recordAttempt,
} from "../../../engine/queue/state/task-history.ts";
import { entryKind, type StepEntry } from "./entry.ts";
import { decodeStepName } from "./names.ts";

/** Each part is empty if it is absent. */
export interface StepFailure {
  /** UTF-8. */
  readonly error: Buffer;
  /** As `encodeException` returns it. */
  readonly exception: Buffer;
  /** The JSON from which a worker restores the error. */
  readonly data: Buffer;
}

export const failureCodec = recordOf<StepFailure>({
  error: field.sized,
  exception: field.sized,
  data: field.rest,
});

export const noBytes = Buffer.alloc(0);

export function plainFailure(error: string): StepFailure {
  return { error: Buffer.from(error), exception: noBytes, data: noBytes };
}

/** Returns the result and the error that a task's RESULT refers to. */
export function storedResultOf(state: State, { block, offset }: TaskPlace) {
  const reference = block.get(col.RESULT, offset);
  const row = reference < 256 ? undefined : state.readRow(resultKey(Math.floor(reference / 256)));
  return row ? readResultRow(asBuffer(row), reference % 256) : { result: null, error: null };
}

/** Returns the error and the exception of a task's last attempt. */
export function failureOfTask(state: State, task: TaskPlace): StepFailure {
  const { block, offset } = task;
  const reference = block.get(col.RESULT, offset);
  const fixed = reference === leaseExpiredResult ? "LEASE_EXPIRED" : cancelReasonOf(reference);
  if (fixed !== null) return plainFailure(fixed);
  const key = exceptionsKey(block, offset);
  const number = key === null ? undefined : lastAttemptOf(state, task)?.exceptionNumber;
  const exception =
    key && number !== undefined ? readExceptions(state.readRow(key)).get(number) : undefined;
  const error = storedResultOf(state, task).error ?? noBytes;
  return { error, exception: exception ?? noBytes, data: noBytes };
}

export function failedStepOf({ name, kind, count }: StepEntry): FailedStep {
  return { name: decodeStepName(name), attempt: kind === entryKind.run ? count : 0 };
}

/** Adds a failure to a leased task's attempt history. */
export function recordFailedAttempt(
  state: State,
  { block, offset }: TaskPlace,
  outcome: AttemptOutcome,
  { error, exception }: StepFailure,
  source: { readonly step: FailedStep } | { readonly cause: FailedStep | null },
): void {
  const details = { exception: exception.length > 0 ? exception : undefined, ...source };
  recordAttempt(state, block, offset, outcome, error, details);
}

/** Records the failure of a leased task's attempt, and makes it the task's error. */
export function recordFailure(
  state: State,
  task: TaskPlace,
  outcome: AttemptOutcome,
  failure: StepFailure,
  cause: FailedStep | null,
): void {
  const { block, offset } = task;
  recordFailedAttempt(state, task, outcome, failure, { cause });
  const group = new SettleGroupWriter();
  group.fail(block.idOf(offset, state.home), 0, 0, failure.error, null);
  storeOutcome(state, block, offset, group.finish());
}
