/** Clients, faults and invariants for the recovery of shards that have lost their majority. */
import assert from "node:assert/strict";
import { parseTaskId, shardOfTask } from "../../../src/common/base/task/id.ts";
import { copySettings } from "../../../src/engine/shard/rebuild/settings-copy.ts";
import type { Shard } from "../../../src/engine/shard/shard-port.ts";
import type { RecoveryReport } from "../../../src/server/features/placement/recovery-report.ts";
import { moduleRegistry } from "../../../src/server/node/features.ts";
import { epochMs } from "../cluster/scenario.ts";
import { createMemoryFiles } from "../memory-files.ts";
import { createMemoryStoreCopier } from "../memory-store-copy.ts";
import { Stream } from "../random.ts";
import { newFile, type VirtualDisk } from "../virtual-disk.ts";
import type { ClusterNode, NodeCluster } from "./node-cluster.ts";

export const recoverRoute = "POST /v1/admin/placement/recover";

export const nowMs = ({ time }: NodeCluster) => epochMs + time.nowUs / 1000;

export const shardCountOf = ({ settings }: NodeCluster) => Number(settings["storage.numShards"]);

export function shardOf(cluster: NodeCluster, id: string): number {
  const bytes = Buffer.alloc(16);
  parseTaskId(id, bytes);
  return shardOfTask(bytes, 0, shardCountOf(cluster));
}

export function replicasOn(node: ClusterNode): readonly Shard[] {
  return node.router?.routes.replicas() ?? [];
}

/** Resolves with null if the request fails, or has no response within the time. */
export async function attempt<Body>(
  cluster: NodeCluster,
  node: ClusterNode,
  [endpoint, body]: readonly [string, object?],
  ms = 1_000,
): Promise<(Body & { readonly responder: ClusterNode }) | null> {
  if (!node.isUp) return null;
  const response = await Promise.race([node.send<Body>(endpoint, body), cluster.sleep(ms)]);
  assert.notEqual(response?.status, 500, endpoint);
  return response && response.status < 300 ? { ...response.body, responder: response.node } : null;
}

/** Polls for at most a virtual minute. */
export async function until<T>(
  cluster: NodeCluster,
  what: string,
  poll: () => Promise<T | null | false> | T | null | false,
): Promise<T> {
  for (const endMs = nowMs(cluster) + 60_000; nowMs(cluster) < endMs; await cluster.sleep(200)) {
    const found = await poll();
    if (found) return found;
  }
  throw new Error(`never: ${what}: ${JSON.stringify(await cluster.live.placement())}`);
}

/** Cuts the links between some nodes and all others. */
export function partition({ nodes, net }: NodeCluster, side: readonly ClusterNode[]): void {
  for (const other of nodes.filter((node) => !side.includes(node))) {
    for (const { id } of side) {
      net.cut(id, other.id);
      net.cut(other.id, id);
    }
  }
}

export function copyTree(from: VirtualDisk, to: VirtualDisk, path: string): void {
  createMemoryFiles(to).makeDirectorySync(path);
  const { entries, store } = from.directory(path);
  for (const [name, node] of entries) {
    if (node.kind === "directory") copyTree(from, to, `${path}/${name}`);
    else to.directory(path).entries.set(name, newFile(Buffer.from(node.data)));
  }
  if (!store) return;
  const keys = Array.from({ length: store.rows.size }, (_, i) => store.rows.keyAt(i));
  to.makeStore(path).append(keys.map((key) => ({ key, record: store.rows.get(key) ?? null })));
}

/** Copies the store of each shard's leader. */
export function takeBackup(cluster: NodeCluster, path: string): void {
  const copies = cluster.nodes.flatMap((node) =>
    replicasOn(node)
      .filter(({ leads }) => leads)
      .map(({ id: shard }) => {
        return { shard, copy: createMemoryStoreCopier(node.disk).copy(node.storePath(shard)) };
      }),
  );
  async function* chunksOf(bytes: Promise<Buffer>) {
    yield bytes;
  }
  async function* files() {
    for (const { shard, copy } of copies) {
      for (const file of copy.files)
        yield { shard, file, chunks: chunksOf(copy.read(file, 0, file.bytes)) };
    }
  }
  const shards = copies.map(({ shard }) => shard);
  const manifest = {
    release: "",
    nodeId: "",
    createdAtMs: 0,
    shardCount: shardCountOf(cluster),
    shards,
  };
  cluster.backups.set(path, () => ({ manifest, files: files() }));
}

/** Waits until every shard has this many voters, and all replicas have the same settings. */
export async function untilWhole(cluster: NodeCluster, via: ClusterNode, voters: number) {
  await until(cluster, "every shard has its voters", async () => {
    const { isSettled, shards } = await via.placement();
    const isWhole = (one: (typeof shards)[number]) =>
      one.leader !== "" && one.voters.filter((id) => cluster.node(id).isUp).length >= voters;
    return isSettled && shards.every(isWhole);
  });
  const settingsOf = ({ state }: Shard) => copySettings(moduleRegistry, state).changes.toSorted();
  await until(cluster, "all replicas have the same settings", () => {
    const all = cluster.nodes.flatMap(replicasOn).map((shard) => settingsOf(shard).join());
    return new Set(all).size === 1;
  });
}

interface Write {
  readonly id: string;
  readonly node: ClusterNode;
  readonly sentMs: number;
  readonly ackedMs: number;
}

/** Creates and claims tasks through every node, and records what was acknowledged. */
export class RecoveryLoad {
  readonly writes: Write[] = [];
  private readonly grants: (Write & { readonly token: number })[] = [];
  private readonly cluster: NodeCluster;
  private readonly running: Promise<void>[];
  private isStopped = false;

  constructor(cluster: NodeCluster) {
    this.cluster = cluster;
    this.running = cluster.nodes.map((node) => this.run(node));
  }

  private async run(node: ClusterNode): Promise<void> {
    const { cluster } = this;
    const random = new Stream(cluster.seed, `load ${node.id}`);
    for (let i = 0; !this.isStopped; i++) {
      const sentMs = nowMs(cluster);
      const body = { queue: "load", payload: i, idempotencyKey: `${node.id}-${i}` };
      const created = await attempt<{ id: string }>(cluster, node, ["POST /v1/tasks", body], 100);
      if (created)
        this.writes.push({
          id: created.id,
          node: created.responder,
          sentMs,
          ackedMs: nowMs(cluster),
        });
      if (i % 4 === 0) await this.claim(node);
      await cluster.sleep(random.around(150));
    }
  }

  private async claim(node: ClusterNode): Promise<void> {
    const { cluster } = this;
    const sentMs = nowMs(cluster);
    const request = [
      "POST /v1/tasks/claim/bulk",
      { queues: ["load"], count: 4, leaseSeconds: 600 },
    ] as const;
    type Claimed = { tasks?: { id: string; leaseToken: string }[] };
    const { tasks = [], responder = node } =
      (await attempt<Claimed>(cluster, node, request, 100)) ?? {};
    for (const { id, leaseToken } of tasks)
      this.grants.push({
        id,
        node: responder,
        sentMs,
        ackedMs: nowMs(cluster),
        token: Number(leaseToken),
      });
  }

  /**
   * Stops the clients, and checks that only what the reports name is lost, and that tokens have risen.
   * @param isOfFormerGroup - whether a request may have been served by a group that was later replaced
   * @returns the number of lost tasks
   */
  async verify(
    via: ClusterNode,
    reported: RecoveryReport["shards"],
    isOfFormerGroup: (request: Write) => boolean,
  ): Promise<number> {
    const { cluster } = this;
    this.isStopped = true;
    await Promise.all(this.running);
    let lost = 0;
    for (const write of this.writes) {
      const status = await until(cluster, "a read", async () => {
        const response = await via.send(`GET /v1/tasks/${write.id}`);
        return response.status < 500 && response.status;
      });
      if (status === 200) continue;
      lost++;
      const shard = shardOf(cluster, write.id);
      const isNamed = reported.some(
        (one) => one.shard === shard && write.ackedMs >= (Date.parse(one.completeUntil ?? "") || 0),
      );
      const what = `a task of shard ${shard} that ${write.node.id} acknowledged at ${write.ackedMs}`;
      assert.ok(isNamed, `${what} is lost, but not reported in ${JSON.stringify(reported)}`);
      assert.ok(isOfFormerGroup(write), `${what}, after the recovery, is lost`);
    }
    for (const { shard } of reported) {
      const own = this.grants.filter(({ id }) => shardOf(cluster, id) === shard);
      const before = own.filter(isOfFormerGroup).map(({ token }) => token);
      const after = own.filter((one) => !isOfFormerGroup(one)).map(({ token }) => token);
      assert.ok(Math.max(...before) < Math.min(...after), `the tokens of shard ${shard} rise`);
    }
    return lost;
  }
}
