/** Generates programs, and the trials in which they run. */
import { Stream } from "../sim/random.ts";
import {
  type Call,
  type Join,
  type Node,
  type Program,
  type Run,
  stepAttempts,
} from "./program.ts";

export const faultKinds = [
  "crash",
  "crash after request",
  "lost request",
  "lost response",
  "partition",
  "stop",
  "cancel",
] as const;

export interface Fault {
  readonly kind: (typeof faultKinds)[number];
  /** The number of the workers' request or attempt at which it occurs. */
  readonly at: number;
  /** How much later a cancel is sent. */
  readonly ms?: number;
}

/** Programs that run on one server at the same time. */
export interface Trial {
  readonly seed: number;
  readonly shards: number;
  readonly workers: number;
  /** Whether the workers keep executions, and continue them in place. */
  readonly parks: boolean;
  /** The longest time that a request or a response is under way. */
  readonly latencyMs: number;
  /** The longest attempt of a step. Default: `shortAttemptMs`. */
  readonly attemptMsMax?: number;
  /** Which task an operator retries when a program has not completed, and the outage has ended. */
  readonly retries?: "parent" | "child";
  readonly faults: readonly Fault[];
  readonly programs: readonly Program[];
}

export const shortAttemptMs = 2500;

export interface Features {
  readonly concurrency: boolean;
  readonly limiter: boolean;
  /** The durations of sleeps and timeouts, and those of attempts and backoffs. */
  readonly waitsMs: readonly number[];
  readonly workMs: readonly number[];
  /** The longest work outside steps. */
  readonly ioMsMax: number;
}

interface Place {
  /** The number of calls to aim for. */
  readonly size: number;
  /**
   * Whether the time at which this node ends can decide a race, or which error `all` throws. No replay can
   * reproduce a contest that plain I/O has decided, so here it is always followed by a step.
   */
  readonly isContested: boolean;
  readonly depth: number;
}

const joinKinds = ["all", "all", "allSettled", "race", "race", "inTurn"] as const;

export class ProgramGenerator {
  private readonly random: Stream;
  private readonly features: Features;
  /** The number of ids that were used. */
  size = 0;

  constructor(random: Stream, features: Features) {
    this.random = random;
    this.features = features;
  }

  program(size = this.random.between(2, 10), depth = 0): Program {
    const body = this.node({ size, isContested: false, depth });
    return this.random.chance(0.2) ? { body, hook: this.compensation(false) } : { body };
  }

  /**
   * Compensates for a `Promise.all` that often rejects, and then continues.
   * @param failsLate - whether other calls precede the failure in its branch
   */
  saga(failsLate = false): Program {
    const { random } = this;
    const place = { size: random.between(2, 6), isContested: false, depth: 0 };
    const all = this.join(place, "all");
    const failure: Run = { ...this.run(false), needsService: true, maxAttempts: 1 };
    const late = (): Node => ({ kind: "seq", nodes: [this.call(place), this.io(failure)] });
    const body = { ...all, nodes: [...all.nodes, failsLate ? late() : failure] };
    const nodes = [this.compensation(true), this.call(place)];
    return {
      body: { kind: "try", body, catch: { kind: "seq", nodes }, rethrows: random.chance(0.5) },
    };
  }

  private id(count = 1): number {
    this.size += count;
    return this.size - count + 1;
  }

  private sometimes<Fields extends object>(chance: number, fields: Fields): Fields | undefined {
    return this.random.chance(chance) ? fields : undefined;
  }

  private run(mayFail: boolean): Run {
    const { random } = this;
    const { workMs } = this.features;
    const sends = { signal: random.pick(["a", "b"]), ms: random.pick(workMs) };
    const run: Run = {
      kind: "run",
      id: this.id(),
      maxAttempts: stepAttempts,
      ...this.sometimes(0.4, { ms: random.pick(workMs) }),
      ...this.sometimes(0.25, { sends }),
    };
    if (random.chance(0.55)) return run;
    const retried = { ...run, ...this.sometimes(0.7, { backoffMs: random.pick(workMs) }) };
    if (!mayFail || random.chance(0.5)) return { ...retried, fails: random.between(1, 2) };
    return {
      ...retried,
      ...(random.chance(0.6) ? { needsService: true } : { fails: stepAttempts }),
      error: random.pick(["Declined", "Declined", "Busy", "FailTask"] as const),
      maxAttempts: random.between(1, stepAttempts),
    };
  }

  private call({ depth }: Place, mayWait = true): Call {
    const { random } = this;
    const ms = random.pick(this.features.waitsMs);
    const choice = random.unit();
    if (choice < 0.17) return { kind: "sleep", id: this.id(), ms };
    if (choice < 0.3 && mayWait)
      return { kind: "wait", id: this.id(), signal: random.pick(["a", "b"]), ms };
    if (choice < 0.88 || depth >= 2) return this.run(true);
    const program = this.program(random.between(1, 4), depth + 1);
    return { kind: "child", id: this.id(), program, ...this.sometimes(0.2, { ms }) };
  }

  /** Steps that never fail for good. */
  private compensation(cleanup: boolean): Node {
    const { random } = this;
    const one = (): Call => {
      const call: Call = random.chance(0.85)
        ? this.run(false)
        : { kind: "sleep", id: this.id(), ms: random.pick(this.features.waitsMs) };
      return cleanup ? { ...call, cleanup } : call;
    };
    return random.chance(0.7) ? one() : { kind: "seq", nodes: [one(), one()] };
  }

  private io(body?: Call): Node {
    return {
      kind: "io",
      ...this.sometimes(0.6, { ms: this.random.pick([1, 3, this.features.ioMsMax]) }),
      ...(body && { body }),
    };
  }

  private limited(): Node {
    return { kind: "limit", body: this.run(true) };
  }

  private small(place: Place): Node {
    const { random, features } = this;
    const choice = random.unit();
    if (choice < 0.15) return this.io(this.call(place));
    if (choice < 0.19 && features.concurrency)
      return { kind: "ask", id: this.id(3), ms: random.pick([0, 3, 20]) };
    if (choice < 0.21) return { kind: "seq", nodes: [this.call(place), { kind: "throw" }] };
    if (choice < 0.26 && !place.isContested)
      return { kind: "seq", nodes: [this.call(place), this.io()] };
    if (choice < 0.4 && !place.isContested && features.limiter) return this.limited();
    return this.call(place);
  }

  private split(place: Place): Place[] {
    const count = this.random.between(2, Math.min(3, place.size));
    return Array.from({ length: count }, () => ({
      ...place,
      size: Math.round(place.size / count),
    }));
  }

  private node(place: Place): Node {
    const { random } = this;
    if (place.size <= 1) return this.small(place);
    const choice = random.unit();
    const half = { ...place, size: place.size >> 1 };
    if (choice < 0.25) return this.attempt(place);
    if (choice < 0.38) {
      const kind = random.pick(["repeat", "loop", "loop"] as const);
      return { kind, id: this.id(), times: random.between(1, 3), body: this.node(half) };
    }
    if (choice < 0.68 && this.features.concurrency) return this.join(place);
    const nodes = this.split(place).map((part) => this.node(part));
    if (random.chance(0.8)) return { kind: "seq", nodes };
    return { kind: "seq", nodes: [this.node(half), { kind: "if", nodes }] };
  }

  private attempt(place: Place): Node {
    const { random } = this;
    const reaction = () => (random.chance(0.6) ? this.compensation(true) : this.small(place));
    const body = this.node({ ...place, size: place.size - 1 });
    if (random.chance(0.3)) return { kind: "try", body, finally: reaction() };
    return {
      kind: "try",
      body,
      catch: random.chance(0.8) ? reaction() : { kind: "seq", nodes: [] },
      ...this.sometimes(0.3, { only: "Declined" as const }),
      ...this.sometimes(0.4, { rethrows: true }),
      ...(random.chance(0.2) && { finally: reaction() }),
    };
  }

  private join(place: Place, kind: Join["kind"] = this.random.pick(joinKinds)): Join {
    const { random } = this;
    const id = this.id();
    const isFirstWins = kind === "all" || kind === "race";
    if (this.features.limiter && !place.isContested && kind !== "race" && random.chance(0.5))
      return { kind, id, nodes: [this.limited(), this.limited(), this.limited()] };
    const nodes = this.split({ ...place, isContested: place.isContested || isFirstWins }).map(
      (part): Node => {
        const choice = random.unit();
        // The history would not show when such a wait has taken its signal.
        if (choice < 0.3) return this.call(part, kind === "race" || kind === "inTurn");
        if (choice > 0.75) return this.attempt({ ...part, size: part.size + 1 });
        if (choice > 0.45) return { kind: "seq", nodes: [this.node(part)] };
        return {
          kind: "chain",
          nodes: Array.from({ length: random.between(1, 2) }, () => this.call(part)),
        };
      },
    );
    const hasIo = kind !== "race" && !place.isContested && random.chance(0.2);
    return { kind, id, nodes: hasIo ? [...nodes, this.io()] : nodes };
  }
}

/** @param onlySagas - whether every program is a saga, and the trial has at least one fault */
export function generateTrial(seed: number, onlySagas = false): Trial {
  const random = new Stream(seed, "programs");
  const parks = random.chance(0.6);
  // Some attempts outlast the time for which a failed handler waits for them.
  const isSlow = seed % 5 === 0;
  const attemptMsMax = isSlow ? 8000 : shortAttemptMs;
  const generator = new ProgramGenerator(random, {
    concurrency: random.chance(0.8),
    // Only an execution that its worker keeps can return a permit.
    limiter: parks && random.chance(0.25),
    waitsMs: [1, 50, 700, 4000, 15_000, 45_000, 80_000],
    workMs: [1, 5, 300, 1200, attemptMsMax],
    ioMsMax: isSlow ? 2000 : 20,
  });
  const program = () => (onlySagas ? generator.saga(random.chance(0.5)) : generator.program());
  const programs = Array.from({ length: random.between(1, 3) }, program);
  if (seed % 4 === 1) programs.push(generator.saga());
  const fault = (): Fault => {
    const at = random.between(1, 3 * generator.size);
    if (random.chance(0.65)) return { kind: random.pick(faultKinds), at };
    return { kind: "cancel", at, ms: random.pick([0, 2, 500, 10_000]) };
  };
  const withCancels = (faults: Fault[]) =>
    faults.flatMap((one): Fault[] => {
      const isFailure = one.kind !== "cancel" && !one.kind.startsWith("lost");
      if (!isFailure || !random.chance(0.3)) return [one];
      // The cancel finds the task with a worker that has failed, or before its next delivery.
      return [{ kind: "cancel", at: one.at - 1, ms: random.pick([0, 20, 3000, 10_020]) }, one];
    });
  return {
    seed,
    shards: random.pick([1, 4]),
    workers: random.between(1, 2),
    parks,
    latencyMs: random.pick([0, 2, 10]),
    attemptMsMax,
    ...(random.chance(0.7) && { retries: random.pick(["parent", "child"] as const) }),
    faults: withCancels(Array.from({ length: random.between(Number(onlySagas), 3) }, fault)),
    programs,
  };
}
