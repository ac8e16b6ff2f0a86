/** One verdict over everything: all is well, or what is wrong, why, and the next step. */
import { addressOf } from "./address.ts";
import { plural, span } from "./format.ts";
import type { Queue, Unserved } from "./types.ts";

export interface Trouble {
  /** problem: somebody has to act now; notice: worth a look. */
  readonly kind: "problem" | "notice";
  readonly title: string;
  readonly why: string;
  readonly next: { readonly text: string; readonly href: string } | null;
}

export interface Seen {
  /** As the server tells them: "what is wrong: what to do". */
  readonly problems: readonly string[];
  /** Queues that no worker claims from. The problems name them, too. */
  readonly unserved: readonly Unserved[];
  readonly queues: readonly Queue[];
}

/** Ms of waiting from which a queue is behind though its workers work. */
const behindMs = 600_000;
/** Troubles of one kind that are listed one by one. */
const listed = 4;

/** Problems first. */
export function findTroubles({ problems, unserved, queues }: Seen): readonly Trouble[] {
  const cluster = { text: "Look at the cluster", href: addressOf(["cluster"]) };
  const names = unserved.map(({ command }) => `queue ${command}: `);
  const ofCluster = problems
    .filter((text) => !names.some((name) => text.startsWith(name)))
    .map((text): Trouble => {
      // "node n1: slower than the others: look at its CPU": the title includes the node or shard
      const [, title = text, why = ""] =
        /^((?:(?:node|shard) \S+: )?.*?): (.*)$/su.exec(text) ?? [];
      return { kind: "problem", title: capital(title), why: capital(why), next: cluster };
    });
  const idle = new Set(unserved.map(({ command }) => command));
  const ofQueues = [
    ...unserved.map(unservedTrouble),
    ...queues.flatMap((queue) => queueTroubles(queue, idle.has(queue.command))),
  ];
  return [...ofCluster, ...shorten(ofQueues)].sort((a, b) => rank(a) - rank(b));
}

const rank = ({ kind }: Trouble): number => (kind === "problem" ? 0 : 1);

function capital(text: string): string {
  return `${text.charAt(0).toUpperCase()}${text.slice(1)}`;
}

function lookAt(command: string): Trouble["next"] {
  return { text: `Look at ${command}`, href: addressOf(["queues", command]) };
}

function unservedTrouble({ command, ready, ageMs }: Unserved): Trouble {
  const title = `Nobody takes work from ${command}`;
  const why = `${plural(ready, "task")}, the oldest for ${span(ageMs)}. Start a worker for this queue.`;
  return { kind: "problem", title, why, next: lookAt(command) };
}

function queueTroubles(queue: Queue, isUnserved: boolean): Trouble[] {
  const { command, ready, dead, oldestReadyAgeMs } = queue;
  const next = lookAt(command);
  const found: Trouble[] = [];
  if (queue.restsUntil !== undefined) {
    const why = "Too many tasks failed in a row. One is tried when the rest is over.";
    found.push({ kind: "problem", title: `${command} rests after failures`, why, next });
  } else if (queue.paused && ready > 0) {
    const why = `${plural(ready, "task")} ${ready === 1 ? "waits" : "wait"} until somebody resumes it.`;
    found.push({ kind: "notice", title: `${command} is paused`, why, next });
  } else if (!isUnserved && oldestReadyAgeMs > behindMs) {
    const why = `The oldest task waits for ${span(oldestReadyAgeMs)}. More workers would help.`;
    found.push({ kind: "notice", title: `${command} is behind`, why, next });
  }
  if (dead > 0) {
    const href = addressOf(["tasks"], { queue: command, state: "dead" });
    const title = `${plural(dead, "dead task")} in ${command}`;
    const why = "They used up their attempts. Fix the cause, then run them again.";
    found.push({ kind: "notice", title, why, next: { text: "See why", href } });
  }
  return found;
}

/** A thousand queues with a dead task each are one line, and not a thousand. */
function shorten(troubles: readonly Trouble[]): readonly Trouble[] {
  return (["problem", "notice"] as const).flatMap((kind) => {
    const all = troubles.filter((one) => one.kind === kind);
    if (all.length <= listed) return all;
    const title = `${all.length - listed + 1} more queues need a look`;
    const next = { text: "All queues", href: addressOf(["queues"]) };
    return [...all.slice(0, listed - 1), { kind, title, why: "", next }];
  });
}
