/** The format of what a worker asks to do to the steps of a task. */

import {
  type Codec,
  enumOf,
  field,
  nullable,
  optional,
  recordOf,
} from "../../../common/base/codec.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { type BackoffPolicy, backoffPolicies } from "../../../common/base/task/backoff-policies.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";
import { type StepOp, stepOps } from "../../../common/base/task/steps.ts";
import { duplicateRules, type UniqueRule, uniqueScopes } from "../../../common/base/task/unique.ts";

export const changeFlags = {
  isCleanup: 1,
  /** sleep: the amount is a wall time. */
  isTime: 2,
  /** checkpoint: the loop has ended. */
  isDone: 4,
  /** take: the signal is invalid. */
  discards: 8,
  /** suspend */
  isTentative: 16,
  coalesces: 32,
  /** open */
  hasFailureHook: 64,
  /** The flags are one byte, so this one shares its bit with one of another op. */
  hasSteps: 32,
  /** finish. These also share their bits. */
  hasBranches: 32,
  hasRunningSteps: 64,
  /** fail */
  repeats: 32,
  /** invoke, wait_batch: the token may not read the batch. */
  isBatchHidden: 128,
} as const;

/** What follows a failed attempt of a step. A null stands for the task's own setting. */
export interface StepRetry {
  readonly maxAttempts: number | null;
  readonly backoffPolicy: BackoffPolicy | null;
  readonly backoffMs: number | null;
  readonly backoffMaxMs: number | null;
  /** Replaces the backoff. */
  readonly delayMs: number | null;
  /** Whether the attempt does not count. */
  readonly postpones: boolean;
}

/** What a child's task record does not say. */
export interface ChildOptions {
  /** Otherwise it inherits the priority. */
  readonly hasPriority: boolean;
  readonly unique: UniqueRule | null;
  /** The home shard of its unique key. */
  readonly uniqueShard: number;
}

/**
 * | op         | amount                      | number                   | subject    | value                  |
 * | ---------- | --------------------------- | ------------------------ | ---------- | ---------------------- |
 * | save       | the duration in ms          | the attempt              |            | the result             |
 * | fail       | the duration in ms          | the attempt              |            | the error (failure.ts) |
 * | sleep      | the duration, or wall time  |                          |            |                        |
 * | wait       | 1 + the timeout; 0 = none   |                          | the signal |                        |
 * | take       |                             | the signal's number      |            |                        |
 * | invoke     | 1 + the timeout; 0 = none   | the child's priority     | its queue  | its task record        |
 * | wait_batch | 1 + the timeout; 0 = none   |                          | the batch  |                        |
 * | checkpoint |                             | the finished rounds      |            | the state or result    |
 * | confirm    |                             |                          |            | names, one per line    |
 * | suspend    |                             |                          |            | names, one per line    |
 * | finish     |                             | its `finishOutcomes` index |          |                        |
 */
export interface StepChange extends TaskAddress {
  readonly op: Exclude<StepOp, "load">;
  readonly flags: number;
  readonly token: number;
  /** "" = none. */
  readonly name: string;
  readonly leadMs: number;
  readonly amount: number;
  readonly number: number;
  readonly subject: string;
  readonly value: Buffer;
  /** Null except for `fail`. */
  readonly retry: StepRetry | null;
  /** Only for `invoke`. */
  readonly child?: ChildOptions | undefined;
}

const opCodec = enumOf(stepOps) as Codec<StepChange["op"]>;

const retryCodec = nullable(
  recordOf<StepRetry>({
    maxAttempts: nullable(field.varint),
    backoffPolicy: nullable(enumOf(backoffPolicies)),
    backoffMs: nullable(field.varint),
    backoffMaxMs: nullable(field.varint),
    delayMs: nullable(field.varint),
    postpones: field.bool,
  }),
);

const childCodec = optional(
  recordOf<ChildOptions>({
    hasPriority: field.bool,
    unique: nullable(
      recordOf<UniqueRule>({
        key: field.latin1,
        scope: enumOf(uniqueScopes),
        windowMs: field.varint,
        onDuplicate: enumOf(duplicateRules),
        maxDelayMs: field.varint,
      }),
    ),
    uniqueShard: field.u8,
  }),
);

/** Written out, because saves are hot. */
export const changeCodec: Codec<StepChange> = {
  write(out, change) {
    opCodec.write(out, change.op);
    out.u8(change.flags);
    out.latin1(change.blockKey);
    out.u8(change.offset);
    out.varint(change.token);
    out.latin1(change.name);
    out.varint(change.leadMs);
    out.varint(change.amount);
    out.varint(change.number);
    out.latin1(change.subject);
    out.sized(change.value);
    retryCodec.write(out, change.retry);
    childCodec.write(out, change.child);
  },
  read: (input) => ({
    op: opCodec.read(input),
    flags: input.u8(),
    blockKey: input.string(input.varint()),
    offset: input.u8(),
    token: input.varint(),
    name: input.latin1(),
    leadMs: input.varint(),
    amount: input.varint(),
    number: input.varint(),
    subject: input.latin1(),
    value: input.sized(),
    retry: retryCodec.read(input),
    child: childCodec.read(input),
  }),
};

export function namesIn({ value }: StepChange): Set<string> {
  return new Set(value.length === 0 ? [] : value.toString("latin1").split("\n"));
}

/** A retry of the task or of a child has overtaken the worker, which must run the handler again. */
export const stepsHaveChanged = new QueueError(
  "precondition_failed",
  "the task's steps have changed since they were loaded",
);
