/** The environment that the clients of a run share: services, pending requests and checkers. */
import { shardOfTaskId } from "../../src/common/base/task/id.ts";
import type { Settings } from "../../src/engine/queue/command.ts";
import type { LimitService } from "../../src/server/features/limits/service.ts";
import type { Admin } from "../../src/server/router/admin/admin.ts";
import type { BulkActions } from "../../src/server/router/admin/bulk-actions.ts";
import type { Router } from "../../src/server/router/router.ts";
import type { History } from "./checkers/history.ts";
import type { ShardOracle } from "./checkers/shard-oracle.ts";
import type { VirtualTime } from "./clock.ts";
import { Stream } from "./random.ts";
import { must } from "./violation.ts";

/** Behaviour of the clients in a run. */
export interface ClientScenario {
  readonly seed: number;
  readonly settings: Settings;
  /** Mean virtual ms between the operations of each client. */
  readonly clientEveryMs: number;
  readonly producers: number;
  readonly workers: number;
  readonly queues: readonly string[];
  readonly tenants: readonly string[];
  /** Fraction of responses that are lost. */
  readonly responseLoss: number;
  readonly payloadBytes: number;
  /** Maximum number of tasks in a block. */
  readonly blockTasks: number;
  /** Client request timeout, in virtual ms. */
  readonly timeoutMs: number;
  /** Whether operators retry, purge and pause. */
  readonly actions: boolean;
  /** Whether an acknowledged operation survives every crash. */
  readonly isDurable: boolean;
}

/** A process that accepts requests. */
export interface Service {
  readonly name: string;
  readonly router: Router;
  readonly admin: Admin;
  readonly limits: LimitService;
  readonly many: BulkActions;
  readonly isAlive: boolean;
  wallMs(): number;
  /** Returns whether the service's reads reflect every entry that `oracle` has applied. */
  isUpToDate(oracle: ShardOracle): boolean;
}

/** A client request, which gets one response or is lost when its process exits. */
export class Request {
  readonly what: string;
  readonly service: Service;
  private readonly env: Environment;
  private readonly onLost: () => void;
  private state: "open" | "timedOut" | "responded" | "lost" = "open";

  constructor(env: Environment, what: string, service: Service, onLost: () => void) {
    this.env = env;
    this.what = what;
    this.service = service;
    this.onLost = onLost;
  }

  /**
   * Delivers the service's response.
   * @param record - reports the response to the checkers; always called
   * @param react - the client's handler; called unless the response is lost
   */
  respond(record: () => void, react: () => void): void {
    this.env.guard(() => this.onResponse(record, react));
  }

  private onResponse(record: () => void, react: () => void): void {
    must(this.state !== "responded", "one response per request", this.what);
    // A response from a process that has exited reaches no client.
    if (this.state === "lost" || !this.service.isAlive) return;
    const { env } = this;
    const hasTimedOut = this.state === "timedOut";
    this.state = "responded";
    env.open.delete(this);
    if (!hasTimedOut) env.responses++;
    record();
    if (!hasTimedOut) env.time.after(0, env.isResponseLost() ? this.onLost : react);
  }

  /** Marks the request as lost because its process exited. */
  lost(): void {
    if (this.state === "open") this.onLost();
    this.state = "lost";
  }

  /** Times the request out. */
  timeOut(): void {
    if (this.state !== "open") return;
    this.state = "timedOut";
    this.onLost();
  }

  /**
   * Withdraws the request, so that no response follows.
   * @returns false if it is no longer pending
   */
  withdraw(): boolean {
    if (!this.env.open.delete(this)) return false;
    this.lost();
    return true;
  }
}

export interface EnvironmentOptions {
  readonly scenario: ClientScenario;
  readonly time: VirtualTime;
  readonly history: History;
  readonly trace: (line: string) => void;
}

export abstract class Environment {
  readonly scenario: ClientScenario;
  readonly time: VirtualTime;
  readonly history: History;
  readonly trace: (line: string) => void;
  /** Pending requests to live processes. */
  readonly open = new Set<Request>();
  /**
   * Whether the drain phase has begun: clients create no more tasks and finish the existing ones.
   */
  draining = false;
  over = false;
  responses = 0;
  /** Worker ids of claims and settles that definitely failed. Settles include their shard. */
  readonly rejectedWorkers = new Set<string>();
  /** One oracle per shard. */
  abstract readonly oracles: readonly ShardOracle[];
  private readonly lossRandom: Stream;
  private ops = 0;

  constructor({ scenario, time, history, trace }: EnvironmentOptions) {
    this.scenario = scenario;
    this.time = time;
    this.history = history;
    this.trace = trace;
    this.lossRandom = new Stream(scenario.seed, "answers");
  }

  /**
   * Returns a service that currently accepts requests, if any.
   * @param hint - name of the preferred service
   */
  abstract service(random: Stream, hint?: string): Service | null;

  /** Checks a response, either immediately or once the entries it depends on are durable. */
  abstract acknowledged(service: Service, check: () => void): void;

  /** Runs an action that may find a violation. */
  abstract guard(action: () => void): void;

  oracleOf(id: Uint8Array, at = 0): ShardOracle {
    return this.oracles[shardOfTaskId(id, at, this.oracles.length)] as ShardOracle;
  }

  stream(concern: string): Stream {
    return new Stream(this.scenario.seed, concern);
  }

  nextOp(): number {
    return ++this.ops;
  }

  /** Starts a client timer, which does not fire once the run is over. */
  after(ms: number, callback: () => void): void {
    this.time.after(ms * 1000, () => {
      if (!this.over) this.guard(callback);
    });
  }

  /**
   * Registers a request.
   * @param onLost - called if the outcome remains unknown
   * @param waitMs - how long the service may wait before it responds
   */
  request(what: string, service: Service, onLost: () => void, waitMs = 0): Request {
    const request = new Request(this, what, service, onLost);
    this.open.add(request);
    const { timeoutMs } = this.scenario;
    if (Number.isFinite(timeoutMs)) {
      this.time.after((waitMs + timeoutMs) * 1000, () => request.timeOut());
    }
    return request;
  }

  isResponseLost(): boolean {
    return !this.draining && this.lossRandom.chance(this.scenario.responseLoss);
  }

  /** Drops the pending requests of a process that exited. */
  serviceExited(service: Service): void {
    for (const request of this.open) {
      if (request.service !== service) continue;
      this.open.delete(request);
      this.time.after(0, () => request.lost());
    }
  }
}
