/**
 * Fills the disks of three nodes in turn under load, 20 times: the leader's and a follower's, some down to the
 * reserve and some to the last byte. Needs root for the small file systems.
 */
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { mountPermission, requires } from "../../prerequisites.ts";
import { Cluster, type ClusterNode } from "../cluster/cluster.ts";
import { Ledger } from "../cluster/ledger.ts";
import { NodeDisks } from "../small-disk.ts";

const fills = Number(process.env["FILLS"] ?? 20);
/** Free MiB on a disk that is below the 256 MiB reserve, and on one with enough space. */
const reserved = 200;
const free = 320;
/** Maximum duration of a create. */
const stallMsMax = 1000;

const disks = new NodeDisks();
after(() => disks.remove());

test(
  "full disks block no creates and lose nothing, and the nodes recover automatically",
  requires(mountPermission(disks.areMounted)),
  async (t) => {
    const cluster = await Cluster.start({ envOf: disks.envOf });
    let isOver = false;
    const ends = new Map<string, number>();
    /** Restarts a node that exited after a failed write, as a supervisor would. */
    const supervise = async (node: ClusterNode): Promise<void> => {
      while (!isOver) {
        await node.server?.ended;
        if (isOver) return;
        ends.set(node.id, (ends.get(node.id) ?? 0) + 1);
        await node.launch();
      }
    };
    for (const node of cluster.nodes) void supervise(node);
    const endpoints = cluster.nodes.map(({ ports }) => `127.0.0.1:${ports.grpc}`);
    const producer = createClient({ grpc: endpoints });
    let slowestMs = 0;
    const stalls: number[] = [];
    /** Measures the latency of sequential creates. */
    const watch = async (): Promise<void> => {
      while (!isOver) {
        const from = performance.now();
        await producer.tasks.enqueue("watched", {});
        slowestMs = Math.max(slowestMs, performance.now() - from);
        await new Promise((resolve) => setTimeout(resolve, 10));
      }
    };
    try {
      const ledger = new Ledger(cluster, 200);
      ledger.mayBeFull = true;
      ledger.start(2, 2);
      void watch();
      await ledger.progress(100);
      for (let i = 0; i < fills; i++) {
        const isLeaders = i % 2 === 0;
        const leader = await cluster.leader();
        const [follower] = await cluster.followers();
        const node = isLeaders ? leader : (follower as ClusterNode);
        const isWhole = i % 4 >= 2;
        slowestMs = 0;
        const from = performance.now();
        const term = await cluster.term();
        await disks.of(node.id).leave(isWhole ? 0 : reserved);
        if (isLeaders) {
          await cluster.until("another node leads", async () =>
            (await cluster.leader()).id === node.id ? null : true,
          );
        }
        await ledger.progress(100);
        await disks.of(node.id).leave(free);
        await cluster.until("the node is ready again", async () => {
          const response = await fetch(`${node.url}/readyz`).catch(() => null);
          return response?.status === 200 ? true : null;
        });
        const what = `${isWhole ? "to the last byte" : "to the reserve"}, ${isLeaders ? "leader" : "follower"}`;
        stalls.push(slowestMs);
        const tookMs = performance.now() - from;
        const terms = (await cluster.term()) - term;
        t.diagnostic(
          `${node.id} ${what}: slowest create ${Math.round(slowestMs)} ms, elections ${terms}, all well after ${Math.round(tookMs)} ms`,
        );
      }
      await ledger.verify();
      assert.ok(ledger.created.size > fills * 100);
      t.diagnostic(`processes ended by a failed write: ${JSON.stringify([...ends])}`);
      assert.ok(Math.max(...stalls) <= stallMsMax, `a create took ${Math.max(...stalls)} ms`);
    } finally {
      isOver = true;
      await producer.close();
      await cluster.stop();
    }
  },
);
