/** An operator's requests that change the members of a cluster. */
import assert from "node:assert/strict";
import type { Cluster, ClusterNode } from "./cluster.ts";

/** Adds a node that has been launched. The request alone would wait only 15 s for its start. */
export async function addMember(via: ClusterNode, node: ClusterNode): Promise<void> {
  await node.listening();
  await addMemberAtOnce(via, node);
}

export async function addMemberAtOnce(via: ClusterNode, node: ClusterNode): Promise<void> {
  const response = await fetch(`${via.url}/v1/admin/members`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({ id: node.id, raft: `127.0.0.1:${node.raftPort}` }),
  });
  assert.equal(response.status, 200, await response.text());
}

/** Removes a node, even if too few remain. */
export async function removeMember(via: ClusterNode, id: string): Promise<void> {
  const response = await fetch(`${via.url}/v1/admin/members/${id}?force=true`, {
    method: "DELETE",
  });
  assert.equal(response.status, 200, await response.text());
}

/** Waits until every shard has these voters and no learner. */
export async function votersAre(
  cluster: Cluster,
  via: ClusterNode,
  ids: readonly string[],
): Promise<void> {
  const wanted = [...ids].sort().join();
  await cluster.until(`voters ${wanted}`, async () => {
    const groups = await via.groups().catch(() => []);
    const isSo = (group: (typeof groups)[0]) =>
      [...group.voters].sort().join() === wanted && group.learners.length === 0;
    return groups.length > 0 && groups.every(isSo) ? true : null;
  });
}
