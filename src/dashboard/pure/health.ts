/** Derives the overall health status: each issue with its cause and the next step. */

import { plural, span } from "./format.ts";
import { routeHref } from "./route.ts";
import type { QueueJson, UnservedQueueJson } from "./types.ts";

export interface HealthIssue {
  /** A problem requires action now; a notice is worth checking. */
  readonly kind: "problem" | "notice";
  readonly title: string;
  readonly why: string;
  readonly next: { readonly text: string; readonly href: string } | null;
}

export interface HealthInput {
  /** The server's messages, in the format "problem: remedy". */
  readonly problems: readonly string[];
  /** Queues that no worker claims from. They also appear in `problems`. */
  readonly unserved: readonly UnservedQueueJson[];
  readonly queues: readonly QueueJson[];
}

/** Age of the oldest ready task at which a queue with workers counts as behind. */
const behindMs = 600_000;
/** Maximum issues of one kind that are listed individually. */
const listed = 4;

/** Returns the issues, problems first. */
export function findHealthIssues({
  problems,
  unserved,
  queues,
}: HealthInput): readonly HealthIssue[] {
  const idle = new Set(unserved.map(({ queue }) => queue));
  const ofServer = problems.flatMap((text) => serverIssues(text, idle));
  const ofQueues = [
    ...unserved.map(unservedIssue),
    ...queues.flatMap((stats) => queueIssues(stats, idle.has(stats.queue))),
  ];
  return [...ofServer, ...shorten(ofQueues)].sort((a, b) => rank(a) - rank(b));
}

/** @param idle - the queues without workers, for which the dashboard has its own text */
function serverIssues(text: string, idle: ReadonlySet<string>): HealthIssue[] {
  // In "node n1: problem: remedy", the title includes the node, shard or queue.
  const [, title = text, why = ""] =
    /^((?:(?:node|shard|queue) \S+: )?.*?): (.*)$/su.exec(text) ?? [];
  const [, queue, problem = ""] = /^queue (\S+): (.*)/su.exec(title) ?? [];
  const issue = { kind: "problem", title: capital(title), why: capital(why) } as const;
  if (queue === undefined) {
    const page = text.startsWith("webhooks ") ? "webhooks" : "cluster";
    return [{ ...issue, next: { text: `View the ${page}`, href: routeHref([page]) } }];
  }
  if (/\bfail/u.test(problem)) return [{ ...issue, next: errorsLink(queue) }];
  return idle.has(queue) && /\bwait/u.test(problem) ? [] : [{ ...issue, next: queueLink(queue) }];
}

const rank = ({ kind }: HealthIssue): number => (kind === "problem" ? 0 : 1);

function capital(text: string): string {
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}`;
}

function queueLink(queue: string): HealthIssue["next"] {
  return { text: `View ${queue}`, href: routeHref(["queues", queue]) };
}

function errorsLink(queue: string): HealthIssue["next"] {
  return { text: "See why", href: routeHref(["errors"], { queue }) };
}

function unservedIssue({ queue, ready, ageMs }: UnservedQueueJson): HealthIssue {
  const title = `No worker is claiming from ${queue}`;
  const why = `${plural(ready, "task")}, the oldest for ${span(ageMs)}. Start a worker for this queue.`;
  return { kind: "problem", title, why, next: queueLink(queue) };
}

function queueIssues(stats: QueueJson, isUnserved: boolean): HealthIssue[] {
  const { queue, ready, failed, oldestReadyAgeMs } = stats;
  const next = queueLink(queue);
  const found: HealthIssue[] = [];
  if (stats.breakerOpenUntil !== undefined) {
    const why =
      "Too many consecutive tasks failed. One task is tried when the breaker becomes half-open.";
    found.push({
      kind: "problem",
      title: `The circuit breaker of ${queue} is open`,
      why,
      next: errorsLink(queue),
    });
  } else if (stats.paused && ready > 0) {
    const why = `${plural(ready, "task")} ${ready === 1 ? "waits" : "wait"} until it is resumed.`;
    found.push({ kind: "notice", title: `${queue} is paused`, why, next });
  } else if (!isUnserved && oldestReadyAgeMs > behindMs) {
    const why = `The oldest task has waited for ${span(oldestReadyAgeMs)}. More workers would help.`;
    found.push({ kind: "notice", title: `${queue} is behind`, why, next });
  }
  if (failed > 0) {
    const title = `${plural(failed, "failed task")} in ${queue}`;
    const why = "Fix the cause, then retry them.";
    found.push({ kind: "notice", title, why, next: errorsLink(queue) });
  }
  return found;
}

/** Collapses the issues beyond `listed` into one line. */
function shorten(healthIssues: readonly HealthIssue[]): readonly HealthIssue[] {
  return (["problem", "notice"] as const).flatMap((kind) => {
    const all = healthIssues.filter((one) => one.kind === kind);
    if (all.length <= listed) return all;
    const title = `${all.length - listed + 1} more queues need attention`;
    const next = { text: "All queues", href: routeHref(["queues"]) };
    return [...all.slice(0, listed - 1), { kind, title, why: "", next }];
  });
}
