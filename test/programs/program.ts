/** Programs are JSON trees, which `interpreter.ts` and the Python client's tests run as handlers. */

export type ErrorClass = "Declined" | "Busy" | "FailTask";

export interface Run {
  readonly kind: "run";
  readonly id: number;
  readonly cleanup?: boolean;
  /** How long an attempt takes. */
  readonly ms?: number;
  /** The number of attempts that fail. */
  readonly fails?: number;
  /** Whether every attempt fails during the outage. */
  readonly needsService?: boolean;
  /** Default: `Busy`. */
  readonly error?: ErrorClass;
  /** Default: `stepAttempts`. */
  readonly maxAttempts?: number;
  readonly backoffMs?: number;
  /** A signal that the task receives this long after the step has succeeded. */
  readonly sends?: { readonly signal: string; readonly ms: number };
}

export const stepAttempts = 3;

/** A node that is one call of `step`. A wait's or a child's `ms` is its timeout. */
export type Call =
  | Run
  | { readonly kind: "sleep"; readonly id: number; readonly ms: number; readonly cleanup?: boolean }
  | { readonly kind: "wait"; readonly id: number; readonly signal: string; readonly ms?: number }
  | {
      readonly kind: "child";
      readonly id: number;
      readonly program: Program;
      readonly ms?: number;
    };

/**
 * Starts its branches at once. A call is passed to the combinator as it is, a chain is built with `then`,
 * and any other branch is an async function. `inTurn` awaits one after the other.
 */
export interface Join {
  readonly kind: "all" | "allSettled" | "race" | "inTurn";
  readonly id: number;
  readonly nodes: readonly Node[];
}

export interface Try {
  readonly kind: "try";
  readonly body: Node;
  readonly catch?: Node;
  /** The class that is caught. Default: all errors. */
  readonly only?: ErrorClass;
  readonly rethrows?: boolean;
  readonly finally?: Node;
}

export type Node =
  | Call
  | Join
  | Try
  /** `if` runs one of its nodes, which depends on all that the handler has seen. */
  | { readonly kind: "seq" | "if"; readonly nodes: readonly Node[] }
  | { readonly kind: "chain"; readonly nodes: readonly Call[] }
  /** A plain loop, and `step.loop`. */
  | {
      readonly kind: "repeat" | "loop";
      readonly id: number;
      readonly times: number;
      readonly body: Node;
    }
  /** Work outside steps, before an optional call. It takes an iteration of the event loop, or `ms`. */
  | { readonly kind: "io"; readonly ms?: number; readonly body?: Call }
  /** A call that holds a permit of a limiter, which the handlers of its queue share in a process. */
  | { readonly kind: "limit"; readonly body: Call }
  /** Waits without a timeout, beside a step that follows other work and causes the signal. */
  | { readonly kind: "ask"; readonly id: number; readonly ms?: number }
  | { readonly kind: "throw" };

export interface Program {
  readonly body: Node;
  /** Run by both `onCancel` and `onFailure`. */
  readonly hook?: Node;
}

/** The payload of a task. */
export interface Job {
  /** The number of a program, followed by the names of the steps that lead to a child. */
  readonly path: string;
  readonly program: Program;
  readonly input: number;
}

export function isCall(node: Node): node is Call {
  return ["run", "sleep", "wait", "child"].includes(node.kind);
}

/** A task's queue depends on whether its definition has hooks. */
export function queueOf({ hook }: Program): string {
  return hook ? "hooked" : "plain";
}

/** Returns what an `ask` stands for. It uses the next two ids. */
export function expandAsk({ id, ms }: Extract<Node, { kind: "ask" }>): Join {
  const signal = `answer${id}`;
  const question: Run = { kind: "run", id: id + 2, sends: { signal, ms: 10 } };
  const wait: Node = { kind: "seq", nodes: [{ kind: "wait", id: id + 1, signal }] };
  return { kind: "all", id, nodes: [wait, { kind: "io", ...(ms && { ms }), body: question }] };
}
