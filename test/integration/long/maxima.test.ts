/** All documented maxima, in the deployments that forward requests and grants. */
import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { Cluster, type ClusterSetup } from "../cluster/cluster.ts";
import { type Message, send, targetOf } from "../maxima/clients.ts";
import { sizeRows } from "../maxima/sizes.ts";
import { testMaxima } from "../maxima/table.ts";

const setups: Readonly<Record<string, ClusterSetup>> = {
  // A plain gRPC client does not follow the leader, so a busy machine must not cause elections.
  "three Raft nodes": { shards: 4, env: { QUORUMQ_RAFT_ELECTION_MS: "4000" } },
  "three hash-routed nodes": { hashed: true },
};

const MiB = 1024 * 1024;

/** Starts a cluster for the current suite, and returns a function that finds a node to send to. */
function useCluster(setup: ClusterSetup) {
  let cluster: Cluster;
  before(async () => {
    cluster = await Cluster.start(setup);
    if (!setup.hashed) await cluster.balanced();
  });
  after(() => cluster.stop());
  return async () => {
    const node = setup.hashed ? cluster.node("n1") : await cluster.leader();
    return targetOf(node.url, node.ports.grpc);
  };
}

for (const [name, setup] of Object.entries(setups)) {
  describe(name, () => testMaxima(useCluster(setup), { withHeavy: true }));

  describe(`${name} with the highest size limits`, () => {
    const limits = {
      QUORUMQ_LIMITS_PAYLOAD_BYTES: String(8 * MiB),
      QUORUMQ_LIMITS_BODY_BYTES: String(64 * MiB),
    };
    // A plain gRPC client would not follow a leader that moves.
    const routing = setup.hashed ? {} : { QUORUMQ_ROUTING: "forward" };
    const target = useCluster({ ...setup, env: { ...setup.env, ...limits, ...routing } });
    for (const [row, run] of Object.entries(sizeRows)) {
      test(row, { timeout: 180_000 }, async () => run(await target(), 8 * MiB));
    }
    test("a batch can be larger than a frame between nodes", async () => {
      const tasks = Array.from({ length: 20 }, () => ({
        queue: "batch",
        payload: "x".repeat(MiB),
      }));
      const { results } = await send(await target(), "POST /tasks/bulk", { tasks });
      assert.ok(results.every((one: Message) => one.task || one.code === "overloaded"));
    });
  });
}
