/**
 * The unread signals of a task. Each name has a FIFO of its own, so that a flood of one name neither
 * slows down nor blocks another. A signal stays in it until a worker takes it for a wait.
 *
 * | end of the part's key             | value                                            |
 * | --------------------------------- | ------------------------------------------------ |
 * | "s", inbox's sequence, position   | a signal                                         |
 * | "i", id                           | empty: a signal with this id has been received   |
 * | "r", slot u48                     | an id in the ring of the last consumed ones      |
 */
import { ByteReader, latin1Bytes } from "../../../common/base/bytes.ts";
import { encodeRow, field, recordOf } from "../../../common/base/codec.ts";
import { constants } from "../../../common/base/constants/index.ts";
import { QueueError } from "../../../common/base/errors.ts";
import { u48String } from "../../../engine/queue/state/keys.ts";
import type { StepDirectory } from "./directory.ts";
import {
  type EntryTest,
  entryKind,
  hasName,
  hasSubject,
  kindOf,
  newEntry,
  ofKind,
  type StepEntry,
  waitingOf,
} from "./entry.ts";
import { decodeStepName } from "./names.ts";

export interface Signal {
  /** From the directory's counter, so it orders the signal among the ends of steps. */
  readonly number: number;
  /** A queue time. */
  readonly receivedMs: number;
  /** "" = none. */
  readonly id: string;
  /** Empty = none. */
  readonly payload: Buffer;
}

const signalCodec = recordOf<Signal>({
  number: field.varint,
  receivedMs: field.varint,
  id: field.latin1,
  payload: field.rest,
});

/** Leaves room for the signals that a retry from a step puts back. */
const firstPosition = constants.stepsPerTask + constants.cleanupSteps;
const mark = Buffer.of(1);

const signalSuffix = (inbox: StepEntry, index: number) =>
  `s${u48String(inbox.sequence)}${u48String(inbox.link + index)}`;
const ringSuffix = (count: number) => `r${u48String(count % constants.signalIdsKept)}`;

export const isInbox = ofKind(entryKind.inbox);

function inboxNamed(name: string): EntryTest {
  return (row, at) => kindOf(row, at) === entryKind.inbox && hasName(row, at, name);
}

export function hasSignalId(steps: StepDirectory, id: string): boolean {
  return id !== "" && steps.part(`i${id}`) !== null;
}

/** Returns why a task cannot keep another signal, or null. */
export function checkInbox(steps: StepDirectory, name: string, bytes: number): QueueError | null {
  const inbox = steps.find(inboxNamed(name));
  const full = (rule: string) =>
    new QueueError("overloaded", `${rule}: send it again when the task has read some`);
  if (inbox && inbox.count >= constants.signalsPerName)
    return full(`the task has ${inbox.count} unread signals named ${decodeStepName(name)}`);
  if (inbox && inbox.amount + bytes > constants.signalBytesPerName)
    return full(
      `the unread signals of one name hold at most ${constants.signalBytesPerName} bytes`,
    );
  // Other names must not keep out the one that the task waits for. A loop can begin any number of
  // waits without reading their signals, so that reserve has a bound too.
  const isWait = waitingOf(entryKind.wait);
  const isAwaited = !inbox && steps.some((row, at) => isWait(row, at) && hasSubject(row, at, name));
  const namesMax = constants.signalNames + (isAwaited ? constants.awaitedSignalNames : 0);
  const bytesMax = constants.signalBytesPerTask + (isAwaited ? constants.signalBytesPerName : 0);
  if (!inbox && steps.select(isInbox).length >= namesMax)
    return full(`the task has unread signals of ${constants.signalNames} names`);
  return steps.header.signalBytes + bytes > bytesMax
    ? full(`the unread signals of a task hold at most ${constants.signalBytesPerTask} bytes`)
    : null;
}

/** @param isReturned - whether it was consumed before, and is the next to be read again */
export function addSignal(steps: StepDirectory, name: string, signal: Signal, isReturned = false) {
  if (!steps.some(inboxNamed(name)))
    steps.append({ ...newEntry(entryKind.inbox, name), link: firstPosition }, null);
  steps.update(inboxNamed(name), (inbox) => {
    if (isReturned) inbox.link--;
    const suffix = signalSuffix(inbox, isReturned ? 0 : inbox.count);
    steps.setPart(suffix, encodeRow(signalCodec, signal));
    inbox.count++;
    inbox.amount += signal.payload.length;
    return true;
  });
  steps.header.signalBytes += signal.payload.length;
  if (signal.id !== "") steps.setPart(`i${signal.id}`, mark);
}

/** Returns the signal at an index of an inbox; null if `recover` has lost it. */
export function signalAt(steps: StepDirectory, inbox: StepEntry, index: number): Signal | null {
  const row = steps.part(signalSuffix(inbox, index));
  return row && signalCodec.read(new ByteReader(row));
}

function oldestSignal(steps: StepDirectory, inbox: StepEntry | null): Signal | null {
  for (let index = 0; inbox !== null && index < inbox.count; index++) {
    const signal = signalAt(steps, inbox, index);
    if (signal !== null) return signal;
  }
  return null;
}

function ifInTime({ state }: StepDirectory, { dueMs }: StepEntry, signal: Signal | null) {
  const isLate = signal && dueMs > 0 && signal.receivedMs > state.wall.queueTimeOfDue(dueMs);
  return isLate ? null : signal;
}

/** Returns the oldest unread signal that a wait can take: one that arrived before its timeout. */
export function signalFor(steps: StepDirectory, wait: StepEntry): Signal | null {
  return ifInTime(steps, wait, oldestSignal(steps, steps.find(inboxNamed(wait.subject))));
}

export type SignalFinder = (wait: StepEntry) => Signal | null;

/** Returns a `signalFor` for many waits, which reads each signal once. The inboxes must not change meanwhile. */
export function signalFinder(steps: StepDirectory): SignalFinder {
  let inboxes: Map<string, { readonly inbox: StepEntry; oldest?: Signal | null }> | undefined;
  return (wait) => {
    inboxes ??= new Map(steps.select(isInbox).map((inbox) => [inbox.name, { inbox }]));
    const found = inboxes.get(wait.subject);
    if (found === undefined) return null;
    found.oldest ??= oldestSignal(steps, found.inbox);
    return ifInTime(steps, wait, found.oldest);
  };
}

/** Removes the oldest unread signal of a name. Its id is remembered for a while. */
export function consumeSignal(steps: StepDirectory, name: string): void {
  steps.update(inboxNamed(name), (inbox) => {
    let signal: Signal | null = null;
    while (signal === null && inbox.count > 0) signal = removeOldest(steps, inbox);
    if (signal?.id) {
      const slot = ringSuffix(steps.header.consumedIds++);
      forgetId(steps, slot);
      steps.setPart(slot, latin1Bytes(signal.id));
    }
    if (inbox.count === 0) steps.header.signalBytes -= inbox.amount;
    return inbox.count > 0;
  });
}

function removeOldest(steps: StepDirectory, inbox: StepEntry): Signal | null {
  const signal = signalAt(steps, inbox, 0);
  steps.setPart(signalSuffix(inbox, 0), null);
  inbox.link++;
  inbox.count--;
  inbox.amount -= signal?.payload.length ?? 0;
  steps.header.signalBytes -= signal?.payload.length ?? 0;
  return signal;
}

function forgetId(steps: StepDirectory, slot: string): void {
  const id = steps.part(slot);
  if (id === null) return;
  steps.setPart(`i${id.toString("latin1")}`, null);
  steps.setPart(slot, null);
}

/** Deletes signals and ids within the budget of one command. Returns whether none is left. */
export function deleteSignals(steps: StepDirectory): boolean {
  const { header } = steps;
  steps.update(isInbox, (inbox) => {
    while (inbox.count > 0 && steps.work < constants.stepWorkBytes) {
      const signal = removeOldest(steps, inbox);
      if (signal?.id) steps.setPart(`i${signal.id}`, null);
    }
    return inbox.count > 0;
  });
  if (steps.some(isInbox)) return false;
  for (let i = Math.min(header.consumedIds, constants.signalIdsKept); i > 0; i--)
    forgetId(steps, ringSuffix(i - 1));
  return true;
}

/** Returns the ends of the keys of all parts that signals and their ids use, for the invariants. */
export function signalSuffixes(steps: StepDirectory): string[] {
  const suffixes: string[] = [];
  for (const inbox of steps.select(isInbox)) {
    for (let index = 0; index < inbox.count; index++) {
      const signal = signalAt(steps, inbox, index);
      // Readers skip a signal that `recover` has lost.
      if (signal) suffixes.push(signalSuffix(inbox, index));
      if (signal?.id) suffixes.push(`i${signal.id}`);
    }
  }
  for (let i = Math.min(steps.header.consumedIds, constants.signalIdsKept); i > 0; i--)
    suffixes.push(ringSuffix(i - 1), `i${steps.part(ringSuffix(i - 1))?.toString("latin1")}`);
  return suffixes;
}
