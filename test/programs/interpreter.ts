/**
 * Runs a program against a `step` object, which is the SDK's or the reference's. Each node turns a number
 * into another, which digests all that its branch has seen. Steps record that input, so an execution that
 * has seen anything else leaves other side effects.
 */
import { FailTask, QuorumQError, TaskFailedError } from "../../src/clients/typescript/errors.ts";
import { abandoned, canceled } from "./history.ts";
import {
  type Call,
  type ErrorClass,
  expandAsk,
  isCall,
  type Job,
  type Join,
  type Node,
  queueOf,
  type Run,
  stepAttempts,
  type Try,
} from "./program.ts";

export interface AttemptContext {
  readonly attempt: number;
  readonly idempotencyKey: string;
}

export interface RetryRules {
  readonly maxAttempts: number;
  readonly backoffSeconds: number;
}

export type Round = { readonly step: Steps; readonly round: number; done(result: number): unknown };

/** The part of `context.step` that programs use. */
export interface Steps {
  readonly cleanup: Steps;
  run(
    name: string,
    work: (context: AttemptContext) => unknown,
    rules: RetryRules,
  ): Promise<unknown>;
  sleep(name: string, duration: string): Promise<unknown>;
  waitFor(name: string, options: { signal: string; timeout?: string }): Promise<unknown>;
  invoke(queue: string, job: Job, options: { name: string; timeout?: string }): Promise<unknown>;
  loop(
    name: string,
    state: number,
    body: (state: number, round: Round) => unknown,
  ): Promise<unknown>;
}

/** One `Promise.all`. */
export interface Fork {
  hasRejected: boolean;
  /** The cleanup steps that the handler has called because of its error. */
  readonly cleanups: string[];
}

/** The forks that enclose a call. A race or `inTurn` hides those around it from the worker. */
export interface Forks {
  readonly all: readonly Fork[];
  readonly visible: readonly Fork[];
}

/** Everything else that a handler uses. */
export interface World {
  /** Performs a step's side effect. @returns whether the outage lasts */
  attempt(name: string, input: number, context: AttemptContext): boolean;
  signal(signal: string, payload: string, afterMs: number): void;
  io(ms: number): Promise<void>;
  limit(work: () => Promise<number>): Promise<number>;
  /** Called for a step that an async function awaits, and that therefore never loses a race. */
  awaits?(name: string): void;
  /** Called before a `run` or a child that is not part of a cleanup. */
  works?(name: string, forks: Forks): void;
  saw(name: string, steps: readonly string[], outcome: string, isPrompt: boolean): void;
}

class StepError extends Error {
  readonly step: string;

  constructor(step: string) {
    super(`${step} has failed`);
    this.step = step;
  }
}

class Declined extends StepError {}
class Busy extends StepError {}
class Bug extends Error {}

const errorClasses: Readonly<Record<ErrorClass, new (step: string) => Error>> = {
  Declined,
  Busy,
  FailTask,
};

export function describeError(error: unknown): string {
  if (error instanceof Declined) return `!Declined ${error.step}`;
  if (error instanceof Busy) return `!Busy ${error.step}`;
  if (error instanceof FailTask) return `!FailTask ${error.message}`;
  if (error instanceof Bug) return "!Bug";
  if (error instanceof TaskFailedError) return `!child ${error.state}`;
  if (String(error).includes("failure of a parallel branch")) return abandoned;
  return error instanceof QuorumQError ? `!${error.code}` : `!${error}`;
}

export const describeValue = (value: unknown): string => String(value ?? "nothing");

/** A handler tells errors apart by their codes, not by their messages. */
export const asCode = (text: string): string => text.replaceAll(abandoned, canceled);

function digest(input: number, given: string): number {
  const text = asCode(given);
  let hash = input;
  for (let i = 0; i < text.length; i++) hash = (hash * 31 + text.charCodeAt(i)) % 1_000_003;
  return hash;
}

interface Scope {
  readonly step: Steps;
  /** What the enclosing `step.loop`s put before a name, and the plain loops after it. */
  readonly prefix: string;
  readonly suffix: string;
  readonly forks: Forks;
  /** The forks whose errors are being handled. */
  readonly undone: readonly Fork[];
}

const topScope = { prefix: "", suffix: "", forks: { all: [], visible: [] }, undone: [] };

/** What a branch returns unless it is a bare call. */
class Output {
  readonly value: number;

  constructor(value: number) {
    this.value = value;
  }
}

const ignore = () => undefined;
const ownName = ({ suffix }: Scope, { id }: { readonly id: number }) => `n${id}${suffix}`;
const fullName = (scope: Scope, node: { readonly id: number }) =>
  scope.prefix + ownName(scope, node);

export class Interpreter {
  private readonly job: Job;
  private readonly world: World;
  /** Whether the SDK probes its branches for a compensation. What they then see is not stored. */
  private isProbed = false;
  private readonly forksByError = new Map<unknown, Fork[]>();

  constructor(job: Job, world: World) {
    this.job = job;
    this.world = world;
  }

  handle(step: Steps): Promise<number> {
    return this.evaluate(this.job.program.body, { ...topScope, step }, this.job.input);
  }

  async hook(step: Steps, state: string): Promise<void> {
    const { hook } = this.job.program;
    if (hook) await this.evaluate(hook, { ...topScope, step }, digest(0, state));
  }

  private async evaluate(node: Node, scope: Scope, input: number): Promise<number> {
    let value = input;
    switch (node.kind) {
      case "seq":
        for (const one of node.nodes) value = await this.evaluate(one, scope, value);
        return value;
      case "if":
        return this.evaluate(node.nodes[input % node.nodes.length] as Node, scope, input);
      case "repeat":
        for (let i = 0; i < node.times; i++)
          value = await this.evaluate(
            node.body,
            { ...scope, suffix: `${scope.suffix}.${i}` },
            value,
          );
        return value;
      case "loop":
        return this.loop(node, scope, input);
      case "try":
        return this.attempt(node, scope, input);
      case "throw":
        throw new Bug("an error outside steps");
      case "io":
        await this.world.io(node.ms ?? 0);
        return node.body ? this.evaluate(node.body, scope, input) : input;
      case "limit":
        return this.world.limit(() => this.evaluate(node.body, scope, input));
      case "ask":
        return this.join(expandAsk(node), scope, input);
      case "chain":
        return (await this.chain(node.nodes, scope, input, ignore)).value;
      case "all":
      case "allSettled":
      case "race":
      case "inTurn":
        return this.join(node, scope, input);
      default:
        return this.receive(fullName(scope, node), this.call(node, scope, input), input, true);
    }
  }

  private call(node: Call, scope: Scope, input: number): Promise<unknown> {
    const name = ownName(scope, node);
    const step = "cleanup" in node && node.cleanup ? scope.step.cleanup : scope.step;
    const timeout = node.ms === undefined ? {} : { timeout: `${node.ms}ms` };
    if (node.kind === "sleep") return step.sleep(name, `${node.ms}ms`);
    if (node.kind === "wait") return step.waitFor(name, { signal: node.signal, ...timeout });
    if (step === scope.step) this.world.works?.(fullName(scope, node), scope.forks);
    else for (const { cleanups } of scope.undone) cleanups.push(fullName(scope, node));
    if (node.kind === "child") {
      const job = {
        path: `${this.job.path}>${fullName(scope, node)}`,
        program: node.program,
        input,
      };
      return step.invoke(queueOf(node.program), job, { name, ...timeout });
    }
    const { maxAttempts = stepAttempts, backoffMs = 0 } = node;
    const work = (context: AttemptContext) =>
      this.work(node, fullName(scope, node), input, context);
    return step.run(name, work, { maxAttempts, backoffSeconds: backoffMs / 1000 });
  }

  private async work(node: Run, name: string, input: number, context: AttemptContext) {
    const isOutage = this.world.attempt(name, input, context);
    if (node.ms) await this.world.io(node.ms);
    if (context.attempt <= (node.fails ?? 0) || (isOutage && node.needsService))
      throw new errorClasses[node.error ?? "Busy"](name);
    if (node.sends) this.world.signal(node.sends.signal, `from ${name}`, node.sends.ms);
    return `${name} of ${input}`;
  }

  private describe(error: unknown): string {
    this.isProbed ||= String(error).includes("has failed in another branch");
    return describeError(error);
  }

  private record(...event: Parameters<World["saw"]>): void {
    if (!this.isProbed) this.world.saw(...event);
  }

  private saw(name: string, outcome: string, isPrompt: boolean): string {
    this.record(name, [name], outcome, isPrompt);
    return outcome;
  }

  private async receive(name: string, call: Promise<unknown>, input: number, isPrompt: boolean) {
    this.world.awaits?.(name);
    try {
      return digest(input, this.saw(name, describeValue(await call), isPrompt));
    } catch (error) {
      this.saw(name, this.describe(error), isPrompt);
      throw error;
    }
  }

  private async attempt(node: Try, scope: Scope, input: number): Promise<number> {
    let value = input;
    let after = scope;
    try {
      value = await this.evaluate(node.body, scope, input);
    } catch (error) {
      after = { ...scope, undone: [...scope.undone, ...(this.forksByError.get(error) ?? [])] };
      value = digest(input, this.describe(error));
      if (!node.catch || (node.only && !(error instanceof errorClasses[node.only]))) throw error;
      value = await this.evaluate(node.catch, after, value);
      if (node.rethrows) throw error;
    } finally {
      if (node.finally) value = await this.evaluate(node.finally, after, value);
    }
    return value;
  }

  private async loop(node: Extract<Node, { times: number }>, scope: Scope, input: number) {
    const name = fullName(scope, node);
    const body = async (state: number, { step, round, done }: Round) => {
      const inner = { ...scope, step, prefix: `${name}/${round}/`, suffix: "" };
      const next = await this.evaluate(node.body, inner, state);
      return round + 1 < node.times ? next : done(next);
    };
    return this.receive(name, scope.step.loop(ownName(scope, node), input, body), input, false);
  }

  private chain(calls: readonly Call[], scope: Scope, input: number, onError: () => void) {
    const [first, ...rest] = calls as readonly [Call, ...Call[]];
    const name = fullName(scope, first);
    const next = (value: unknown): Output | Promise<Output> => {
      const output = digest(input, this.saw(name, describeValue(value), false));
      return rest.length > 0 ? this.chain(rest, scope, output, onError) : new Output(output);
    };
    return this.call(first, scope, input).then(next, (error: unknown) => {
      this.saw(name, this.describe(error), false);
      onError();
      throw error;
    });
  }

  /** Nothing but the combinator subscribes to a bare call, so its outcome is recorded afterwards. */
  private async join(node: Join, outer: Scope, input: number): Promise<number> {
    const fork: Fork = { hasRejected: false, cleanups: [] };
    const own = node.kind === "all" ? [fork] : [];
    const hides = node.kind === "race" || node.kind === "inTurn";
    const { all, visible } = outer.forks;
    const forks = { all: [...all, ...own], visible: hides ? [] : [...visible, ...own] };
    const scope = { ...outer, forks };
    let hasBranchFailed = false;
    const onError = () => {
      hasBranchFailed = true;
    };
    const branch = async (one: Node) => {
      try {
        return new Output(await this.evaluate(one, scope, input));
      } catch (error) {
        onError();
        throw error;
      }
    };
    const names = node.nodes.map((one) => (isCall(one) ? fullName(scope, one) : null));
    const started = node.nodes.map((one) => {
      if (isCall(one)) return this.call(one, scope, input);
      return one.kind === "chain" ? this.chain(one.nodes, scope, input, onError) : branch(one);
    });
    if (node.kind === "inTurn") return this.awaitInTurn(started, names, input);
    const sawOne = (outcome: string) => {
      const bare = names.filter((name) => name !== null);
      this.record(fullName(scope, node), bare, outcome, node.kind === "race");
      return outcome;
    };
    const textOf = (value: unknown) => describeValue(value instanceof Output ? value.value : value);
    let outcomes: string[];
    try {
      if (node.kind === "race") {
        const first = await Promise.race(started);
        return digest(input, first instanceof Output ? textOf(first) : sawOne(textOf(first)));
      }
      outcomes =
        node.kind === "all"
          ? (await Promise.all(started)).map(textOf)
          : (await Promise.allSettled(started)).map((one) =>
              one.status === "fulfilled" ? textOf(one.value) : this.describe(one.reason),
            );
    } catch (error) {
      fork.hasRejected = true;
      this.forksByError.set(error, [...(this.forksByError.get(error) ?? []), fork]);
      if (!hasBranchFailed) sawOne(this.describe(error));
      throw error;
    }
    for (const [i, name] of names.entries()) if (name) this.saw(name, outcomes[i] as string, false);
    return digest(input, outcomes.join());
  }

  private async awaitInTurn(
    started: readonly Promise<unknown>[],
    names: readonly (string | null)[],
    input: number,
  ): Promise<number> {
    for (const [i, one] of started.entries()) if (names[i] === null) one.catch(ignore);
    let value = input;
    for (const [i, one] of started.entries()) {
      const name = names[i];
      value = name
        ? await this.receive(name, one, value, false)
        : digest(value, describeValue(((await one) as Output).value));
    }
    return value;
  }
}
