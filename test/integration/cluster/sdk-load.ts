/**
 * An application that keeps a cluster busy with the SDK: clients that enqueue, one that creates
 * over HTTP and waits for the result, and a worker. Every call must succeed whatever happens to the
 * nodes; only its duration may change.
 */
import assert from "node:assert/strict";
import {
  type Client,
  createClient,
  QuorumQError,
  type Worker,
} from "../../../src/clients/typescript/index.ts";
import { httpClient } from "../../http-client.ts";
import type { Cluster } from "./cluster.ts";
import { coreClock } from "./core-clock.ts";
import { Pacer } from "./pacer.ts";
import { sendUntilServed } from "./requests.ts";

const clientCount = 8;

interface LoadSetup {
  /** Number of nodes whose addresses the clients get; they must learn the others. */
  readonly known?: number;
  /** Time between the creates of one client, also in the nightly run. */
  readonly pauseMs?: number;
  /** Must outlast the longest outage. A task whose delivery is lost waits as long. */
  readonly leaseSeconds?: number;
}

export class SdkLoad {
  /** Task ids by payload, as acknowledged to the producers. */
  readonly created = new Map<string, string>();
  /**
   * Ids by payload, as the worker got them. More than one id means that a retry created a second
   * task.
   */
  readonly handled = new Map<string, Set<string>>();
  readonly completed = new Set<string>();
  /** Calls that failed. */
  readonly failures: string[] = [];
  /** Tasks whose lease the worker lost. */
  readonly lost: string[] = [];
  /** Slowest create over gRPC or HTTP, ms. */
  slowestMs = 0;
  /** The same, without the time for which the nodes have waited for a core. */
  slowestNetMs = 0;
  readonly producer: Client;
  readonly worker: Worker;
  /** Can be replaced before `start`. */
  http: Pick<Client["tasks"], "enqueue" | "getResult">;
  private readonly cluster: Cluster;
  private readonly pacer = new Pacer();
  private readonly running: Promise<void>[] = [];
  private readonly pauseMs: number;
  private readonly netMs: () => number;
  private isOver = false;

  constructor(cluster: Cluster, setup: LoadSetup = {}) {
    const { known = cluster.nodes.length, pauseMs = 0, leaseSeconds = 5 } = setup;
    this.pauseMs = pauseMs;
    this.cluster = cluster;
    this.netMs = coreClock(cluster);
    const nodes = cluster.nodes.slice(0, known);
    const endpoints = nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`);
    this.producer = createClient({ grpc: endpoints });
    this.http = httpClient(nodes.map(({ url }) => url)).tasks;
    this.worker = createClient({ grpc: endpoints }).createWorker({
      queues: ["sdk"],
      concurrency: 50,
      prefetch: 50,
      leaseSeconds,
      handler: (task) => {
        const payload = String(task.json());
        const ids = this.handled.get(payload) ?? new Set();
        this.handled.set(payload, ids.add(task.id));
        return payload;
      },
    });
    this.worker.on("completed", ({ task }) => this.completed.add(task.id));
    this.worker.on("lost", ({ task, error }) => this.lost.push(`${task.id} ${error.code}`));
    cluster.onStop(() => void this.end());
  }

  async start(): Promise<void> {
    await this.worker.start();
    for (let lane = 0; lane < clientCount; lane++) this.running.push(this.enqueue(lane));
    this.running.push(this.pollResults());
  }

  private async enqueue(lane: number): Promise<void> {
    for (let n = 0; !this.isOver; n++) {
      const payload = `${lane}-${n}`;
      const key = n % 4 === 0 ? { idempotencyKey: payload } : {};
      await this.timed("enqueue", async () => {
        const { id } = await this.producer.tasks.enqueue("sdk", payload, key);
        this.created.set(payload, id);
      });
      if (this.pauseMs > 0) await new Promise((resolve) => setTimeout(resolve, this.pauseMs));
      await this.pacer.pause();
    }
  }

  private async pollResults(): Promise<void> {
    for (let n = 0; !this.isOver; n++) {
      const payload = `http-${n}`;
      await this.timed("create", async () => {
        const { id } = await this.http.enqueue("sdk", payload, { idempotencyKey: payload });
        this.created.set(payload, id);
      });
      // If the node died while it delivered the task, the result takes until the lease expires.
      await this.recordFailure("result", async () => {
        const id = this.created.get(payload) ?? "";
        const { result } = await this.http.getResult(id, { waitSeconds: 60 });
        assert.equal(result?.result, payload);
      });
      await this.pacer.pause();
    }
  }

  private async timed(what: string, call: () => Promise<void>): Promise<void> {
    const [sinceMs, sinceNetMs] = [performance.now(), this.netMs()];
    await this.recordFailure(what, call);
    this.slowestMs = Math.max(this.slowestMs, performance.now() - sinceMs);
    this.slowestNetMs = Math.max(this.slowestNetMs, this.netMs() - sinceNetMs);
  }

  private async recordFailure(what: string, call: () => Promise<void>): Promise<void> {
    try {
      await call();
    } catch (error) {
      if (this.isOver && error instanceof QuorumQError && error.code === "closed") return;
      this.failures.push(`${what}: ${String(error)}`);
    }
  }

  /** Waits until `more` further tasks are completed. */
  async progress(more = 150): Promise<void> {
    const target = this.completed.size + more;
    const progress = this.cluster.until(`${more} more tasks are completed`, async () => {
      assert.deepEqual(this.failures, []);
      return this.completed.size >= target ? true : null;
    });
    await this.pacer.hurry(progress);
  }

  /** Stops the load, waits until all created tasks are completed, and checks every one. */
  async verify(): Promise<void> {
    this.isOver = true;
    await Promise.all(this.running);
    assert.deepEqual(this.failures, []);
    const ids = [...this.created.values()];
    const left = () => ids.filter((id) => !this.completed.has(id));
    // The completion of a lost task may never be reported.
    const isOver = async () => left().length === 0 || this.lost.length > 0 || null;
    await this.cluster.until("every task is completed", isOver).catch(async (error) => {
      const { body } = await sendUntilServed(`${this.cluster.up[0]?.url}/v1/tasks/${left()[0]}`);
      throw new Error(`${error}: ${left().length} are left, such as\n${JSON.stringify(body)}`);
    });
    await this.end();
    assert.deepEqual(this.lost, []);
    const twice = [...this.handled].filter(([, tasks]) => tasks.size > 1);
    assert.deepEqual(twice, [], "a retry made a second task");
    assert.equal(this.handled.size, this.created.size);
  }

  private async end(): Promise<void> {
    this.isOver = true;
    await Promise.all([this.producer.close(), this.worker.stop({ graceSeconds: 0 })]);
  }
}
