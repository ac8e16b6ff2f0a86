/** Sends the HTTP requests of a chaos run, and records them in its history. */
import { setTimeout as sleep } from "node:timers/promises";
import {
  type Attempt,
  type Delivery,
  emptyHistory,
  leaseMs,
  type NewTask,
  type Outcome,
  runName,
  type Settle,
  type StoredTask,
} from "./history.ts";
import type { Dice } from "./plan.ts";

/** The errors that faults and races explain, and what each promises. */
const expectedErrors: Readonly<Record<string, Outcome>> = {
  no_leader: "rejected",
  not_leader: "rejected",
  overloaded: "rejected",
  draining: "rejected",
  upgrading: "rejected",
  timeout: "rejected",
  lease_lost: "rejected",
  not_found: "rejected",
  already_settled: "rejected",
  precondition_failed: "rejected",
  batch_closed: "rejected",
  unknown_outcome: "unknown",
};
/** Longer than the longest wait of a claim. */
const requestMs = 40_000;
/**
 * The deadline for anything that must happen while there is no fault, ms. The slowest is a webhook
 * call whose node was killed, which is repeated when its lease of two minutes expires.
 */
const livenessMs = 180_000;
const pollMs = 200;

export interface TaskJson {
  readonly id: string;
  readonly queue: string;
  readonly payload: unknown;
  readonly state: string;
  readonly createdAt: string;
  readonly leaseToken?: string;
  readonly schedule?: string;
  readonly scheduledAt?: string;
  readonly duplicate?: boolean;
  readonly outcome?: string;
}

export interface Reply<Body> extends Attempt {
  /** Null unless the request succeeded and the response has a body. */
  readonly body: Body | null;
}

export function storedTask(task: TaskJson): StoredTask {
  const { id, queue, state, schedule, scheduledAt = "" } = task;
  if (schedule) return { id, queue, name: runName(schedule, Date.parse(scheduledAt)), state };
  const [name = "", version] = String(task.payload).split("#");
  return { id, queue, name, state, version: version ? Number(version) : undefined };
}

export class Recorder {
  private readonly zeroMs = performance.now();
  readonly history = emptyHistory(Date.now());
  /** The base URLs of the nodes. */
  urls: readonly string[] = [];
  private readonly dice: Dice;

  constructor(dice: Dice) {
    this.dice = dice;
  }

  now(): number {
    return performance.now() - this.zeroMs;
  }

  error(text: string): void {
    this.history.errors.push(`at ${Math.round(this.now())} ms: ${text}`);
  }

  /** Polls a condition. @returns false after the deadline, which is recorded as an error */
  async eventually(what: string, holds: () => boolean | Promise<boolean>): Promise<boolean> {
    const deadlineMs = this.now() + livenessMs;
    while (!(await holds())) {
      if (this.now() > deadlineMs) {
        this.error(`not within ${livenessMs} ms: ${what}`);
        return false;
      }
      await sleep(pollMs);
    }
    return true;
  }

  /** Sends a request once, to a random node. Never rejects. @param route - such as `GET /tasks` */
  async send<Body>(route: string, body?: object): Promise<Reply<Body>> {
    const [method = "", path] = route.split(" ");
    const startMs = this.now();
    try {
      const response = await fetch(`${this.dice.pick(this.urls)}/v1${path}`, {
        method,
        headers: {
          ...(body && { "content-type": "application/json" }),
        },
        ...(body && {
          body: JSON.stringify(body),
        }),
        signal: AbortSignal.timeout(requestMs),
      });
      const text = await response.text();
      const json = text === "" ? null : JSON.parse(text);
      const span = { startMs, endMs: this.now() };
      if (response.ok) return { ...span, outcome: "ok", body: json };
      return { ...span, ...this.failure(route, json), body: null };
    } catch {
      return { startMs, endMs: this.now(), outcome: "unknown", code: "no response", body: null };
    }
  }

  /** Classifies the error of a request, or of one item of a batch. */
  failure(route: string, error: { readonly code?: string }): Pick<Attempt, "outcome" | "code"> {
    const outcome = expectedErrors[error.code ?? ""];
    if (outcome === undefined) this.error(`${route}: ${JSON.stringify(error)}`);
    return { outcome: outcome ?? "unknown", code: error.code };
  }

  /** Records an attempt to create a task. @param json - the task in the response */
  created(task: NewTask, { startMs, endMs, outcome, code }: Attempt, json?: TaskJson | null): void {
    const isNew = json && !json.duplicate;
    const stampMs = isNew ? Date.parse(json.createdAt) - this.history.originMs : undefined;
    this.history.creates.push({ ...task, startMs, endMs, outcome, code, id: json?.id, stampMs });
  }

  /** Creates a task with one request. @param fields - further fields of the request */
  async create(task: NewTask, fields: object = {}): Promise<Reply<TaskJson>> {
    const reply = await this.send<TaskJson>("POST /tasks", { ...requestOf(task), ...fields });
    this.created(task, reply, reply.body);
    return reply;
  }

  async claim(queues: readonly string[], waitSeconds: number): Promise<Reply<Delivery>> {
    const request = { queues, waitSeconds, leaseSeconds: leaseMs / 1000 };
    const reply = await this.send<TaskJson>("POST /tasks/claim", request);
    if (reply.body === null) return { ...reply, body: null };
    const { startMs, endMs, body } = reply;
    const { id, queue, name, version } = storedTask(body);
    const token = Number(body.leaseToken);
    const delivery = { id, queue, name, version, token, startMs, endMs, settles: [] };
    this.history.deliveries.push(delivery);
    return { ...reply, body: delivery };
  }

  /** Sends a settle once. If it fails, the lease expires. */
  async settle({ id, token, settles }: Delivery, action: Settle["action"]): Promise<void> {
    const leaseToken = String(token);
    const end =
      action === "fail"
        ? { state: "failed", error: "planned" }
        : { state: "completed", result: {} };
    const { startMs, endMs, outcome, code } = await (action === "nack"
      ? this.send(`POST /tasks/${id}/nack`, { leaseToken })
      : this.send(`POST /tasks/${id}/result`, { leaseToken, ...end }));
    settles.push({ action, startMs, endMs, outcome, code });
  }
}

/** The fields of a create request. */
export function requestOf({ queue, name, key, delayMs }: NewTask): object {
  return { queue, payload: name, fairnessKey: key, delaySeconds: delayMs && delayMs / 1000 };
}
