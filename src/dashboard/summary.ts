/**
 * The cluster summary that all pages share: health, queues and nodes. One loop polls it, whichever
 * page is open, and records samples for the charts.
 */
import { computed, effect, signal } from "@preact/signals";
import { afterPaint } from "./after-paint.ts";
import { call, hasRole, identity } from "./api.ts";
import { ApiError } from "./api-error.ts";
import { findHealthIssues } from "./pure/health.ts";
import { type SampledNumber, Samples, sampledNumbers } from "./pure/samples.ts";
import type {
  ClusterNodeJson,
  HealthWarningJson,
  OverviewJson,
  QueueJson,
  RaftGroupJson,
} from "./pure/types.ts";

export interface Summary extends OverviewJson {
  readonly atMs: number;
  /** Sorted by name; empty without the admin role. */
  readonly list: readonly QueueJson[];
}

export const summary = signal<Summary | null>(null);
/** The error of the last poll; null if it succeeded. */
export const pollError = signal<ApiError | null>(null);
export const samples = new Samples();
export const healthIssues = computed(() => {
  const current = summary.value;
  return current === null ? [] : findHealthIssues({ ...current, queues: current.list });
});

const everyMs = 1_000;
const afterErrorMs = 400;
const pageQueues = 1_000;
/** Maximum pages of queues to read. */
const maxPages = 20;
/** Poll interval of a queue list that is longer than one page. */
const longListMs = 10_000;

/**
 * Returns a queue from the latest list; null if it is absent, or the list is long and may be stale.
 */
export function listedQueue(name: string): QueueJson | null {
  const list = summary.value?.list ?? [];
  if (list.length >= pageQueues) return null;
  return list.find(({ queue }) => queue === name) ?? null;
}

/** Maximum number of queues that a field suggests. */
const suggestedQueues = 200;

/** Returns queue names for autocompletion, without subscribing the caller to the summary. */
export function queueNames(): readonly string[] {
  return (summary.peek()?.list ?? []).slice(0, suggestedQueues).map(({ queue }) => queue);
}

/** All queues, page by page. */
async function readQueues(stop: AbortSignal): Promise<readonly QueueJson[]> {
  const all: QueueJson[] = [];
  let cursor: string | undefined;
  for (let page = 0; page < maxPages; page++) {
    const response = await call<{ queues: QueueJson[]; cursor?: string }>("queues", {
      query: { limit: pageQueues, cursor },
      signal: stop,
    });
    all.push(...response.queues);
    cursor = response.cursor;
    if (cursor === undefined) break;
  }
  return all;
}

/** A long queue list is cached. */
let long: { readonly list: readonly QueueJson[]; readonly untilMs: number } | null = null;

async function readSummary(stop: AbortSignal): Promise<Summary> {
  if (!hasRole("admin")) return { ...(await readCluster(stop)), atMs: Date.now(), list: [] };
  const kept = long !== null && Date.now() < long.untilMs ? long.list : null;
  const [overview, list] = await Promise.all([
    call<OverviewJson>("admin/overview", { signal: stop }),
    kept ?? readQueues(stop),
  ]);
  const atMs = Date.now();
  if (kept === null) long = list.length < pageQueues ? null : { list, untilMs: atMs + longListMs };
  return { ...overview, atMs, list };
}

/** Builds the summary from the routes that need no admin role. */
async function readCluster(stop: AbortSignal): Promise<OverviewJson> {
  const options = { signal: stop };
  const [{ nodes }, { groups }, { warnings }] = await Promise.all([
    call<{ nodes: ClusterNodeJson[] }>("cluster/nodes", options),
    call<{ groups: RaftGroupJson[] }>("raft/status", options),
    call<{ warnings: readonly HealthWarningJson[] }>("health", options),
  ]);
  const unreachable = nodes.filter(({ reachable }) => !reachable);
  const problems = [
    ...unreachable.map(({ id }) => `node ${id} is not reachable: start it, or replace it`),
    ...warnings.map(({ text }) => text),
  ];
  const none = {
    queues: 0,
    ready: 0,
    delayed: 0,
    waiting: 0,
    leased: 0,
    failing: [],
    unserved: [],
  };
  return {
    ...none,
    createdPerSecond: 0,
    settledPerSecond: 0,
    completedPerSecond: 0,
    failedPerSecond: 0,
    completed: 0,
    failed: 0,
    canceled: 0,
    oldest: null,
    problems,
    nodes,
    groups,
  };
}

function recordSamples({ atMs, list, ...all }: Summary): void {
  const add = (name: string, numbers: Readonly<Record<SampledNumber, number>>) =>
    samples.add(name, { atMs, values: sampledNumbers.map((one) => numbers[one]) });
  add("", { ...all, oldestReadyAgeMs: all.oldest?.ageMs ?? 0 });
  for (const stats of list) add(`q ${stats.queue}`, stats);
  samples.keepOnly(new Set(["", ...list.map(({ queue }) => `q ${queue}`)]));
}

const requested = new Set<string>();
const pastRows = 30;

/**
 * Loads the node's samples from before the page was opened, once per queue.
 * @param queue - omitted for the totals of all queues
 */
export async function loadPast(queue?: string): Promise<void> {
  const name = queue === undefined ? "" : `q ${queue}`;
  if (!hasRole("admin") || requested.has(name)) return;
  requested.add(name);
  try {
    const query = { queue };
    const past = await call<{ samples: readonly number[][] }>("admin/history", { query });
    samples.addPast(
      name,
      past.samples.map(([atMs = 0, ...values]) => ({ atMs, values })),
    );
  } catch {
    // without older samples, the charts begin when the page was opened
  }
}

/** Like `loadPast`, but only for the first rows of a list, which may have hundreds. */
export function loadRowPast(queue: string): void {
  if (requested.size <= pastRows) void loadPast(queue);
}

let pollNow = (): void => undefined;

/** Polls immediately, for example after an action. */
export function refreshSummary(): void {
  pollNow();
}

/** Polls until the user signs out. */
function run(stop: AbortSignal): void {
  let timer = 0;
  let isPolling = false;
  const poll = async (): Promise<void> => {
    clearTimeout(timer);
    if (isPolling || document.hidden) return;
    isPolling = true;
    let nextMs = afterErrorMs;
    try {
      const current = await readSummary(stop);
      recordSamples(current);
      summary.value = current;
      pollError.value = null;
      afterPaint(() => void loadPast());
      nextMs = everyMs;
    } catch (thrown) {
      if (stop.aborted) return;
      pollError.value =
        thrown instanceof ApiError ? thrown : new ApiError("internal", 0, `${thrown}`);
    }
    isPolling = false;
    timer = window.setTimeout(poll, nextMs);
  };
  pollNow = () => void poll();
  document.addEventListener("visibilitychange", pollNow, { signal: stop });
  stop.addEventListener("abort", () => clearTimeout(timer));
  void poll();
}

/** Clears all data, because the next user may belong to another tenant. */
function reset(): void {
  summary.value = null;
  long = null;
  requested.clear();
  samples.keepOnly(new Set());
}

export function watchSummary(): void {
  effect(() => {
    if (identity.value === null) return undefined;
    const stop = new AbortController();
    run(stop.signal);
    return () => {
      stop.abort();
      reset();
    };
  });
}
