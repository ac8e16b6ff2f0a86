/**
 * An entry of a task's directory: a step, the link to a parent, the inbox of a signal name, or the reason for
 * the task's cleanup. The fields that scans test come first, so that only the entries that match are decoded.
 *
 *   size u32, kind u8, state u8, flags u8, name length u8, subject length u8, name, subject
 *   varints: due, sequence, finish order, start, finish, count, link, amount, value bytes
 *   [a child's `ChildLink`], [value]
 *
 * | kind   | subject    | count              | link                   | amount                 |
 * | ------ | ---------- | ------------------ | ---------------------- | ---------------------- |
 * | run    |            | its attempts       |                        | its lead               |
 * | loop   |            | finished rounds    |                        |                        |
 * | sleep  |            |                    |                        | its lead               |
 * | wait   | the signal | discarded signals  | the signal's number    | its lead               |
 * | child  | its id     | its FAILURE_REASON | its final STATE        | its lead               |
 * | batch  | its id     |                    | see batch-waits.ts     | its lead               |
 * | restart|            | the restarts       |                        |                        |
 * | watcher| the parent | its reports        |                        |                        |
 * | ending |            |                    | the task's RESULT then |                        |
 * | inbox  |            | unread signals     | position of the oldest | the bytes of all       |
 *
 * A step's lead is the time in ms for which its handler worked outside steps before it called the step.
 * While a child's step waits, its link is 0 or `replaceable`.
 */
import { ByteReader, type ByteWriter, DecodeError } from "../../../common/base/bytes.ts";
import { type Codec, field, recordOf } from "../../../common/base/codec.ts";

/** Indexes into `stepKinds` (common/base/task/steps.ts), except for the last four. */
export const entryKind = {
  run: 0,
  loop: 1,
  sleep: 2,
  wait: 3,
  child: 4,
  batch: 5,
  /** See `Restarts` (directory.ts). The entry without a name has the task's count. */
  restart: 124,
  /** Its name is `ChildLink.id`, and its value what the task's ancestors hold (watchers.ts). */
  watcher: 125,
  ending: 126,
  inbox: 127,
} as const;

/** Indexes into `stepStates`. A run is `waiting` between its attempts, and a loop between its rounds. */
export const entryState = {
  waiting: 0,
  completed: 1,
  failed: 2,
  timedOut: 3,
  canceled: 4,
} as const;

export const entryFlags = {
  /** The task's last suspension has named this step. */
  isAwaited: 1,
  /** No worker has confirmed that the handler has acted on this outcome. */
  isProvisional: 2,
  /** The step runs even while its task is ending. */
  isCleanup: 4,
  /** The handler has ended with this step's error. */
  isCause: 8,
  /** The last step of an attempt that then threw. The next attempt must reach it too. */
  isPinned: 16,
  /** A cleanup step has begun while this child was unfinished. */
  precedesCleanup: 32,
  /** The child has acted on its failure, or a finished round of the loop has run a cleanup step. */
  hasCompensated: 64,
  /** A forced retry has continued the work in spite of this cleanup step, so the handler may skip it. */
  isWaived: 128,
} as const;

/** The flags that a retry leaves to the steps that it does not reopen. */
export const lastingFlags =
  entryFlags.isCleanup |
  entryFlags.precedesCleanup |
  entryFlags.hasCompensated |
  entryFlags.isWaived;

/** The `link` of a waiting step whose child may be replaced if it is missing. It is no STATE. */
export const replaceable = 127;

/** Why a step has canceled its child. */
export const cancelReasons = { none: 0, handler: 1, timeout: 2, parent: 3 } as const;

/** What a step knows of its child. */
export interface ChildLink {
  /**
   * A link has the id that the step has chosen for its child. That is the step's subject, and this is "",
   * unless another task held the child's unique key.
   */
  id: string;
  /** Whether the child's shard has yet to confirm that it exists. */
  isPending: boolean;
  /** Whether the child was retried, and the step has yet to accept or refuse that. */
  owesReply: boolean;
  cancelReason: number;
  /** The number of outcomes that the child has reported. */
  reports: number;
  /** 1 + the timeout; 0 = none. */
  timeoutMs: number;
  /** The queue time until which the failed child would be retained by itself; 0 = it has not failed. */
  retainedUntilMs: number;
}

const linkCodec = recordOf<ChildLink>({
  id: field.latin1,
  isPending: field.bool,
  owesReply: field.bool,
  cancelReason: field.u8,
  reports: field.varint,
  timeoutMs: field.varint,
  retainedUntilMs: field.varint,
});

const newLink = (): ChildLink => ({
  id: "",
  isPending: false,
  owesReply: false,
  cancelReason: cancelReasons.none,
  reports: 0,
  timeoutMs: 0,
  retainedUntilMs: 0,
});

export interface StepEntry {
  kind: number;
  state: number;
  flags: number;
  /** This and `subject` hold UTF-8, one byte per character (names.ts). */
  name: string;
  subject: string;
  /** The due time (engine/queue/state/wall-time.ts) at which a wait, backoff or child's time ends; 0 = none. */
  dueMs: number;
  /** Orders the entries by creation. It shares a counter with `finishOrder` and the numbers of signals. */
  sequence: number;
  /** Orders the entries by when they finished, also within one millisecond; 0 while it waits. */
  finishOrder: number;
  /** Queue times. */
  startedMs: number;
  finishedMs: number;
  count: number;
  link: number;
  amount: number;
  /** The size of the result or payload, or of the error (failure.ts); 0 = none. */
  valueBytes: number;
  /** Null unless it is a child's step. */
  child: ChildLink | null;
  /** Null if there is none, or if it has a row of its own. */
  value: Buffer | null;
}

const kindAt = 4;
const stateAt = 5;
const flagsAt = 6;
const nameLengthAt = 7;
const subjectLengthAt = 8;
const nameAt = 9;

export const entryCodec: Codec<StepEntry> = {
  write(out: ByteWriter, entry) {
    const from = out.length;
    out.u32(0);
    out.u8(entry.kind);
    out.u8(entry.state);
    out.u8(entry.flags);
    out.u8(entry.name.length);
    out.u8(entry.subject.length);
    out.string(entry.name);
    out.string(entry.subject);
    out.varint(entry.dueMs);
    out.varint(entry.sequence);
    out.varint(entry.finishOrder);
    out.varint(entry.startedMs);
    out.varint(entry.finishedMs);
    out.varint(entry.count);
    out.varint(entry.link);
    out.varint(entry.amount);
    out.varint(entry.valueBytes);
    if (entry.child) linkCodec.write(out, entry.child);
    if (entry.value) out.bytes(entry.value);
    out.buffer.writeUInt32BE(out.length - from, from);
  },
  read(input) {
    const end = input.at + input.u32();
    const [kind, state, flags] = [input.u8(), input.u8(), input.u8()];
    const [nameLength, subjectLength] = [input.u8(), input.u8()];
    const entry: StepEntry = {
      kind,
      state,
      flags,
      name: input.string(nameLength),
      subject: input.string(subjectLength),
      dueMs: input.varint(),
      sequence: input.varint(),
      finishOrder: input.varint(),
      startedMs: input.varint(),
      finishedMs: input.varint(),
      count: input.varint(),
      link: input.varint(),
      amount: input.varint(),
      valueBytes: input.varint(),
      child: kind === entryKind.child ? linkCodec.read(input) : null,
      value: null,
    };
    if (input.at < end) entry.value = input.bytes(entry.valueBytes);
    if (input.at !== end) throw new DecodeError(`step that ends at ${end}`);
    return entry;
  },
};

/** Returns a waiting entry without times and without a value. */
export function newEntry(kind: number, name: string, subject = ""): StepEntry {
  return {
    kind,
    state: entryState.waiting,
    flags: 0,
    name,
    subject,
    dueMs: 0,
    sequence: 0,
    finishOrder: 0,
    startedMs: 0,
    finishedMs: 0,
    count: 0,
    link: 0,
    amount: 0,
    valueBytes: 0,
    child: kind === entryKind.child ? newLink() : null,
    value: null,
  };
}

export function isStep({ kind }: Pick<StepEntry, "kind">): boolean {
  return kind < entryKind.restart;
}

/** Tests the entry that starts at `at`. */
export type EntryTest = (row: Buffer, at: number) => boolean;

export const anyEntry: EntryTest = () => true;

export const isStepAt: EntryTest = (row, at) => kindOf(row, at) < entryKind.restart;

export const isWaitingAt: EntryTest = (row, at) =>
  stateOf(row, at) === entryState.waiting && isStepAt(row, at);

/** Whether the step has failed or was canceled, and a retry of its task would reopen it. */
export const isOpenFailureAt: EntryTest = (row, at) => hasFlag(row, at, entryFlags.isProvisional);

export function sizeOf(row: Buffer, at: number): number {
  const high = ((row[at] as number) << 8) | (row[at + 1] as number);
  return high * 0x1_0000 + (((row[at + 2] as number) << 8) | (row[at + 3] as number));
}

export function kindOf(row: Buffer, at: number): number {
  return row[at + kindAt] as number;
}

export function stateOf(row: Buffer, at: number): number {
  return row[at + stateAt] as number;
}

export function hasFlag(row: Buffer, at: number, flag: number): boolean {
  return ((row[at + flagsAt] as number) & flag) !== 0;
}

export function ofKind(kind: number): EntryTest {
  return (row, at) => kindOf(row, at) === kind;
}

export function withFlag(flag: number): EntryTest {
  return (row, at) => hasFlag(row, at, flag);
}

/** Returns a test for the waiting steps of a kind. */
export function waitingOf(kind: number): EntryTest {
  return (row, at) => kindOf(row, at) === kind && isWaitingAt(row, at);
}

export function stepNamed(name: string): EntryTest {
  return (row, at) => hasName(row, at, name) && isStepAt(row, at);
}

export function hasName(row: Buffer, at: number, name: string): boolean {
  return row[at + nameLengthAt] === name.length && hasText(row, at + nameAt, name);
}

export function nameStartsWith(row: Buffer, at: number, prefix: string): boolean {
  return (row[at + nameLengthAt] as number) >= prefix.length && hasText(row, at + nameAt, prefix);
}

export function hasSubject(row: Buffer, at: number, subject: string): boolean {
  const from = at + nameAt + (row[at + nameLengthAt] as number);
  return row[at + subjectLengthAt] === subject.length && hasText(row, from, subject);
}

export function dueOfEntry(row: Buffer, at: number): number {
  const texts = (row[at + nameLengthAt] as number) + (row[at + subjectLengthAt] as number);
  const from = at + nameAt + texts;
  return row[from] === 0 ? 0 : new ByteReader(row, from).varint();
}

/** Compares from the end, where numbered names differ. */
function hasText(row: Buffer, from: number, text: string): boolean {
  for (let i = text.length - 1; i >= 0; i--) if (row[from + i] !== text.charCodeAt(i)) return false;
  return true;
}

/** A step that is not part of a cleanup. */
export const isWorkAt: EntryTest = (row, at) =>
  isStepAt(row, at) && !hasFlag(row, at, entryFlags.isCleanup);

/** A failed cleanup step that a retry can still finish. */
export const isOwedAt: EntryTest = (row, at) =>
  isOpenFailureAt(row, at) && hasFlag(row, at, entryFlags.isCleanup);
