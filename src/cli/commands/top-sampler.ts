/** Samples the data that `top` shows: nodes, their metrics, and queues. */

import type { Client } from "../../clients/typescript/client.ts";
import { QuorumQError } from "../../clients/typescript/errors.ts";
import { fetchText } from "../../clients/typescript/http/direct-fetch.ts";
import type { ClientTls } from "../../clients/typescript/tls.ts";
import type { ClusterNodeRecord, QueueRecord } from "../../common/api/generated/types.ts";
import { missingShardsText } from "../../common/base/missing-shards.ts";
import { TopQueues } from "../../common/base/top-queues.ts";
import { tokenText } from "../connection.ts";
import { Exposition, quantileBetween } from "../exposition.ts";
import type { CliSession } from "../session.ts";

/** A node's load between two samples. Unknown values are NaN, which is `null` in JSON. */
export interface NodeLoad {
  readonly id: string;
  readonly isReachable: boolean;
  readonly shardsLed: number;
  /** Tasks per second, by operation. */
  readonly perSecond: Readonly<Record<TopOperation, number>>;
  /** Upper bounds in ms: the median and the 99th percentile. */
  readonly p50Ms: Readonly<Record<TopOperation, number>>;
  readonly p99Ms: Readonly<Record<TopOperation, number>>;
  readonly syncP99Ms: number;
  /** Percent of one core. */
  readonly cpuPercent: number;
  readonly residentBytes: number;
  readonly loopDelayP99Ms: number;
  readonly streams: number;
  readonly waitingClaims: number;
}

export interface TopSample {
  readonly at: string;
  readonly nodes: readonly NodeLoad[];
  /** Ordered by importance: failed tasks, age, then depth (common/base/top-queues.ts). */
  readonly queues: readonly QueueRecord[];
  /** Explains missing or stale data, if any. */
  readonly note: string | undefined;
}

export const topOperations = ["create", "claim", "settle"] as const;
export type TopOperation = (typeof topOperations)[number];

/** Queues read per sample. If there are more, the next sample continues from there. */
const queuesPerSample = 1000;
/** Pages read for the first sample, enough for all queues of most clusters. */
const initialPages = 10;
/** Maximum queues to show, the upper limit of `--rows`. */
const shownMax = 1000;
/** Timeout per node, so that an unresponsive node does not delay the others. */
const scrapeMs = 2000;

interface Scrape {
  readonly atMs: number;
  readonly metrics: Exposition;
}

export class TopSampler {
  private readonly session: CliSession;
  private client: Client | null = null;
  /** The shards that the counts of the current pass over the queues lack. */
  private missingShards: readonly number[] = [];
  private token: string | null = null;
  private tls: ClientTls | undefined;
  private scrapes = new Map<string, Scrape>();
  private readonly known = new Map<string, QueueRecord>();
  /** Cursor of the next page of queues; undefined for the first page. */
  private from: string | undefined;
  /** Whether a node denied this token access to its metrics. */
  private isDenied = false;

  constructor(session: CliSession) {
    this.session = session;
  }

  /** Takes one sample. @throws QuorumQError if no node responds */
  async sample(): Promise<TopSample> {
    const onMissingShards = (shards: readonly number[]) => {
      this.missingShards = shards;
    };
    this.client ??= await this.session.client({ onMissingShards });
    const { nodes } = await this.client.cluster.getNodes();
    const [loads, queues] = await Promise.all([this.loads(nodes), this.queues(this.client)]);
    const at = new Date(this.session.effects.clock.wallMs()).toISOString();
    const denied = this.isDenied
      ? "the load of nodes is shown to the role monitor only"
      : undefined;
    const note = [queues.note, denied].filter((text) => text !== undefined).join("; ");
    return { at, nodes: loads, queues: queues.queues, note: note === "" ? undefined : note };
  }

  private async queues(client: Client): Promise<Pick<TopSample, "queues" | "note">> {
    try {
      const pages = this.known.size === 0 ? initialPages : 1;
      for (let page = 0; page < pages; page++) {
        if (await this.readQueues(client)) break;
      }
    } catch (error) {
      const isDenied = error instanceof QuorumQError && error.code === "permission_denied";
      if (!isDenied) throw error;
      return { queues: [], note: "queues are shown to admins only" };
    }
    const notable = new TopQueues<QueueRecord>(shownMax);
    for (const queue of this.known.values()) {
      const { ready, delayed, waiting, leased, failed, oldestReadyAgeMs: readyAgeMs } = queue;
      notable.offer(queue, { failed, readyAgeMs, tasks: ready + delayed + waiting + leased });
    }
    const { chosen, omitted } = notable.choose();
    const samples = Math.ceil(this.known.size / queuesPerSample);
    const rest = omitted > 0 ? `${omitted} queues are not shown; ` : "";
    const age = samples > 1 ? `${rest}queue counts are up to ${samples} samples old` : undefined;
    const { missingShards } = this;
    const note =
      missingShards.length > 0
        ? `queue counts are incomplete: ${missingShardsText(missingShards)}`
        : age;
    return { queues: chosen, note };
  }

  /** Reads the next page of queues. @returns whether it was the last one */
  private async readQueues(client: Client): Promise<boolean> {
    const { from, known } = this;
    if (from === undefined) this.missingShards = [];
    const { items: queues, cursor } = await client.queues.list({
      limit: queuesPerSample,
      ...(from !== undefined && { cursor: from }),
    });
    if (from === undefined && cursor === undefined) known.clear();
    for (const queue of queues) known.set(queue.queue, queue);
    this.from = cursor;
    return cursor === undefined;
  }

  private async loads(nodes: readonly ClusterNodeRecord[]): Promise<readonly NodeLoad[]> {
    const { url: urls, token } = await this.session.connection();
    this.token ??= await tokenText(token);
    this.tls = await this.session.loadTls();
    const before = this.scrapes;
    this.scrapes = new Map();
    return Promise.all(
      nodes.map(async (node) => {
        // A standalone node may not know its external address.
        const url = node.http === "" ? (urls.split(",")[0] ?? "") : node.http;
        const scrape = node.reachable ? await this.scrape(url) : null;
        if (scrape !== null) this.scrapes.set(node.id, scrape);
        return loadOf(node, before.get(node.id) ?? null, scrape);
      }),
    );
  }

  /** Returns null if the node does not respond. */
  private async scrape(url: string): Promise<Scrape | null> {
    const abort = new AbortController();
    const { timers } = this.session.effects;
    const timer = timers.after(scrapeMs, () => abort.abort());
    try {
      const { status, text } = await fetchText(new URL("/metrics", url), {
        signal: abort.signal,
        timers,
        tls: this.tls,
        headers: this.token ? { authorization: `Bearer ${this.token}` } : {},
      });
      this.isDenied ||= status === 401 || status === 403;
      if (status !== 200 || text === null) return null;
      const metrics = new Exposition(text);
      return { atMs: this.session.effects.clock.monotonicMs(), metrics };
    } catch {
      return null; // The node is down or serves metrics on another port; its row stays empty.
    } finally {
      timer.cancel();
    }
  }
}

function loadOf(node: ClusterNodeRecord, before: Scrape | null, after: Scrape | null): NodeLoad {
  const seconds =
    before === null || after === null ? Number.NaN : (after.atMs - before.atMs) / 1000;
  const now = after?.metrics ?? new Exposition("");
  const then = before?.metrics ?? new Exposition("");
  const gauge = (name: string, labels = {}): number =>
    after === null ? Number.NaN : now.sum(name, labels);
  const perSecond = (name: string, labels = {}): number =>
    (now.sum(name, labels) - then.sum(name, labels)) / seconds;
  const quantile = (op: TopOperation, q: number): number =>
    1000 *
    quantileBetween(then, now, {
      name: "quorumq_operation_seconds",
      labels: { op },
      quantile: q,
    });
  const each = (value: (op: TopOperation) => number): Record<TopOperation, number> => ({
    create: value("create"),
    claim: value("claim"),
    settle: value("settle"),
  });
  const sync = { name: "quorumq_commit_sync_seconds", labels: {}, quantile: 0.99 };
  return {
    id: node.id,
    isReachable: node.reachable,
    shardsLed: node.shardsLed.length,
    perSecond: each((op) => perSecond("quorumq_tasks_total", { op })),
    p50Ms: each((op) => quantile(op, 0.5)),
    p99Ms: each((op) => quantile(op, 0.99)),
    syncP99Ms: 1000 * quantileBetween(then, now, sync),
    cpuPercent: 100 * perSecond("quorumq_process_cpu_seconds"),
    residentBytes:
      gauge("quorumq_process_resident_bytes", { kind: "anonymous" }) +
      gauge("quorumq_process_resident_bytes", { kind: "shared" }),
    loopDelayP99Ms: 1000 * gauge("quorumq_event_loop_delay_seconds", { stat: "p99" }),
    streams: gauge("quorumq_grpc_streams"),
    waitingClaims: gauge("quorumq_waiting_claims"),
  };
}
