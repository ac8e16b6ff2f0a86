/** HTTP clients that try every node, used to measure how long a failover interrupts service. */
import type { ClusterProcess } from "../cluster-process.ts";
import { sleep } from "../measure/sleep.ts";
import type { NodeProcess } from "../node-process.ts";

/** How long a client waits for a response before it retries. */
const requestTimeoutMs = 400;
const pauseMs = 2;
const fillBatchSize = 1_000;
/** Concurrent probe requests per node. */
const probesPerNode = 2;

interface HttpResponse {
  readonly status: number;
  readonly body: string;
}

interface Request {
  readonly path: string;
  readonly body: () => unknown;
  /** The status that means success. */
  readonly status: number;
}

export class Clients {
  /** IDs of all tasks with an acknowledged create, excluding the backlog. */
  readonly created: string[] = [];
  private readonly cluster: ClusterProcess;
  private key = 0;

  constructor(cluster: ClusterProcess) {
    this.cluster = cluster;
  }

  /** Creates a task at the first node that accepts it. */
  async create(): Promise<void> {
    const response = await this.firstSuccess(this.createRequest());
    this.created.push(idOf(response));
  }

  async claim(queue: string): Promise<void> {
    await this.firstSuccess({
      path: "/tasks/claim",
      body: () => ({ queues: [queue] }),
      status: 200,
    });
  }

  async fill(queue: string, tasks: number): Promise<void> {
    for (let created = 0; created < tasks; created += fillBatchSize) {
      const batch = Array.from({ length: Math.min(fillBatchSize, tasks - created) }, (_, i) => {
        return { queue, payload: created + i, idempotencyKey: `${queue}-${created + i}` };
      });
      await this.firstSuccess({
        path: "/tasks/bulk",
        body: () => ({ tasks: batch }),
        status: 200,
      });
    }
  }

  /**
   * Sends creates to every node continuously until `isOver` returns true, and reports the time of
   * each acknowledgement.
   */
  async probe(isOver: () => boolean, acked: (atMs: number) => void): Promise<void> {
    const loops = this.cluster.nodes.flatMap((node) =>
      Array.from({ length: probesPerNode }, async () => {
        while (!isOver()) {
          const response = await this.tryPost(node, this.createRequest());
          if (response === null) {
            await sleep(pauseMs);
            continue;
          }
          acked(performance.now());
          this.created.push(idOf(response));
        }
      }),
    );
    await Promise.all(loops);
  }

  /** Returns a task's state from the first node that responds, or "gone" if it does not exist. */
  async stateOf(id: string): Promise<string> {
    for (;;) {
      for (const node of this.cluster.running) {
        const response = await this.fetch(node, `/tasks/${id}`, { method: "GET" });
        if (response?.status === 200) return (JSON.parse(response.body) as { state: string }).state;
        if (response?.status === 404) return "gone";
      }
      await sleep(pauseMs);
    }
  }

  private createRequest(): Request {
    const idempotencyKey = `failover-${this.key++}`;
    const body = () => ({ queue: "probes", payload: 1, idempotencyKey });
    return { path: "/tasks", body, status: 202 };
  }

  /** Retries the request against every node until one of them succeeds. */
  private firstSuccess(request: Request): Promise<HttpResponse> {
    return new Promise((resolve) => {
      let isDone = false;
      for (const node of this.cluster.nodes) {
        const loop = async () => {
          while (!isDone) {
            const response = await this.tryPost(node, request);
            if (response === null) {
              await sleep(pauseMs);
              continue;
            }
            isDone = true;
            resolve(response);
          }
        };
        void loop();
      }
    });
  }

  private async tryPost(node: NodeProcess, request: Request): Promise<HttpResponse | null> {
    if (!node.isRunning) return null;
    const body = JSON.stringify(request.body());
    const response = await this.fetch(node, request.path, { method: "POST", body });
    return response?.status === request.status ? response : null;
  }

  private async fetch(
    node: NodeProcess,
    path: string,
    init: RequestInit,
  ): Promise<HttpResponse | null> {
    const { http, token } = node.target;
    try {
      const response = await fetch(`${http}/v1${path}`, {
        ...init,
        redirect: "manual",
        headers: { authorization: `Bearer ${token}`, "content-type": "application/json" },
        signal: AbortSignal.timeout(requestTimeoutMs),
      });
      return { status: response.status, body: await response.text() };
    } catch {
      return null;
    }
  }
}

function idOf(response: HttpResponse): string {
  return (JSON.parse(response.body) as { id: string }).id;
}
