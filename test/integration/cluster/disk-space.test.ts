/** The disk space of removed tasks comes back on every node. */
import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import { createClient } from "../../../src/clients/typescript/index.ts";
import { constants, MiB } from "../../../src/common/base/constants/index.ts";
import { httpClient } from "../../http-client.ts";
import { variants } from "../../prerequisites.ts";
import { runCli } from "../cli/run.ts";
import { Cluster, type ClusterNode, type ClusterSetup } from "./cluster.ts";

const removedBytes = 48 * MiB;
const remainingBytes = constants.journalBytes + 10 * MiB;

let cluster: Cluster;

afterEach(() => cluster.stop());

const clientOf = ({ url }: ClusterNode) => httpClient(url);

async function fillAndPurge(): Promise<void> {
  const endpoints = cluster.up.map(({ ports }) => `127.0.0.1:${ports.grpc}`);
  const producer = createClient({ grpc: endpoints });
  const payloads = new Array<Buffer>(4).fill(Buffer.alloc(MiB / 2, 1));
  for (let bytes = 0; bytes < removedBytes; bytes += 2 * MiB) {
    await producer.tasks.enqueueMany(payloads.map((payload) => ({ queue: "photos", payload })));
  }
  await producer.close();
  const http = httpClient(cluster.up.map(({ url }) => url));
  await http.queues.purge("photos", { states: ["ready"] });
}

function untilSmall(node: ClusterNode): Promise<true> {
  const poll = async () =>
    (await clientOf(node).cluster.getCompaction()).diskBytes < remainingBytes || null;
  return cluster.until(`the space of ${node.id}`, poll, 120_000);
}

test("every replica frees the space of a purge, although one lagged and another was killed", async () => {
  cluster = await Cluster.start();
  const [lagging, killed] = await cluster.followers();
  assert.ok(lagging && killed);
  // The others keep the log for it.
  await lagging.kill();
  await fillAndPurge();
  await lagging.start();
  await killed.kill();
  await killed.start();
  for (const node of cluster.nodes) await untilSmall(node);
});

const modes: Record<string, ClusterSetup> = {
  "a Raft cluster": { shards: 2 },
  "a hash-routed cluster": { hashed: true },
};

for (const [mode, setup] of variants(modes)) {
  test(`quorumq compact rewrites every store of ${mode}`, async () => {
    cluster = await Cluster.start(setup);
    const env = { QUORUMQ_URL: cluster.node("n1").url };
    const { stdout, stderr } = await runCli(["compact", "--json"], { env });
    assert.match(stdout, /"bytesAfter":[1-9]/, stderr);
    const counts = () => cluster.nodes.map(({ log }) => log.split("store compacted").length - 1);
    const areLogged = async () => counts().every((count) => count >= (setup.shards ?? 1)) || null;
    await cluster.until("the log lines", areLogged);
  });
}
