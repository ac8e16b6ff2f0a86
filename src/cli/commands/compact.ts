/** `quorumq compact`: frees the disk space of deleted data. */
import type { Client } from "../../clients/typescript/client.ts";
import type { CliSession } from "../session.ts";

const pollMs = 500;

export async function runCompact(session: CliSession): Promise<void> {
  const nodes: { node: string; bytesBefore: number; bytesAfter: number }[] = [];
  // One at a time, so that the other replicas are at full speed.
  for (const [node, client] of await clientsByNode(session)) {
    const started = await client.cluster.startCompaction();
    let state = started;
    while (state.isRunning) {
      await session.sleep(pollMs);
      state = await client.cluster.getCompaction();
    }
    nodes.push({ node, bytesBefore: started.diskBytes, bytesAfter: state.diskBytes });
  }
  const rows = nodes.map(({ node, bytesBefore, bytesAfter }) => [node, bytesBefore, bytesAfter]);
  session.output.print({ nodes }, () => [
    session.output.table(["NODE", "BYTES BEFORE", "BYTES AFTER"], rows),
  ]);
}

/** In an unreplicated hash-routed cluster, one request reaches every store. */
async function clientsByNode(session: CliSession): Promise<[string, Client][]> {
  const endpoint = await session.client();
  const { nodes } = await endpoint.cluster.getNodes();
  const { enabled, groups } = await endpoint.cluster.getRaftStatus();
  const isReplicated = groups.some(({ voters, learners }) => voters.length + learners.length > 1);
  if (!isReplicated && (!enabled || nodes.length === 1)) return [["all", endpoint]];
  return Promise.all(nodes.map(async ({ id, http }) => [id, await session.client({ url: http })]));
}
