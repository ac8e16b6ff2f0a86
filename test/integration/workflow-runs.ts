/**
 * Runs a large workflow while workers and leaders are killed. Each task runs once, after its
 * dependencies.
 */
import assert from "node:assert/strict";
import { type ChildProcess, spawn } from "node:child_process";
import { fileURLToPath } from "node:url";
import { httpClient } from "../http-client.ts";
import { Cluster } from "./cluster/cluster.ts";

const script = fileURLToPath(new URL("workflow-child.ts", import.meta.url));
const queues = ["cut", "glue"];

export interface Runs {
  /** Number of layers. Each task depends on all tasks of the previous layer. */
  readonly layers: number;
  readonly width: number;
  /** How many times a leader and a worker are killed. */
  readonly kills: number;
  readonly withinMs: number;
}

export async function runWorkflowUnderKills(runs: Runs): Promise<void> {
  const { layers, width, kills, withinMs } = runs;
  const cluster = await Cluster.start({ shards: 2 });
  const workers = new Workers(cluster);
  cluster.onStop(() => workers.stop());
  try {
    const http = httpClient(cluster.nodes.map(({ url }) => url));
    await Promise.all(queues.map((queue) => workers.start(queue)));
    const tasks = itemsOf(runs);
    const workflowConfig = {
      id: "large",
      tasks: Object.fromEntries(tasks.map(({ name, ...task }) => [name, task])),
    };
    await http.workflows.create(workflowConfig);
    for (let i = 0; i < kills; i++) {
      const done = ((i + 1) * tasks.length) / (kills + 1);
      await cluster.until(
        `${done} tasks`,
        async () => ((await http.workflows.get("large")).counts.completed >= done ? true : null),
        withinMs,
      );
      const leader = await cluster.leader(i % 2);
      await Promise.all([leader.kill(), workers.replace(queues[i % 2] ?? "")]);
      const again = await http.workflows.create(workflowConfig);
      assert.equal(again.duplicate, true);
      await leader.start();
    }
    const workflow = await cluster.until(
      "the end of the workflow",
      async () => {
        const now = await http.workflows.get("large");
        return now.state === "active" ? null : now;
      },
      withinMs,
    );
    assert.equal(workflow.state, "completed");
    assert.deepEqual(workflow.counts, { tasks: tasks.length, completed: tasks.length, failed: 0 });
    workers.check(runs);
    // Results propagated along every edge, so the last layer's result is the number of layers.
    const [last] = workflow.tasks.slice(-1);
    const { result } = await http.tasks.getResult(last?.taskId ?? "");
    assert.equal(result?.result, layers);
    const made = [];
    for await (const { id } of http.tasks.list({ limit: 1000 })) made.push(id);
    assert.equal(made.length, layers * width, "no task was made twice");
  } finally {
    await cluster.stop();
  }
}

function itemsOf({ layers, width }: Runs) {
  return Array.from({ length: layers * width }, (_, i) => {
    const layer = Math.floor(i / width);
    const before = Array.from({ length: layer === 0 ? 0 : width }, (_, n) => `t${layer - 1}.${n}`);
    const queue = queues[layer % 2] ?? "cut";
    return { name: `t${layer}.${i % width}`, queue, payload: {}, after: before };
  });
}

class Workers {
  private readonly cluster: Cluster;
  private readonly running = new Map<string, ChildProcess>();
  private output = "";

  constructor(cluster: Cluster) {
    this.cluster = cluster;
  }

  async start(queue: string): Promise<void> {
    const endpoints = this.cluster.nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`).join();
    const child = spawn(process.execPath, ["--import", "tsx", script, endpoints, queue], {
      stdio: ["ignore", "pipe", "inherit"],
    });
    this.running.set(queue, child);
    let own = "";
    child.stdout.setEncoding("utf8").on("data", (text: string) => {
      this.output += text;
      own += text;
    });
    await this.cluster.until("a worker", async () => own.includes("started") || null);
  }

  async replace(queue: string): Promise<void> {
    this.running.get(queue)?.kill("SIGKILL");
    await this.start(queue);
  }

  stop(): void {
    for (const child of this.running.values()) child.kill("SIGKILL");
  }

  /** Asserts that no task started early and no claim was granted twice. */
  check({ layers, width }: Runs): void {
    const runs = [...this.output.matchAll(/^ran t(\d+)\.(\d+) (\d+) (\d+) (\d+)$/gmu)];
    for (const [line, layer, , , before, completed] of runs) {
      const wanted = Number(layer) === 0 ? 0 : width;
      assert.ok(Number(before) === wanted && Number(completed) === wanted, `early: ${line}`);
    }
    const names = new Set(runs.map(([, layer, place]) => `${layer}.${place}`));
    assert.equal(names.size, layers * width, "every task has run");
    const claims = new Set(runs.map(([, layer, place, token]) => `${layer}.${place} ${token}`));
    assert.equal(claims.size, runs.length, "a claim was given out twice");
  }
}
