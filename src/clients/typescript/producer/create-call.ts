/** A producer's calls in progress, and the queue of tasks that wait for a frame. */

import { constants } from "../../../common/base/constants/index.ts";
import { homeShardOfKey } from "../../../common/base/task/home-shard.ts";
import type { UniqueOutcome } from "../../../common/base/task/unique.ts";
import type { QuorumQError } from "../errors.ts";
import type { SentFrame, StreamPart } from "./create-frame.ts";
import { type EncodedOptions, keyedGroup } from "./create-input.ts";
import { RenewedMap } from "./renewed-map.ts";

/** A created task. */
export interface Enqueued {
  readonly id: string;
  /** The name of the cluster that holds the task, if the producer uses several. */
  readonly cluster?: string | undefined;
  /** True if the task already existed: under this idempotency key, or as the unique key's holder. */
  readonly duplicate: boolean;
  /** What the create did, if it had a `uniqueKey`. */
  readonly outcome?: UniqueOutcome | undefined;
}

/** The outcome for one task of a batch. */
export type EnqueueOutcome =
  | ({ readonly kind: "created" } & Enqueued)
  | { readonly kind: "refused"; readonly error: QuorumQError };

type Reject = (error: QuorumQError) => void;

/** One enqueue call. Its tasks may be spread over several frames. */
export abstract class CreateCall {
  readonly deadlineMs: number;
  private readonly reject: Reject;
  /** The unacknowledged frames that carry its tasks. */
  frames: readonly PendingFrame[] = [];
  /** Number and size of its tasks that are not yet in a frame. */
  waitingTasks = 0;
  waitingBytes = 0;
  isFinished = false;
  /** Why a stream last returned one of its tasks. */
  refusal: QuorumQError | undefined = undefined;
  /** Whether any of its tasks has an idempotency key or a unique key. */
  isKeyed = false;
  /** Its neighbors in `PendingCalls`. */
  older: CreateCall | null = null;
  newer: CreateCall | null = null;

  constructor(deadlineMs: number, reject: Reject) {
    this.deadlineMs = deadlineMs;
    this.reject = reject;
  }

  /** Whether any of its tasks has an outcome. */
  abstract readonly hasOutcomes: boolean;

  /**
   * Records that the task at `index` was created.
   * @returns whether this was the last outcome, which finishes the call
   */
  abstract created(index: number, id: string, duplicate: boolean, outcome?: UniqueOutcome): boolean;

  /** Records that the task at `index` was rejected. Returns the same as `created`. */
  abstract rejected(index: number, error: QuorumQError): boolean;

  /** Fails the whole call. */
  fail(error: QuorumQError): void {
    this.isFinished = true;
    this.reject(error);
  }

  /** Gives this error to the tasks that have no outcome. If none has one, the whole call fails. */
  rejectRest(error: QuorumQError): void {
    this.fail(error);
  }
}

/** A call for a single task, the common case. It needs no outcome object besides the Promise. */
export class CreateOne<Value> extends CreateCall {
  readonly hasOutcomes = false;
  private readonly convert: (task: Enqueued) => Value;
  private readonly resolve: (value: Value) => void;

  constructor(
    deadlineMs: number,
    convert: (task: Enqueued) => Value,
    resolve: (value: Value) => void,
    reject: Reject,
  ) {
    super(deadlineMs, reject);
    this.convert = convert;
    this.resolve = resolve;
  }

  created(_index: number, id: string, duplicate: boolean, outcome?: UniqueOutcome): boolean {
    this.isFinished = true;
    this.resolve(this.convert(outcome ? { id, duplicate, outcome } : { id, duplicate }));
    return true;
  }

  rejected(_index: number, error: QuorumQError): boolean {
    this.fail(error);
    return true;
  }
}

/** A call for several tasks, each with its own outcome. */
export class CreateMany extends CreateCall {
  private readonly outcomes: EnqueueOutcome[];
  private readonly resolve: (outcomes: readonly EnqueueOutcome[]) => void;
  private left: number;

  constructor(
    count: number,
    deadlineMs: number,
    resolve: (outcomes: readonly EnqueueOutcome[]) => void,
    reject: Reject,
  ) {
    super(deadlineMs, reject);
    this.outcomes = new Array<EnqueueOutcome>(count);
    this.left = count;
    this.resolve = resolve;
  }

  get hasOutcomes(): boolean {
    return this.left < this.outcomes.length;
  }

  created(index: number, id: string, duplicate: boolean, outcome?: UniqueOutcome): boolean {
    const kind = "created";
    return this.record(index, outcome ? { kind, id, duplicate, outcome } : { kind, id, duplicate });
  }

  rejected(index: number, error: QuorumQError): boolean {
    return this.record(index, { kind: "refused", error });
  }

  override rejectRest(error: QuorumQError): void {
    if (!this.hasOutcomes) this.fail(error);
    for (let index = 0; !this.isFinished; index++) this.rejected(index, error);
  }

  private record(index: number, outcome: EnqueueOutcome): boolean {
    // A frame that is kept reports its tasks more than once.
    if (this.outcomes[index] !== undefined) return false;
    this.outcomes[index] = outcome;
    if (--this.left > 0) return false;
    this.isFinished = true;
    this.resolve(this.outcomes);
    return true;
  }
}

/** Tasks of one call that share their options: payloads[from..from+count). */
export class CallPart implements StreamPart {
  readonly call: CreateCall;
  readonly options: EncodedOptions;
  readonly fields: Uint8Array;
  readonly payloads: readonly Uint8Array[];
  readonly isJson: boolean;
  refusals = 0;
  from = 0;
  count: number;
  /** Index of its first task within the call. */
  index: number;

  constructor(
    call: CreateCall,
    options: EncodedOptions,
    payloads: readonly Uint8Array[],
    index = 0,
    isJson = false,
  ) {
    this.call = call;
    this.options = options;
    this.fields = options.fields;
    this.payloads = payloads;
    this.isJson = isJson;
    this.count = payloads.length;
    this.index = index;
  }

  /** Returns a part with which its tasks from..to are sent again. */
  repeat(from: number, to: number): CallPart {
    const payloads = this.payloads.slice(this.from + from, this.from + to);
    const part = new CallPart(this.call, this.options, payloads, this.index + from, this.isJson);
    part.refusals = this.refusals + 1;
    return part;
  }

  /** Splits off the first `count` tasks. Returns the part itself if that is all of them. */
  take(count: number): CallPart {
    if (count === this.count) return this;
    const taken = new CallPart(this.call, this.options, this.payloads, this.index, this.isJson);
    taken.refusals = this.refusals;
    taken.from = this.from;
    taken.count = count;
    this.from += count;
    this.index += count;
    this.count -= count;
    return taken;
  }
}

/** A frame and the calls whose tasks it carries. */
export interface PendingFrame {
  readonly parts: readonly CallPart[];
  /** Whether all of its tasks have an idempotency key. */
  readonly isKeyed: boolean;
  sent: SentFrame | null;
  /** The task keys that are stalled until the frame ends, because the stream has kept it. */
  stalledKeys: readonly string[] | null;
  /** If the stream has kept it: by position, whether the task has never had a final ack. */
  isOpen: readonly boolean[] | null;
}

/** The most groups that are searched for one frame, which bounds the time that it takes. */
const scannedGroupsMax = 256;

/** Parts that may be sent in any order of their groups. */
interface Round {
  readonly groups: Map<string, CallPart[]>;
  /** The last queued part of each task key. All parts of a key are in its group. */
  readonly lastOfKey: Map<string, CallPart>;
}

/**
 * Queued parts, grouped by what may share a frame: one queue and priority, or keyed tasks. Groups
 * are served in round robin, so that one busy queue does not hold up the others. Tasks with a run id
 * are also grouped by fairness key, and a small frame is filled up with those of other keys.
 *
 * The tasks of one `key` are stored in call order, which ordered queues rely on. A part that cannot
 * join the group of its key's earlier parts starts a new round. And a key has only one frame in
 * flight, because a frame that is sent again would follow those that were accepted meanwhile.
 * While its shard has no leader, a key is *stalled*: its parts step aside, and hold up no others.
 */
export class WaitingParts {
  tasks = 0;
  bytes = 0;
  private readonly rounds: Round[] = [];
  /** The frame in flight of each task key. */
  private readonly inFlight = new RenewedMap<string, PendingFrame>();
  /** The parts that have stepped aside, by stalled key. */
  private readonly stalled = new Map<string, CallPart[]>();

  add(part: CallPart): void {
    this.place(part);
    this.count(part);
  }

  stall(keys: readonly string[]): void {
    for (const key of keys) if (!this.stalled.has(key)) this.stalled.set(key, []);
  }

  /** Queues parts that are already counted, and then those of stalled keys, ahead of all others. */
  resume(parts: readonly CallPart[], keys: readonly string[]): void {
    const later = this.rounds.splice(0);
    for (const part of parts) this.place(part);
    for (const key of keys) {
      for (const part of this.stalled.get(key) ?? []) this.place(part);
      this.stalled.delete(key);
    }
    for (const round of later) this.rounds.push(round);
  }

  private place(part: CallPart): void {
    const { options } = part;
    const { groups } = this.roundFor(part);
    const group = groups.get(options.subgroup);
    if (group === undefined) groups.set(options.subgroup, [part]);
    else group.push(part);
  }

  /** Counts a part as waiting, until it is in a frame. */
  count({ call, payloads }: CallPart): void {
    let bytes = 0;
    for (const payload of payloads) bytes += payload.length;
    this.tasks += payloads.length;
    this.bytes += bytes;
    call.waitingTasks += payloads.length;
    call.waitingBytes += bytes;
  }

  /** Stops counting the queued tasks of a finished call. */
  release(call: CreateCall): void {
    this.tasks -= call.waitingTasks;
    this.bytes -= call.waitingBytes;
    call.waitingTasks = 0;
    call.waitingBytes = 0;
  }

  private roundFor(part: CallPart): Round {
    const { subgroup, orderKey } = part.options;
    let round = orderKey === "" ? this.rounds[0] : this.rounds.at(-1);
    if (
      round === undefined ||
      (round.lastOfKey.get(orderKey)?.options.subgroup ?? subgroup) !== subgroup
    ) {
      round = { groups: new Map(), lastOfKey: new Map() };
      this.rounds.push(round);
    }
    if (orderKey !== "") round.lastOfKey.set(orderKey, part);
    return round;
  }

  /** Takes the next frame's worth of tasks in call order, or returns null if none can be sent. */
  take(shardCount?: number): PendingFrame | null {
    for (let round = this.rounds[0]; round !== undefined; round = this.rounds[0]) {
      const { groups } = round;
      let left = groups.size;
      for (const [name, group] of groups) {
        if (left-- === 0) break;
        groups.delete(name);
        const draft = { parts: [], tasks: constants.blockTasks, bytes: constants.clientFrameBytes };
        this.fill(draft, group, round);
        if (shardCount !== undefined) this.fillWithOtherKeys(draft, round, shardCount);
        // Reinserting moves the group to the back, because a Map iterates in insertion order.
        if (group.length > 0) groups.set(name, group);
        if (draft.parts.length > 0) return this.frameOf(draft.parts);
      }
      if (groups.size > 0) return null;
      this.rounds.shift();
    }
    return null;
  }

  /** Lets the next tasks of the frame's keys be sent, once it is acknowledged or abandoned. */
  frameEnded(frame: PendingFrame): void {
    if (frame.stalledKeys !== null) this.resume([], frame.stalledKeys);
    frame.stalledKeys = null;
    if (this.inFlight.size === 0) return;
    for (const { options } of frame.parts) {
      if (this.inFlight.get(options.orderKey) === frame) this.inFlight.delete(options.orderKey);
    }
  }

  /**
   * Adds the tasks of keys with the same home shard, so that they share a block. It stays small, because
   * a claim may need only one of its tasks.
   */
  private fillWithOtherKeys(draft: FrameDraft, round: Round, shardCount: number): void {
    const first = draft.parts[0]?.options;
    if (first === undefined || first.subgroup === first.group) return;
    const home = homeShardOfKey(first.key, shardCount);
    let left = scannedGroupsMax;
    for (const [name, group] of round.groups) {
      const isSmall =
        constants.blockTasks - draft.tasks < constants.keyedBlockTasks &&
        constants.clientFrameBytes - draft.bytes < constants.keyedBlockBytes;
      if (!isSmall || left-- === 0) return;
      const { key, group: shared } = (group[0] as CallPart).options;
      if (key === "" || shared !== first.group || homeShardOfKey(key, shardCount) !== home)
        continue;
      this.fill(draft, group, round);
      if (group.length === 0) round.groups.delete(name);
    }
  }

  private fill(draft: FrameDraft, group: CallPart[], { lastOfKey }: Round): void {
    let done = 0;
    for (const part of group) {
      const { orderKey } = part.options;
      const aside = orderKey === "" ? undefined : this.stalled.get(orderKey);
      if (aside) {
        // Calls expire from the oldest, and must not pile up for as long as the shard is down.
        while (aside[0]?.call.isFinished) aside.shift();
        aside.push(part);
      } else if (!part.call.isFinished) {
        if (orderKey !== "" && this.inFlight.get(orderKey)) break;
        const taken = this.takeFrom(part, draft);
        if (taken !== null) draft.parts.push(taken);
        if (taken !== part) break;
      }
      if (orderKey !== "" && lastOfKey.get(orderKey) === part) lastOfKey.delete(orderKey);
      done++;
    }
    if (done === group.length) group.length = 0;
    else group.splice(0, done);
  }

  private frameOf(parts: readonly CallPart[]): PendingFrame {
    const isKeyed = parts[0]?.options.group === keyedGroup;
    const frame: PendingFrame = { parts, isKeyed, sent: null, stalledKeys: null, isOpen: null };
    // One array is shared by all calls that have no other frame, which is nearly all of them.
    const alone = [frame];
    for (const { call, options } of parts) {
      if (options.orderKey !== "") this.inFlight.set(options.orderKey, frame);
      if (call.frames.length === 0) call.frames = alone;
      else if (!call.frames.includes(frame)) call.frames = [...call.frames, frame];
    }
    return frame;
  }

  private takeFrom(part: CallPart, capacity: FrameDraft): CallPart | null {
    const { call, payloads, from } = part;
    let count = 0;
    let bytes = 0;
    // Each task of a frame repeats the fields, of which only the attributes can be large.
    const { task, fields } = part.options;
    const fieldBytes = task.fields?.attributes === undefined ? 0 : fields.length;
    while (count < part.count && capacity.tasks > 0) {
      const size = (payloads[from + count] as Uint8Array).length;
      // A task that exceeds the frame size by itself gets a frame of its own.
      if (size + fieldBytes > capacity.bytes && capacity.tasks < constants.blockTasks) break;
      count++;
      capacity.tasks--;
      capacity.bytes -= size + fieldBytes;
      bytes += size;
    }
    this.tasks -= count;
    this.bytes -= bytes;
    call.waitingTasks -= count;
    call.waitingBytes -= bytes;
    return count === 0 ? null : part.take(count);
  }
}

/** A frame's parts so far, and its remaining capacity. */
interface FrameDraft {
  readonly parts: CallPart[];
  tasks: number;
  bytes: number;
}

export class PendingCalls {
  size = 0;
  private first: CreateCall | null = null;
  private last: CreateCall | null = null;

  /** @param call - must not be in a list */
  add(call: CreateCall): void {
    call.older = this.last;
    if (this.last === null) this.first = call;
    else this.last.newer = call;
    this.last = call;
    this.size++;
  }

  /** Removes a call. Does nothing if it was already removed. */
  delete(call: CreateCall): void {
    const { older, newer } = call;
    if (older === null && this.first !== call) return;
    if (older === null) this.first = newer;
    else older.newer = newer;
    if (newer === null) this.last = older;
    else newer.older = older;
    call.older = null;
    call.newer = null;
    this.size--;
  }

  /** Returns a copy, so that calls may finish while the caller iterates. */
  all(): CreateCall[] {
    const calls: CreateCall[] = [];
    for (let call = this.first; call !== null; call = call.newer) calls.push(call);
    return calls;
  }
}
