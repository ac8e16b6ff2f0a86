import assert from "node:assert/strict";
import { it } from "node:test";
import { toStoreId } from "../../../src/common/base/brand.ts";
import { localLevels } from "../../../src/common/base/feature-level.ts";
import {
  ClusterNode,
  clusterIds,
  type NodeNames,
  type TransportHarness,
} from "../../contract/transport-node.ts";
import { runTransportSuite } from "../../contract/transport-suite.ts";
import { MachineClock, ProcessTime, VirtualTime } from "../clock.ts";
import { Stream } from "../random.ts";
import { must } from "../violation.ts";
import { SimNet } from "./net.ts";
import type { SimTransport } from "./sim-transport.ts";

function createHarness() {
  const time = new VirtualTime();
  const profile = { minUs: 100, meanUs: 300, bytesPerUs: 100, silenceUs: 600_000 };
  const net = new SimNet(time, new Stream(1, "net"), { ...profile, datagrams: null });
  const silences: [string, string][] = [];
  const addressOf = (nodeId: string) => ({ nodeId, raft: nodeId, http: "", grpc: "" });
  return {
    create({ nodeId, storeId, clusterId }: NodeNames): SimTransport {
      const proc = new ProcessTime(new MachineClock(time, 1_800_000_000_000, 1));
      const address = { ...addressOf(nodeId), http: `http://${nodeId}`, grpc: nodeId };
      const program = { version: "test", levels: localLevels() };
      const identity = { ...address, storeId: toStoreId(storeId), clusterId, ...program };
      return net.transport(identity, proc);
    },
    address: (to) => addressOf(to),
    async settle(until) {
      const endUs = time.nowUs + 60_000_000;
      await time.run(() => until() || time.nowUs > endUs);
      must(until(), "the condition holds within a minute");
    },
    silence(from, to) {
      silences.push([from, to]);
      net.cut(from, to);
    },
    heal() {
      for (const [from, to] of silences.splice(0)) net.heal(from, to);
    },
    end: async () => undefined,
  } satisfies TransportHarness;
}

runTransportSuite("simulated", createHarness);

it("a process that died during startup does not prevent peers from dialing its successor", async () => {
  const harness = createHarness();
  const start = async (nodeId: string, storeId: number, peer: string, alive = true) => {
    const names = { nodeId, storeId, clusterId: clusterIds.one };
    const transport = harness.create(names);
    const node = new ClusterNode(names, transport);
    transport.proc.alive = alive;
    transport.setPeers([harness.address(peer)]);
    await node.start();
    return node;
  };
  const ended = await start("b", 2, "a", false);
  // Only one node of a pair dials at a time, and the one that started first wins every round.
  const other = await start("a", 1, "b");
  const successor = await start("b", 2, "a");
  await harness.settle(() => other.sees(successor) && successor.sees(other));
  assert.deepEqual(ended.events, []);
});
