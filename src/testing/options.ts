/** The options of a test server. */

import { isDate } from "node:util/types";
import {
  type Client,
  type ClientOptions,
  type Database,
  QuorumQError,
  type TaskDefinition,
  type TaskState,
} from "../clients/typescript/index.ts";
import { type Duration, durationRule, parseDuration } from "../common/base/task/duration.ts";

/** The groups of settings that make sense without a disk, sockets and other nodes. */
const settingGroups = ["defaults", "retention", "limits", "tenants", "webhooks"] as const;

export interface TestServerOptions {
  /**
   * The definitions whose handlers the server runs, and only within `drain` and `advance`. Tasks of
   * other queues wait for the application's own workers.
   */
  readonly tasks?: readonly TaskDefinition[] | undefined;
  /** How many of these handlers may run at once. Defaults to 10. */
  readonly concurrency?: number | undefined;
  /** The server's time at the start: a `Date`, an RFC 3339 string, or ms. Defaults to now. */
  readonly startAt?: Date | string | number | undefined;
  /** The settings of queues, by name, as for `client.queues.set`. */
  readonly queues?: Readonly<Record<string, Parameters<Client["queues"]["set"]>[1]>> | undefined;
  /**
   * The server's settings, as in its configuration file. The retention defaults to ten years.
   * @example { defaults: { maxAttempts: 3 }, retention: { doneSeconds: "30d" } }
   */
  readonly settings?:
    | { readonly [Group in (typeof settingGroups)[number]]?: Readonly<Record<string, unknown>> }
    | undefined;
  /** Receives the log of the server's client and worker. By default, nothing is printed. */
  readonly logger?: ClientOptions["logger"];
  /** The middleware of the server's client and worker. */
  readonly middleware?: ClientOptions["middleware"];
  /** Their codec. */
  readonly codec?: ClientOptions["codec"];
  /**
   * A pool of a PostgreSQL database. The server creates or empties its outbox, and relays the committed
   * rows whenever it drains, or a handle needs its task.
   */
  readonly outbox?: Database | undefined;
  /**
   * The approximate length of a chain of tasks that create each other at one instant, beyond which
   * `drain` and `advance` fail. They also fail after 100 times as many new tasks. Defaults to 1,000.
   */
  readonly maxChainLength?: number | undefined;
  /**
   * The real time after which `advance` lets a running handler reach its time limit, and after which
   * a wait for a result that cannot come fails. Defaults to 2 s.
   */
  readonly idleSeconds?: Duration | undefined;
}

/** The names of all options. The compiler reports any that is missing. */
export const testServerOptionNames = Object.keys({
  tasks: true,
  concurrency: true,
  startAt: true,
  queues: true,
  settings: true,
  logger: true,
  middleware: true,
  codec: true,
  outbox: true,
  maxChainLength: true,
  idleSeconds: true,
} satisfies Record<keyof TestServerOptions, true>);

export function invalidOption(field: string, rule: string): QuorumQError {
  return new QuorumQError("invalid_argument", `${field}: ${rule}`, { field });
}

/** Converts a duration to whole ms. @throws QuorumQError invalid_argument */
export function durationMsOf(field: string, duration: Duration): number {
  const seconds = typeof duration === "string" ? parseDuration(duration) : duration;
  if (typeof seconds !== "number" || !Number.isFinite(seconds) || seconds < 0)
    throw invalidOption(field, `must be ${durationRule}`);
  return Math.round(seconds * 1000);
}

/** Task ids hold their time, which limits the range. */
const years = { first: 1971, last: 2199 };

/** Converts a time to ms since the epoch; null if it is invalid or out of range. */
export function epochMsOf(time: Date | string | number): number | null {
  if (typeof time === "object" && !isDate(time)) return null;
  const date = new Date(time);
  const year = date.getUTCFullYear();
  return year >= years.first && year <= years.last ? date.getTime() : null;
}

export const timeRule = `must be a time (a Date, a text or ms since 1970) in the years ${years.first} to ${years.last}`;

/** @throws QuorumQError invalid_argument */
export function checkSettingGroups(settings: object = {}): void {
  const other = Object.keys(settings).find((name) => !settingGroups.some((one) => one === name));
  if (other !== undefined)
    throw invalidOption(`settings.${other}`, `a test server takes ${settingGroups.join(", ")}`);
}

export interface EnqueuedFilter {
  /** Defaults to all states. */
  readonly state?: TaskState | undefined;
}
