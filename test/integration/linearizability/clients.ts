/**
 * Clients that race for a few tasks and elections over HTTP, and record every request once. Each
 * task has its own queue, so that a claim without a response still belongs to one subject.
 */
import { setTimeout as sleep } from "node:timers/promises";
import type { Dice } from "../chaos/plan.ts";
import type { Recorder } from "../chaos/recorder.ts";

type Settle = "heartbeat" | "nack" | "abandon" | "complete";
type Kind = "create" | "read" | "claim" | Settle | "campaign" | "resign" | "observe";

/** The parts of a request or response that the models in checker/model.go know. */
interface Fields {
  readonly id?: string | undefined;
  readonly state?: string | undefined;
  readonly attempts?: number | undefined;
  /** The holder of an election; in a request, the candidate. */
  readonly holder?: string | undefined;
  readonly token?: number | undefined;
  /** A task's payload or result, or an election's value. */
  readonly value?: string | undefined;
  readonly leaseUs?: number;
}

export interface Operation {
  /** The task's idempotency key, or the election's name. Each is checked on its own. */
  readonly subject: string;
  readonly client: number;
  readonly kind: Kind;
  readonly startUs: number;
  readonly endUs: number;
  readonly request: Fields;
  /** `ok`, `unknown`, or a definite outcome such as `duplicate` and `lease_lost`. */
  readonly outcome: string;
  readonly response: Fields;
}

interface Subject {
  readonly name: string;
  readonly isTask: boolean;
  operationsLeft: number;
  unknowns: number;
  /** Whether writes wait for a first read, which would otherwise rarely precede the create. */
  awaitsRead: boolean;
  /** What the clients have seen so far, the newest last. */
  id?: string | undefined;
  readonly tokens: number[];
  readonly holders: string[];
}

interface Call {
  readonly kind: Kind;
  readonly path: string;
  /** Absent for a read. */
  readonly body?: object;
  readonly request?: Fields;
}

interface Body extends Fields {
  readonly code?: string;
  readonly payload?: string;
  readonly duplicate?: boolean;
  readonly leaseToken?: string;
  readonly elections?: readonly Body[];
  readonly isHolder?: boolean;
  readonly resigned?: number;
}

type Result = Pick<Operation, "outcome" | "response">;

/** Shorter than most faults, so that leases expire during them. */
const leaseSeconds = 2;
const leaseUs = leaseSeconds * 1e6;
/** Shorter than most pauses, so that a node that resumes finds recent requests too. */
const requestMs = 1_500;
/** A subject is replaced after this many unknown outcomes, each of which can double the search. */
const unknownsMax = 4;
/** A task is completed only in its last operations, because nothing changes afterwards. */
const lastOperations = 15;
/** The errors which promise that the request has changed nothing. */
const rejections = ["no_leader", "not_leader", "overloaded", "draining", "timeout"];
/** The errors that depend on the subject's state. */
const refusals = ["not_found", "idempotency_conflict", "lease_lost"];
const unknown: Result = { outcome: "unknown", response: {} };

export class Clients {
  readonly history: Operation[] = [];
  private readonly recorder: Recorder;
  private readonly dice: Dice;
  private readonly subjects: Subject[] = [];
  private readonly active: Subject[];
  private nextValue = 0;

  constructor(recorder: Recorder, dice: Dice) {
    this.recorder = recorder;
    this.dice = dice;
    this.active = Array.from({ length: 8 }, (_, i) => this.newSubject(i < 6));
  }

  /**
   * Runs four clients per node until `signal` aborts. One of them only reads, so that a node
   * whose writes hang is still asked.
   */
  async run(urls: readonly string[], signal: AbortSignal): Promise<void> {
    const loop = async (url: string, client: number, onlyReads: boolean) => {
      while (!signal.aborted) {
        const subject = this.pickSubject();
        await this.perform(
          url,
          client,
          subject,
          onlyReads ? this.read(subject) : this.any(subject),
        );
        await sleep(this.dice.between(0, 40));
      }
    };
    await Promise.all(urls.flatMap((url, n) => [0, 1, 2, 3].map((i) => loop(url, 4 * n + i, !i))));
  }

  /** Reads every subject once more, which reveals a write that was lost after its last use. */
  async readAll(urls: readonly string[]): Promise<void> {
    for (const subject of this.subjects) {
      const read = () => this.perform(this.dice.pick(urls), 0, subject, this.read(subject));
      if (!(await this.recorder.eventually(`${subject.name} is read`, read))) return;
    }
  }

  private newSubject(isTask: boolean): Subject {
    const name = `${isTask ? "task" : "election"}-${this.subjects.length}`;
    const operationsLeft = this.dice.between(30, 120);
    const awaitsRead = this.dice.chance(0.4);
    const subject: Subject = {
      name,
      isTask,
      operationsLeft,
      unknowns: 0,
      awaitsRead,
      tokens: [],
      holders: [],
    };
    this.subjects.push(subject);
    return subject;
  }

  private pickSubject(): Subject {
    for (const [i, { operationsLeft, unknowns, isTask }] of this.active.entries()) {
      if (operationsLeft <= 0 || unknowns >= unknownsMax) this.active[i] = this.newSubject(isTask);
    }
    return this.dice.pick(this.active);
  }

  private read({ name, isTask, id }: Subject): Call {
    if (!isTask) return { kind: "observe", path: `/elections/${name}` };
    const byId = id !== undefined && this.dice.chance(0.7);
    return {
      kind: "read",
      path: `/tasks/${byId ? id : `by-idempotency-key?idempotencyKey=${name}`}`,
    };
  }

  private any(subject: Subject): Call {
    const { dice } = this;
    if (subject.awaitsRead || dice.chance(0.15)) return this.read(subject);
    if (!subject.isTask) return this.electionWrite(subject);
    const { name: queue, id, tokens } = subject;
    if (dice.chance(id === undefined ? 0.8 : 0.1)) {
      const value = dice.pick(["a", "b"]);
      const body = { queue, idempotencyKey: queue, payload: value, maxAttempts: 1_000 };
      return { kind: "create", path: "/tasks", body, request: { value } };
    }
    if (tokens.length > 0 && dice.chance(0.6)) return this.settle(subject);
    const body = { queues: [queue], leaseSeconds };
    return { kind: "claim", path: "/tasks/claim", body, request: { leaseUs } };
  }

  private settle({ id, tokens, operationsLeft }: Subject): Call {
    const token = this.mostlyNewest(tokens);
    const leaseToken = String(token);
    if (operationsLeft < lastOperations) {
      const value = this.dice.pick(["r", "s"]);
      const body = { leaseToken, state: "completed", result: value };
      return { kind: "complete", path: `/tasks/${id}/result`, body, request: { token, value } };
    }
    const kind = this.dice.pick(["heartbeat", "nack", "abandon"] as const);
    const more = {
      heartbeat: { extendSeconds: leaseSeconds },
      nack: { delaySeconds: 0 },
      abandon: {},
    };
    const body = { leaseToken, ...more[kind] };
    return { kind, path: `/tasks/${id}/${kind}`, body, request: { token, leaseUs } };
  }

  private electionWrite({ name: election, holders }: Subject): Call {
    const value = `v${this.nextValue++}`;
    const isKnown = holders.length > 0 && this.dice.chance(0.65);
    const candidate = isKnown ? this.mostlyNewest(holders) : `candidate-${value}`;
    if (isKnown && this.dice.chance(0.4)) {
      const body = { elections: [{ election, candidate }] };
      return { kind: "resign", path: "/elections/resign", body, request: { holder: candidate } };
    }
    const body = { elections: [{ election, candidate, value, ttlSeconds: leaseSeconds }] };
    const request = { holder: candidate, value, leaseUs };
    return { kind: "campaign", path: "/elections/campaign", body, request };
  }

  private mostlyNewest<T>(seen: readonly T[]): T {
    return this.dice.pick(seen.slice(this.dice.chance(0.6) ? -1 : -3));
  }

  /** Sends a request and records it, unless it certainly had no effect. @returns whether it did */
  private async perform(url: string, client: number, subject: Subject, call: Call) {
    const { kind, request = {} } = call;
    const startUs = Math.floor(this.recorder.now() * 1000);
    const result = await this.send(url, call);
    const endUs = Math.ceil(this.recorder.now() * 1000);
    if (result === null || (result === unknown && !call.body)) return false;
    this.history.push({ subject: subject.name, client, kind, startUs, endUs, request, ...result });
    subject.operationsLeft--;
    subject.awaitsRead = false;
    if (result === unknown) subject.unknowns++;
    const { id, token, holder } = result.response;
    subject.id ??= id;
    if (kind === "claim" && token) subject.tokens.push(token);
    if (holder && !subject.holders.includes(holder)) subject.holders.push(holder);
    return true;
  }

  /** Returns null if the request was rejected, or was never sent. */
  private async send(url: string, { kind, path, body }: Call): Promise<Result | null> {
    const headers = { "content-type": "application/json" };
    let text: string;
    try {
      const response = await fetch(`${url}/v1${path}`, {
        ...(body && { method: "POST", headers, body: JSON.stringify(body) }),
        signal: AbortSignal.timeout(requestMs),
      });
      text = await response.text();
    } catch (error) {
      const { code, message } = ((error as Error).cause ?? {}) as NodeJS.ErrnoException;
      return code === "ECONNREFUSED" || message === "redirect count exceeded" ? null : unknown;
    }
    if (kind === "claim" && text === "") return { outcome: "empty", response: {} };
    const whole = JSON.parse(text) as Body;
    const json = whole.elections?.[0] ?? whole;
    const { code } = json;
    if (code === undefined) return resultOf(kind, json);
    if (rejections.includes(code)) return null;
    if (refusals.includes(code)) return { outcome: code, response: {} };
    if (code !== "unknown_outcome") this.recorder.error(`${path}: ${text}`);
    return unknown;
  }
}

function resultOf(kind: Kind, json: Body): Result {
  if (kind === "resign") return { outcome: json.resigned ? "ok" : "not_holder", response: {} };
  if (kind === "campaign" || kind === "observe") {
    const { holder, token, value, isHolder = true } = json;
    const otherwise = holder ? "not_holder" : "vacant";
    return { outcome: isHolder ? "ok" : otherwise, response: { holder, token, value } };
  }
  const { id, attempts, payload: value, leaseToken = 0 } = json;
  // The model has no backoff, which many abandons in a row cause.
  const state = json.state === "delayed" ? "ready" : json.state;
  const response = { id, state, attempts, value, token: Number(leaseToken) };
  return { outcome: json.duplicate ? "duplicate" : "ok", response };
}
