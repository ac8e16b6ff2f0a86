/** An operator's view of the placement of a real cluster. */
import assert from "node:assert/strict";
import { existsSync, readdirSync } from "node:fs";
import type { Static } from "typebox";
import type { placementSchema } from "../../../src/server/features/placement/schema.ts";
import type { Env } from "../process.ts";
import { addMember } from "./admin.ts";
import type { Cluster, ClusterNode } from "./cluster.ts";
import { sendUntilServed } from "./requests.ts";

type Placement = Static<typeof placementSchema>;

const settleMs = 120_000;

async function placementAt({ url }: ClusterNode): Promise<Placement | null> {
  // A node that was just launched does not listen yet.
  const response = await fetch(`${url}/v1/admin/placement`).catch(() => null);
  if (!response) return null;
  const body = (await response.json()) as Placement;
  return response.ok ? body : null;
}

export async function changePlacement(via: ClusterNode, change: object): Promise<void> {
  const { status, body } = await sendUntilServed(`${via.url}/v1/admin/placement`, change);
  assert.equal(status, 200, `${JSON.stringify(change)} via ${via.id}: ${JSON.stringify(body)}`);
}

/** Returns the shards whose replicas are in a node's data directory. */
export function shardsOnDisk({ path }: ClusterNode): number[] {
  const names = existsSync(path) ? readdirSync(path) : [];
  const numbers = names.flatMap((name) => /^shard-(\d+)$/.exec(name)?.[1] ?? []);
  return numbers.map(Number).sort((a, b) => a - b);
}

/** Waits for a stored placement with some property, as the first running node reports it. */
export async function untilPlacement(
  cluster: Cluster,
  what: string,
  holds: (placement: Placement) => boolean,
): Promise<Placement> {
  let last: Placement | null = null;
  const poll = async () => {
    await new Promise((resolve) => setTimeout(resolve, 100));
    for (const { id, server } of cluster.up) {
      const exit = await Promise.race([server?.ended, null]);
      assert.ok(!exit, `${id} has exited: ${server?.output.stdout.slice(-3000)}`);
    }
    last = await placementAt(cluster.up[0] as ClusterNode);
    return last && last.version > 0 && holds(last) ? last : null;
  };
  return cluster.until(what, poll, settleMs).catch(async (error: unknown) => {
    const stored = cluster.up.map((node) => `${node.id} stores [${shardsOnDisk(node)}]`).join(", ");
    throw new Error(
      `${String(error)}: ${JSON.stringify(last)}; ${stored}\n${await cluster.describe()}`,
    );
  });
}

/** Waits until no move is left, and each running node stores exactly the shards assigned to it. */
export function untilSettled(
  cluster: Cluster,
  holds: (placement: Placement) => boolean = () => true,
): Promise<Placement> {
  return untilPlacement(cluster, "the placement settles", (placement) => {
    const { isSettled, shards, nodes } = placement;
    const storesItsShards = (node: ClusterNode) => {
      const own = shards.filter(({ voters, learners }) =>
        [...voters, ...learners].includes(node.id),
      );
      const isListed = nodes.some(({ id }) => id === node.id);
      return !isListed || shardsOnDisk(node).join() === own.map(({ shard }) => shard).join();
    };
    const isLed = shards.every(({ leader, voters }) => voters.includes(leader));
    return isSettled && isLed && cluster.up.every(storesItsShards) && holds(placement);
  });
}

/** Returns whether there are this many nodes, whose replicas and leaders are even within one. */
export function isEven({ nodes }: Placement, count: number): boolean {
  const spread = (counts: readonly number[]) => Math.max(...counts) - Math.min(...counts);
  const spreads = [spread(nodes.map((n) => n.replicas)), spread(nodes.map((n) => n.leaders))];
  return nodes.length === count && Math.max(...spreads) <= 1;
}

/** Sets the number of replicas, and waits until every shard has its voters. */
export async function setReplicas(cluster: Cluster, replicas: number): Promise<void> {
  await changePlacement(cluster.up[0] as ClusterNode, { replicas });
  await untilSettled(cluster, ({ shards, nodes }) => {
    const ofTable = replicas === 3 && nodes.length >= 5 ? 5 : replicas;
    return shards.every(({ shard, voters }) => voters.length === (shard ? replicas : ofTable));
  });
}

/** Starts new nodes and adds them to the cluster. */
export async function addNodes(cluster: Cluster, ids: readonly string[], env: Env): Promise<void> {
  const nodes: ClusterNode[] = [];
  for (const id of ids) nodes.push(await cluster.prepare(id, env));
  await Promise.all(nodes.map((node) => node.launch()));
  for (const node of nodes) await node.listening();
  for (const node of nodes) await addMember(cluster.up[0] as ClusterNode, node);
}
