/** Transactions as they are logged. The edge has validated them and resolved all names (request.ts). */

import { DecodeError } from "../../../common/base/bytes.ts";
import {
  type Codec,
  enumOf,
  field,
  listOf,
  nullable,
  recordOf,
} from "../../../common/base/codec.ts";
import type { TaskAddress } from "../../../common/base/task/id.ts";

/** Append-only: conditions are logged with a name's index. */
export const countNames = ["ready", "delayed", "leased", "completed", "failed", "ranked"] as const;

export type LoggedCondition =
  /** `states` is a bit mask: bit s stands for `taskState` value s, and so bit 0 for no task. */
  | (TaskAddress & { readonly kind: "states"; readonly states: number })
  | { readonly kind: "revision"; readonly key: string; readonly revision: number }
  | { readonly kind: "value"; readonly key: string; readonly value: Buffer }
  | { readonly kind: "atMost"; readonly bounds: readonly CountBound[] };

interface CountBound {
  readonly name: (typeof countNames)[number];
  readonly max: number;
}

interface TaskChange extends TaskAddress {
  readonly eventData: Buffer | null;
}

/** When and where a task enters the queue. */
export interface LoggedPlacement {
  /** Unix time in ms; 0 = none. Takes precedence over `delayMs`. */
  readonly runAtMs: number;
  readonly delayMs: number;
  readonly front: boolean;
}

export interface LoggedCreate extends TaskChange {
  readonly kind: "create";
  readonly priority: number;
  readonly rank: number;
  readonly front: boolean;
  /** See engine/queue/state/task-record.ts. */
  readonly record: Buffer;
  readonly rules: Buffer | null;
  /** For a task that is created as finished, a settle group with its complete or fail. */
  readonly outcome: Buffer | null;
}

/** A complete, fail, retry, release or extend. */
export interface LoggedSettle extends TaskChange, LoggedPlacement {
  readonly kind: "settle";
  /** The value of `settleOps` in `group`. */
  readonly op: number;
  /** A settle group with one item, without a lease token (engine/queue/command.ts). */
  readonly group: Buffer;
  /** 0 = the lease is identified by the worker. */
  readonly token: number;
  readonly workerId: string;
  readonly exception: Buffer | null;
  readonly keepCount: number | null;
  readonly retentionMs: number | null;
}

export interface LoggedUpdate extends TaskChange {
  readonly kind: "update";
  readonly payload: Buffer | null;
  readonly attributes: string | null;
  /** See common/base/task/progress.ts. */
  readonly report: Buffer | null;
  /** Whether the caller's rights allow the update only while the task is leased. */
  readonly onlyIfLeased: boolean;
}

export type TaskOperation =
  | LoggedCreate
  | LoggedSettle
  | LoggedUpdate
  | (TaskChange & LoggedPlacement & { readonly kind: "reschedule" })
  | (TaskChange & { readonly kind: "rank"; readonly rank: number; readonly front: boolean })
  | (TaskChange & { readonly kind: "retry"; readonly front: boolean })
  | (TaskChange & { readonly kind: "remove" })
  | (TaskAddress & { readonly kind: "log"; readonly report: Buffer; readonly keep: number });

/** `ttlMs` is 0 for a value that does not expire. */
export type ValueOperation =
  | {
      readonly kind: "put";
      readonly key: string;
      readonly value: Buffer;
      readonly ttlMs: number;
      readonly keepTtl: boolean;
    }
  | { readonly kind: "delete"; readonly key: string }
  | {
      readonly kind: "increment";
      readonly key: string;
      readonly by: number;
      readonly ttlMs: number;
    };

/** When the tasks of a repeat are due (repeats.ts). Without `everyMs` and `cron`, the server adds none. */
export interface Repeat {
  /** The time of the pending task. */
  readonly atMs: number;
  /** Earlier times get no task. By default, when a client stored the repeat. */
  readonly sinceMs: number;
  readonly everyMs: number;
  /** A result of `Calendar.normalize`, or "". */
  readonly cron: string;
  readonly endAtMs: number | null;
  /** The tasks that the server has added, and how many it may add. */
  readonly added: number;
  readonly maxAdded: number | null;
  /** Workers whose id starts with this add the next task themselves; "" = none do. */
  readonly workerPrefix: string;
}

/** A task that the server creates later (deferred-tasks.ts). */
export interface DeferredTask {
  /** For a repeat, its address is that of the pending task. */
  readonly task: LoggedCreate;
  readonly repeat: Repeat | null;
}

/** Stores a value, and a task beside it. */
export interface LoggedDefer extends DeferredTask {
  readonly kind: "defer";
  readonly key: string;
  readonly value: Buffer;
}

export type LoggedOperation =
  | LoggedDefer
  | TaskOperation
  | ValueOperation
  | { readonly kind: "publish"; readonly data: Buffer }
  | { readonly kind: "trimEvents"; readonly keep: number }
  | { readonly kind: "throttle"; readonly delayMs: number; readonly resetsStarts: boolean };

export interface LoggedTransaction {
  /**
   * The JSON of its result, if it was rejected before it was logged. It is logged all the same, so that
   * a repeated request gets the same result.
   */
  readonly rejection: string | null;
  readonly conditions: readonly LoggedCondition[];
  readonly operations: readonly LoggedOperation[];
}

type FieldsByKind<T extends { readonly kind: string }> = {
  readonly [One in T as One["kind"]]:
    | Codec<One>
    | { readonly [Name in Exclude<keyof One, "kind">]: Codec<One[Name]> };
};

/** Returns the codec of a union: the position of the kind in `kinds` as a byte, and then its fields or its own codec. */
function unionOf<T extends { readonly kind: string }>(kinds: FieldsByKind<T>): Codec<T> {
  const numbers = new Map(Object.keys(kinds).map((kind, number) => [kind, number]));
  const codecs = Object.entries<object>(kinds).map(([kind, fields]) => {
    if ("read" in fields) return fields as Codec<T>;
    const implied = { write: () => undefined, read: () => kind };
    return recordOf<T>({ kind: implied, ...fields } as never);
  });
  return {
    write(out, value) {
      const number = numbers.get(value.kind) as number;
      out.u8(number);
      codecs[number]?.write(out, value);
    },
    read(input) {
      const codec = codecs[input.u8()];
      if (!codec) throw new DecodeError(`not one of ${[...numbers.keys()].join(", ")}`);
      return codec.read(input);
    },
  };
}

/**
 * "" stands for an id that no task of the shard can have. Block keys rarely repeat, and would only
 * displace the names that `field.latin1` caches.
 */
const blockKey: Codec<string> = {
  write: (out, value) => out.latin1(value),
  read: (input) => input.string(input.varint()),
};
const signed: Codec<number> = {
  write: (out, value) => out.f64(value),
  read: (input) => input.f64(),
};
const { u8, varint, bool, sized, utf8 } = field;
const bytes = nullable(sized);
const address = { blockKey, offset: u8 };
const change = { ...address, eventData: bytes };
const placement = { runAtMs: varint, delayMs: varint, front: bool };

export const taskAddressCodec = recordOf<TaskAddress>(address);

export const conditionsCodec = listOf(
  unionOf<LoggedCondition>({
    states: { ...address, states: varint },
    revision: { key: utf8, revision: varint },
    value: { key: utf8, value: sized },
    atMost: { bounds: listOf(recordOf<CountBound>({ name: enumOf(countNames), max: varint })) },
  }),
);

// Every task passes through these codecs. Written out, they are several times as fast as `recordOf`.
const createCodec: Codec<LoggedCreate> = {
  write(out, create) {
    out.latin1(create.blockKey);
    out.u8(create.offset);
    bytes.write(out, create.eventData);
    out.u8(create.priority);
    out.varint(create.rank);
    bool.write(out, create.front);
    out.sized(create.record);
    field.sizedOrNull.write(out, create.rules);
    bytes.write(out, create.outcome);
  },
  read: (input) => ({
    kind: "create",
    blockKey: blockKey.read(input),
    offset: input.u8(),
    eventData: bytes.read(input),
    priority: input.u8(),
    rank: input.varint(),
    front: bool.read(input),
    record: input.sized(),
    rules: field.sizedOrNull.read(input),
    outcome: bytes.read(input),
  }),
};

const optionalCount = nullable(varint);

const settleCodec: Codec<LoggedSettle> = {
  write(out, settle) {
    out.latin1(settle.blockKey);
    out.u8(settle.offset);
    bytes.write(out, settle.eventData);
    out.varint(settle.runAtMs);
    out.varint(settle.delayMs);
    bool.write(out, settle.front);
    out.u8(settle.op);
    out.sized(settle.group);
    out.varint(settle.token);
    out.utf8(settle.workerId);
    bytes.write(out, settle.exception);
    optionalCount.write(out, settle.keepCount);
    optionalCount.write(out, settle.retentionMs);
  },
  read: (input) => ({
    kind: "settle",
    blockKey: blockKey.read(input),
    offset: input.u8(),
    eventData: bytes.read(input),
    runAtMs: input.varint(),
    delayMs: input.varint(),
    front: bool.read(input),
    op: input.u8(),
    group: input.sized(),
    token: input.varint(),
    workerId: input.utf8(),
    exception: bytes.read(input),
    keepCount: optionalCount.read(input),
    retentionMs: optionalCount.read(input),
  }),
};

const deferredFields = {
  task: unionOf<LoggedCreate>({ create: createCodec }),
  repeat: nullable(
    recordOf<Repeat>({
      atMs: varint,
      sinceMs: varint,
      everyMs: varint,
      cron: utf8,
      endAtMs: nullable(varint),
      added: varint,
      maxAdded: nullable(varint),
      workerPrefix: utf8,
    }),
  ),
};

export const deferredTaskCodec = recordOf<DeferredTask>(deferredFields);

const operationCodec = unionOf<LoggedOperation>({
  create: createCodec,
  settle: settleCodec,
  reschedule: { ...change, ...placement },
  rank: { ...change, rank: varint, front: bool },
  retry: { ...change, front: bool },
  remove: change,
  update: {
    ...change,
    payload: bytes,
    attributes: nullable(utf8),
    report: bytes,
    onlyIfLeased: bool,
  },
  log: { ...address, report: sized, keep: varint },
  put: { key: utf8, value: sized, ttlMs: varint, keepTtl: bool },
  delete: { key: utf8 },
  increment: { key: utf8, by: signed, ttlMs: varint },
  publish: { data: sized },
  trimEvents: { keep: varint },
  defer: { key: utf8, value: sized, ...deferredFields },
  throttle: { delayMs: varint, resetsStarts: bool },
});

const rejectionCodec = nullable(utf8);
const operationsCodec = listOf(operationCodec);

export const transactionCodec: Codec<LoggedTransaction> = {
  write(out, { rejection, conditions, operations }) {
    rejectionCodec.write(out, rejection);
    conditionsCodec.write(out, conditions);
    operationsCodec.write(out, operations);
  },
  read: (input) => ({
    rejection: rejectionCodec.read(input),
    conditions: conditionsCodec.read(input),
    operations: operationsCodec.read(input),
  }),
};

/** Returns a transaction that does nothing, and has this error as its result. */
export function rejectedTransaction(error: {
  readonly code: string;
  readonly message: string;
  readonly field?: string | undefined;
}): LoggedTransaction {
  const rejection = JSON.stringify({ code: error.code, error: error.message, field: error.field });
  return { rejection, conditions: [], operations: [] };
}
