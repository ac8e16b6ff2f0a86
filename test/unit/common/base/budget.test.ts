import assert from "node:assert/strict";
import { test } from "node:test";
import {
  computeBudget,
  defaultBudget,
  largeMachine,
} from "../../../../src/common/base/constants/budget.ts";
import { constants, GiB, MiB } from "../../../../src/common/base/constants/index.ts";

const small = { descriptors: 1024, heapBytes: 256 * MiB, memoryBytes: 512 * MiB };
const alone = { shards: 1, processes: 1, peers: 0 };

test("a large machine has every documented bound, with one shard and with four", () => {
  for (const [name, value] of Object.entries(defaultBudget.buffers)) {
    assert.equal(value, constants[name as keyof typeof defaultBudget.buffers], name);
  }
  const { shard, connections } = computeBudget(largeMachine, { ...alone, shards: 4, peers: 2 });
  assert.equal(connections, constants.connections);
  for (const name of ["overlayBytes", "windowBytes", "windowRows", "logKeepBytes"] as const) {
    assert.equal(shard[name], constants[name], name);
  }
  assert.ok(shard.proposerBytes >= constants.proposerBytes);
  assert.ok(shard.proposerCommands >= constants.proposerCommands);
});

test("clients, webhooks and the reserve never need more descriptors than there are", () => {
  for (const descriptors of [1024, 4096, 65_536]) {
    for (const shape of [
      alone,
      { shards: 4, processes: 1, peers: 2 },
      { shards: 4, processes: 4, peers: 3 },
      { shards: 16, processes: 1, peers: 6 },
    ]) {
      const budget = computeBudget({ ...largeMachine, descriptors }, shape);
      const { connections, outboundSockets, reservedDescriptors } = budget;
      assert.ok(connections + outboundSockets + reservedDescriptors <= descriptors);
      assert.ok(connections >= 256 && outboundSockets >= 64, JSON.stringify(shape));
    }
  }
});

test("the buffers of a small container fit beside a full heap, and hold the largest request", () => {
  for (const shards of [1, 4]) {
    const { buffers, shard, youngBytes, outboundBytes } = computeBudget(small, {
      ...alone,
      shards,
    });
    const ofShard =
      2 * shard.writeBufferBytes +
      shard.filterBytes +
      shard.overlayBytes +
      shard.payloadCacheBytes +
      shard.logCacheBytes +
      2 * shard.proposerBytes;
    const ofEdges =
      buffers.httpBodiesBytes +
      buffers.httpHeldBodiesBytes +
      buffers.grpcPartialBytesNode +
      buffers.grpcInboundBytesNode +
      buffers.grpcOutboundBytesNode;
    const sum = shards * ofShard + ofEdges + youngBytes + outboundBytes;
    assert.ok(sum <= small.memoryBytes - small.heapBytes, `${sum / MiB} MiB`);
    assert.ok(
      buffers.grpcPartialBytesNode > constants.grpcPartialBytes + constants.grpcMessageBytes,
    );
  }
});

test("a small heap counts like a small container, and processes divide the memory", () => {
  const { poolBytes, buffers } = computeBudget(small, alone);
  assert.equal(poolBytes, 64 * MiB);
  assert.deepEqual(computeBudget({ ...small, memoryBytes: 64 * GiB }, alone).buffers, buffers);
  const shared = { ...largeMachine, memoryBytes: 2 * GiB };
  assert.equal(computeBudget(shared, { shards: 4, processes: 4, peers: 3 }).poolBytes, poolBytes);
});
