/**
 * The contract of `Transport`, over sockets or in virtual time. The only network fault that a
 * harness must support is silently dropping traffic.
 */
import assert from "node:assert/strict";
import { afterEach, beforeEach, describe, it } from "node:test";
import { InvariantError } from "../../src/common/base/assert.ts";
import {
  channels,
  frameBodyBytesMax,
  frameTypeMax,
  nodeGroup,
  waitingBytesMax,
} from "../../src/engine/transport/transport.ts";
import {
  ClusterNode,
  clusterIds,
  type TransportFixture,
  type TransportHarness,
} from "./transport-node.ts";
import { admissionTests, peerListTests } from "./transport-peers.ts";

export function runTransportSuite(
  name: string,
  createHarness: () => TransportHarness | Promise<TransportHarness>,
): void {
  describe(`Transport contract: ${name}`, () => {
    let harness: TransportHarness | null = null;
    const nodes: ClusterNode[] = [];

    beforeEach(async () => {
      harness = await createHarness();
    });

    afterEach(async () => {
      for (const node of nodes.splice(0)) await node.close();
      await harness?.end();
      harness = null;
    });

    const fixture: TransportFixture = {
      get harness() {
        assert.ok(harness !== null);
        return harness;
      },
      node(nodeId, storeId = 1000 + nodeId.charCodeAt(0), clusterId = clusterIds.one) {
        const names = { nodeId, storeId, clusterId };
        const node = new ClusterNode(names, fixture.harness.create(names));
        nodes.push(node);
        return node;
      },
      async start(...started) {
        for (const node of started) {
          const others = started.filter((other) => other !== node);
          node.transport.setPeers(
            others.map((o) => fixture.harness.address(o.nodeId, node.nodeId)),
          );
          await node.start();
        }
      },
      async pair() {
        const [a, b] = [fixture.node("a"), fixture.node("b")];
        await fixture.start(a, b);
        await fixture.harness.settle(() => a.sees(b) && b.sees(a));
        return [a, b];
      },
    };
    connectionTests(fixture);
    deliveryTests(fixture);
    backpressureTests(fixture);
    disconnectionTests(fixture);
    admissionTests(fixture);
    peerListTests(fixture);
  });
}

function connectionTests(fixture: TransportFixture): void {
  it("connects every pair of nodes, and reports each connection once on each side", async () => {
    const [a, b, c] = [fixture.node("a"), fixture.node("b"), fixture.node("c")];
    await fixture.start(a, b, c);
    await fixture.harness.settle(() => [b, c].every((o) => a.sees(o) && o.sees(a)) && b.sees(c));
    await fixture.harness.settle(() => c.sees(b));
    assert.deepEqual([...a.events].sort(), ["connected b", "connected c"]);
    assert.deepEqual([...b.events].sort(), ["connected a", "connected c"]);
    const seen = a.peers.find((peer) => peer.nodeId === "b");
    assert.equal(seen?.storeId, b.storeId);
    assert.equal(seen?.clusterId, clusterIds.one);
    const { delayMs: _, ...told } = a.transport.peers().find((peer) => peer.nodeId === "b") ?? {
      connected: false,
    };
    assert.equal(told.connected, true);
    assert.deepEqual({ ...told, ...zeros }, { ...seen, ...zeros });
  });

  it("connects with a node that starts later", async () => {
    const [a, b] = [fixture.node("a"), fixture.node("b")];
    await fixture.start(a);
    a.transport.setPeers([fixture.harness.address("b", "a")]);
    assert.deepEqual(a.transport.peers(), []);
    b.transport.setPeers([fixture.harness.address("a", "b")]);
    await b.start();
    await fixture.harness.settle(() => a.sees(b) && b.sees(a));
  });

  it("updates the time of the last contact with each frame", async () => {
    const [a, b] = await fixture.pair();
    b.send(a, "control", 0, 1, "first");
    await fixture.harness.settle(() => a.frames.length === 1);
    const before = a.transport.peers()[0]?.lastContactMs ?? 0;
    assert.ok(before > 0);
    await fixture.harness.settle(() => {
      b.send(a, "control", 0, 1, "again");
      return (a.transport.peers()[0]?.lastContactMs ?? 0) > before;
    });
  });
}

const zeros = { connected: 0, lastContactMs: 0, aliveMs: 0 };

function deliveryTests(fixture: TransportFixture): void {
  it("delivers a frame's sender, channel, group and type, and its parts as one body", async () => {
    const [a, b] = await fixture.pair();
    const parts = [Buffer.from("one"), Buffer.alloc(0), Buffer.alloc(100_000, 7)];
    for (const channel of channels) {
      assert.equal(a.transport.send(b.storeId, channel, 255, frameTypeMax, parts), true);
      assert.equal(a.transport.send(b.storeId, channel, nodeGroup, 0, []), true);
    }
    await fixture.harness.settle(() => b.frames.length === 6);
    for (const channel of channels) {
      const [full, empty] = b.frames.filter((frame) => frame.channel === channel);
      assert.equal(full?.from, a.storeId);
      assert.equal(full?.group, 255);
      assert.equal(full?.type, frameTypeMax);
      assert.ok(full?.body.equals(Buffer.concat(parts)));
      assert.equal(empty?.group, nodeGroup);
      assert.equal(empty?.type, 0);
      assert.equal(empty?.body.length, 0);
    }
  });

  it("keeps the order within a channel, and does not change bodies that it delivered", async () => {
    const [a, b] = await fixture.pair();
    const count = 1000;
    for (let i = 0; i < count; i++) {
      const size = i % 100 === 0 ? 5_000 : i % 7;
      for (const channel of ["control", "append"] as const) {
        assert.ok(a.send(b, channel, i % 256, i % 200, `${i} ${"x".repeat(size)}`));
      }
    }
    await fixture.harness.settle(() => b.frames.length === 2 * count);
    for (const channel of ["control", "append"]) {
      const texts = b.frames.filter((f) => f.channel === channel).map((f) => f.body.toString());
      assert.deepEqual(
        texts.map((text) => Number.parseInt(text, 10)),
        Array.from({ length: count }, (_, i) => i),
      );
      assert.equal(texts[100]?.length, 5_004);
    }
  });

  it("carries frames both ways at once", async () => {
    const [a, b] = await fixture.pair();
    for (let i = 0; i < 200; i++) {
      assert.ok(a.send(b, "append", 0, 1, `a${i}`));
      assert.ok(b.send(a, "append", 0, 1, `b${i}`));
    }
    await fixture.harness.settle(() => a.frames.length === 200 && b.frames.length === 200);
    assert.equal(a.frames.at(-1)?.body.toString(), "b199");
    assert.equal(b.frames.at(-1)?.body.toString(), "a199");
  });

  it("accepts a frame of the maximum size, and none larger", async () => {
    const [a, b] = await fixture.pair();
    const body = Buffer.alloc(frameBodyBytesMax, 3);
    body.writeUInt32BE(0xdeadbeef, body.length - 4);
    assert.throws(
      () => a.transport.send(b.storeId, "bulk", 0, 1, [body, Buffer.of(1)]),
      InvariantError,
    );
    assert.equal(a.transport.send(b.storeId, "bulk", 0, 1, [body]), true);
    await fixture.harness.settle(() => b.frames.length === 1);
    assert.ok(b.frames[0]?.body.equals(body));
  });
}

function backpressureTests(fixture: TransportFixture): void {
  for (const channel of channels) {
    it(`accepts no more than its limit on the ${channel} channel, and sends all that it accepted`, async () => {
      const [a, b] = await fixture.pair();
      const body = Buffer.alloc(100_000, 1);
      let taken = 0;
      while (a.transport.send(b.storeId, channel, 0, 1, [body])) taken++;
      const bound = waitingBytesMax[channel];
      assert.ok(taken * body.length <= bound, `${taken} frames`);
      assert.ok(taken * body.length >= bound - 2 * body.length, `${taken} frames`);
      const waiting = a.transport.waitingBytes(b.storeId, channel);
      assert.ok(waiting >= taken * body.length && waiting <= bound, `${waiting} bytes wait`);
      await fixture.harness.settle(() => b.frames.length === taken);
      await fixture.harness.settle(() => a.transport.waitingBytes(b.storeId, channel) === 0);
      assert.equal(a.transport.send(b.storeId, channel, 0, 1, [body]), true);
    });
  }

  it("calls back once when the queued bytes fall below the limit, and never synchronously", async () => {
    const [a, b] = await fixture.pair();
    const calls: string[] = [];
    a.transport.whenBelow(b.storeId, "bulk", 0, () => calls.push("idle"));
    assert.equal(calls.length, 0);
    await fixture.harness.settle(() => calls.length === 1);
    while (a.send(b, "bulk", 0, 1, "x".repeat(50_000)));
    const half = waitingBytesMax.bulk / 2;
    let waited = -1;
    a.transport.whenBelow(b.storeId, "bulk", half, () => {
      waited = a.transport.waitingBytes(b.storeId, "bulk");
      calls.push("half");
    });
    a.transport.whenBelow(b.storeId, "bulk", 0, () => calls.push("none"));
    assert.equal(calls.length, 1);
    await fixture.harness.settle(() => calls.length === 3);
    assert.deepEqual(calls, ["idle", "half", "none"]);
    assert.ok(waited >= 0 && waited <= half, `${waited} bytes wait`);
  });

  it("reports an unknown node as not connected", async () => {
    const [a] = await fixture.pair();
    const nobody = fixture.node("z");
    assert.equal(a.send(nobody, "control", 0, 1, "x"), false);
    assert.equal(a.transport.waitingBytes(nobody.storeId, "control"), 0);
    let isCalled = false;
    a.transport.whenBelow(nobody.storeId, "control", 0, () => {
      isCalled = true;
    });
    assert.equal(isCalled, false);
    await fixture.harness.settle(() => isCalled);
  });
}

function disconnectionTests(fixture: TransportFixture): void {
  it("reports a stopped node immediately as a reset, and drops the frames queued for it", async () => {
    const [a, b] = await fixture.pair();
    let isCalled = false;
    while (a.send(b, "bulk", 0, 1, "x".repeat(100_000)));
    a.transport.whenBelow(b.storeId, "bulk", 0, () => {
      isCalled = true;
    });
    await b.close();
    await fixture.harness.settle(() => !a.sees(b) && isCalled);
    assert.deepEqual(a.events, ["connected b", `disconnected ${b.storeId} reset`]);
    for (const channel of channels) {
      assert.equal(a.send(b, channel, 0, 1, "x"), false);
      assert.equal(a.transport.waitingBytes(b.storeId, channel), 0);
    }
    assert.equal(a.transport.peers()[0]?.connected, false);
  });

  it("reconnects to a restarted node", async () => {
    const [a, b] = await fixture.pair();
    await b.close();
    await fixture.harness.settle(() => !a.sees(b));
    const again = fixture.node("b");
    again.transport.setPeers([fixture.harness.address("a", "b")]);
    await again.start();
    await fixture.harness.settle(() => a.sees(again) && again.sees(a));
    assert.ok(a.send(again, "append", 1, 2, "hello"));
    await fixture.harness.settle(() => again.frames.length === 1);
    assert.equal(a.transport.peers().length, 1);
  });

  it("reports a silent peer as disconnected but not reset, and reconnects afterwards", async () => {
    const [a, b] = await fixture.pair();
    fixture.harness.silence("a", "b");
    fixture.harness.silence("b", "a");
    await fixture.harness.settle(() => !a.sees(b) && !b.sees(a));
    assert.equal(a.events[1], `disconnected ${b.storeId} silent`);
    assert.equal(b.events[1], `disconnected ${a.storeId} silent`);
    fixture.harness.heal();
    await fixture.harness.settle(() => a.sees(b) && b.sees(a));
    assert.ok(b.send(a, "control", 0, 1, "back"));
    await fixture.harness.settle(() => a.frames.length === 1);
  });

  it("notices on both sides when only one direction is silent", async () => {
    const [a, b] = await fixture.pair();
    fixture.harness.silence("a", "b");
    await fixture.harness.settle(() => !a.sees(b) && !b.sees(a));
    fixture.harness.heal();
    await fixture.harness.settle(() => a.sees(b) && b.sees(a));
  });

  it("calls no callback and sends nothing after it is closed", async () => {
    const [a, b] = await fixture.pair();
    await a.close();
    await fixture.harness.settle(() => !b.sees(a));
    assert.deepEqual(a.events, ["connected b"]);
    assert.equal(a.send(b, "control", 0, 1, "x"), false);
  });

  it("flushes queued frames before it closes", async () => {
    const [a, b] = await fixture.pair();
    for (let i = 0; i < 50; i++) assert.ok(a.send(b, "control", 0, 1, `${i}`));
    await a.close();
    await fixture.harness.settle(() => !b.sees(a));
    assert.equal(b.frames.length, 50);
  });
}
