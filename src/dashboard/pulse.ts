/**
 * What every page shows of the whole: the verdict, the queues, the nodes. One loop asks for it, whatever
 * page is open, and keeps what it saw for the charts.
 */
import { computed, effect, signal } from "@preact/signals";
import { afterPaint } from "./after-paint.ts";
import { call, identity, may } from "./api.ts";
import { ApiError } from "./api-error.ts";
import { Samples } from "./pure/samples.ts";
import type { ClusterNode, Finding, Overview, Queue, RaftGroup } from "./pure/types.ts";
import { findTroubles } from "./pure/verdict.ts";

export interface Pulse extends Overview {
  readonly atMs: number;
  /** By name; empty for those who are no admin. */
  readonly list: readonly Queue[];
}

export const pulse = signal<Pulse | null>(null);
/** Why the newest question got no answer; null: it did. */
export const lost = signal<ApiError | null>(null);
export const samples = new Samples();
export const troubles = computed(() => {
  const seen = pulse.value;
  return seen === null ? [] : findTroubles({ ...seen, queues: seen.list });
});

const everyMs = 1_000;
const afterErrorMs = 400;
const pageQueues = 1_000;
/** Pages of queues that are read. */
const maxPages = 20;
/** With more queues than one page has, their list is read less often. */
const longListMs = 10_000;

/** A queue as the newest list has it; null = there is none, or the list is long and may be old. */
export function listedQueue(name: string): Queue | null {
  const list = pulse.value?.list ?? [];
  if (list.length >= pageQueues) return null;
  return list.find(({ command }) => command === name) ?? null;
}

/** All queues, page by page. */
async function readQueues(stop: AbortSignal): Promise<readonly Queue[]> {
  const all: Queue[] = [];
  let cursor: string | undefined;
  for (let page = 0; page < maxPages; page++) {
    const answer = await call<{ queues: Queue[]; cursor?: string }>("admin/queues", {
      query: { limit: pageQueues, cursor },
      signal: stop,
    });
    all.push(...answer.queues);
    cursor = answer.cursor;
    if (cursor === undefined) break;
  }
  return all;
}

/** A list that is long stays as it is for a while. */
let long: { readonly list: readonly Queue[]; readonly untilMs: number } | null = null;

async function readPulse(stop: AbortSignal): Promise<Pulse> {
  if (!may("admin")) return { ...(await readCluster(stop)), atMs: Date.now(), list: [] };
  const kept = long !== null && Date.now() < long.untilMs ? long.list : null;
  const [overview, list] = await Promise.all([
    call<Overview>("admin/overview", { signal: stop }),
    kept ?? readQueues(stop),
  ]);
  const atMs = Date.now();
  if (kept === null) long = list.length < pageQueues ? null : { list, untilMs: atMs + longListMs };
  return { ...overview, atMs, list };
}

/** What those may know who are no admin of queues. */
async function readCluster(stop: AbortSignal): Promise<Overview> {
  const options = { signal: stop };
  const [{ nodes }, { groups }, { findings }] = await Promise.all([
    call<{ nodes: readonly ClusterNode[] }>("cluster/nodes", options),
    call<{ groups: readonly RaftGroup[] }>("raft/status", options),
    call<{ findings: readonly Finding[] }>("../health", options),
  ]);
  const away = nodes.filter(({ reachable }) => !reachable);
  const problems = [
    ...away.map(({ id }) => `node ${id} is not reachable: start it, or replace it`),
    ...findings.map(({ text }) => text),
  ];
  const none = { queues: 0, ready: 0, delayed: 0, leased: 0, dead: 0, failing: [], unserved: [] };
  return {
    ...none,
    createdPerSecond: 0,
    settledPerSecond: 0,
    oldest: null,
    problems,
    nodes,
    groups,
  };
}

function keep({ atMs, list, ...all }: Pulse): void {
  const { createdPerSecond, settledPerSecond, ready, leased, dead, oldest } = all;
  const values = [createdPerSecond, settledPerSecond, ready, leased, dead, oldest?.ageMs ?? 0];
  samples.add("", { atMs, values });
  for (const queue of list) {
    samples.add(`q ${queue.command}`, {
      atMs,
      values: [queue.createdPerSecond, queue.settledPerSecond, queue.ready, queue.leased],
    });
  }
  samples.keepOnly(new Set(["", ...list.map(({ command }) => `q ${command}`)]));
}

const asked = new Set<string>();
const pastRows = 30;

/**
 * Loads the node's samples from before the page was opened, once for each queue. Nodes of older releases have
 * none.
 * @param queue - absent = sums over all queues
 */
export async function loadPast(queue?: string): Promise<void> {
  const name = queue === undefined ? "" : `q ${queue}`;
  if (!may("admin") || asked.has(name)) return;
  asked.add(name);
  try {
    const query = { command: queue };
    const past = await call<{ samples: readonly number[][] }>("admin/history", { query });
    samples.addPast(
      name,
      past.samples.map(([atMs = 0, ...values]) => ({ atMs, values })),
    );
  } catch {
    // without older samples, the charts begin when the page was opened
  }
}

/** As `loadPast`, for a row of a list: a list may have hundreds, and only the first ones load theirs. */
export function loadRowPast(queue: string): void {
  if (asked.size <= pastRows) void loadPast(queue);
}

let askNow = (): void => undefined;

/** Asks at once, as after an action. */
export function refreshPulse(): void {
  askNow();
}

/** Runs until the user signs out. */
function run(stop: AbortSignal): void {
  let timer = 0;
  let isAsking = false;
  const ask = async (): Promise<void> => {
    clearTimeout(timer);
    if (isAsking || document.hidden) return;
    isAsking = true;
    let nextMs = afterErrorMs;
    try {
      const seen = await readPulse(stop);
      keep(seen);
      pulse.value = seen;
      lost.value = null;
      afterPaint(() => void loadPast());
      nextMs = everyMs;
    } catch (thrown) {
      if (stop.aborted) return;
      lost.value = thrown instanceof ApiError ? thrown : new ApiError("internal", 0, `${thrown}`);
    }
    isAsking = false;
    timer = setTimeout(ask, nextMs);
  };
  askNow = () => void ask();
  document.addEventListener("visibilitychange", askNow, { signal: stop });
  stop.addEventListener("abort", () => clearTimeout(timer));
  void ask();
}

/** The next one who signs in may belong to another tenant. */
function forget(): void {
  pulse.value = null;
  long = null;
  asked.clear();
  samples.keepOnly(new Set());
}

export function watchPulse(): void {
  effect(() => {
    if (identity.value === null) return undefined;
    const stop = new AbortController();
    run(stop.signal);
    return () => {
      stop.abort();
      forget();
    };
  });
}
