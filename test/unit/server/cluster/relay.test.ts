/** A node with two processes and its peer, connected by a pipe and a transport that the test drives. */
import assert from "node:assert/strict";
import { Duplex } from "node:stream";
import { beforeEach, test } from "node:test";
import { setImmediate as tick } from "node:timers/promises";
import { type StoreId, toStoreId } from "../../../../src/common/base/brand.ts";
import { ByteWriter } from "../../../../src/common/base/bytes.ts";
import { constants, KiB, MiB } from "../../../../src/common/base/constants/index.ts";
import { localLevels } from "../../../../src/common/base/feature-level.ts";
import { createClock, createRandom, createTimers } from "../../../../src/common/platform/system.ts";
import {
  nodeFrames,
  shardFrames,
} from "../../../../src/engine/shard/replication/replica-frames.ts";
import {
  type NodeIdentity,
  nodeGroup,
  type Transport,
  type TransportListener,
  waitingBytesMax,
} from "../../../../src/engine/transport/transport.ts";
import { ProcessPeers } from "../../../../src/server/cluster/processes/peers.ts";
import { FrameSwitch, Relay } from "../../../../src/server/cluster/processes/relay.ts";
import { RelayedTransport } from "../../../../src/server/cluster/processes/relayed-transport.ts";

const effects = { clock: createClock(), timers: createTimers(), random: createRandom() };
const levels = localLevels();
const identityOf = (id: number) => ({ storeId: toStoreId(id), levels }) as NodeIdentity;
const [own, peer] = [identityOf(101), identityOf(103)];

/** The node's transport, whose send buffer empties only on `flush`. */
class Wire {
  readonly sent: Buffer[] = [];
  readonly rejected: StoreId[] = [];
  private waiting = 0;
  private waiters: (() => void)[] = [];
  readonly send: Transport["send"] = (_to, channel, _group, _type, parts) => {
    const body = Buffer.concat(parts);
    if (this.waiting > 0 && this.waiting + body.length > waitingBytesMax[channel]) return false;
    this.waiting += body.length;
    return this.sent.push(body) > 0;
  };
  readonly waitingBytes = () => this.waiting;
  readonly reject = (from: StoreId) => void this.rejected.push(from);
  readonly whenBelow: Transport["whenBelow"] = (_to, _channel, bytes, callback) => {
    if (this.waiting <= bytes) setImmediate(callback);
    else this.waiters.push(callback);
  };

  async flush(): Promise<void> {
    this.waiting = 0;
    for (const callback of this.waiters.splice(0)) callback();
    await settle();
  }
}

async function settle(): Promise<void> {
  for (let i = 0; i < 10; i++) await tick();
}

function recorder(events: string[]): TransportListener {
  return {
    frame: (_from, _channel, group, type, body) =>
      events.push(`${group === nodeGroup ? "node" : group} ${type} ${body.toString("hex", 0, 8)}`),
    connected: () => events.push("connected"),
    disconnected: () => events.push("disconnected"),
    rejected: () => undefined,
  };
}

let wire: Wire;
let node: FrameSwitch;
let child: RelayedTransport;
let inPrimary: string[];
let inChild: string[];
/** Null while the shard process reads its pipe, and otherwise the writes that wait for it. */
let blocked: (() => void)[] | null;

beforeEach(async () => {
  const end = (other: () => Duplex) =>
    new Duplex({
      read: () => undefined,
      write(chunk, _, done) {
        const pass = () => {
          other().push(chunk);
          done();
        };
        if (blocked) blocked.push(pass);
        else pass();
      },
    });
  const near: Duplex = end((): Duplex => far);
  const far: Duplex = end((): Duplex => near);
  [wire, inPrimary, inChild, blocked] = [new Wire(), [], [], null];
  const relay = new Relay({ ...effects, transport: wire }, near);
  node = new FrameSwitch(recorder(inPrimary), [relay], (shard) => shard % 2);
  child = new RelayedTransport(effects, far, () => new Map());
  await child.start(recorder(inChild));
  node.connected(peer);
  await settle();
  assert.deepEqual([inPrimary.splice(0), inChild.splice(0)], [["connected"], ["connected"]]);
});

const receive = (group: number, type: number, body: Buffer) =>
  node.frame(peer.storeId, "control", group, type, body);
const sendChunk = (body: Buffer) =>
  child.send(peer.storeId, "bulk", 1, shardFrames.snapshotChunk, [body]);

test("each process gets the frames and the heartbeats of its own shards", async () => {
  const heartbeats = new ByteWriter(32);
  for (const shard of [2, 3]) {
    heartbeats.u32(shard);
    heartbeats.sized(Buffer.alloc(0));
  }
  const both = heartbeats.finish();
  const half = both.length / 2;
  receive(0, shardFrames.raft, Buffer.of(0xa));
  receive(1, shardFrames.raft, Buffer.of(0xb));
  receive(nodeGroup, nodeFrames.heartbeats, both);
  receive(nodeGroup, nodeFrames.keepalive, Buffer.of(5));
  receive(nodeGroup, nodeFrames.welcome, Buffer.of(0xc));
  receive(nodeGroup, nodeFrames.eligibility, Buffer.of(0));
  await settle();
  const [first, second] = [both.toString("hex", 0, half), both.toString("hex", half)];
  assert.deepEqual(inPrimary, ["0 1 0a", `node 1 ${first}`, "node 2 0c", "node 5 00"]);
  assert.deepEqual(inChild, ["1 1 0b", `node 1 ${second}`, "node 10 05", "node 5 00"]);
});

test("only the primary speaks for the node", async () => {
  child.send(peer.storeId, "control", nodeGroup, nodeFrames.eligibility, [Buffer.of(0)]);
  await settle();
  assert.deepEqual(wire.sent, []);
});

test("a slow peer holds a shard process back, and every accepted frame arrives in order", async () => {
  let accepted = 0;
  const fill = async () => {
    while (sendChunk(Buffer.alloc(100 * KiB, accepted))) accepted++;
    await settle();
  };
  for (let i = 0; i < 5; i++) await fill();
  assert.ok(accepted * 100 * KiB < 2 * waitingBytesMax.bulk, `${accepted} frames are buffered`);
  let isBelow = false;
  child.whenBelow(peer.storeId, "bulk", 0, () => {
    isBelow = true;
  });
  await settle();
  assert.equal(isBelow, false);
  for (let i = 0; i < 3; i++) await wire.flush();
  assert.equal(isBelow, true);
  assert.deepEqual(
    wire.sent.map((body) => body[0]),
    Array.from({ length: accepted }, (_, i) => i),
  );
});

test("a frame waits while the primary's own traffic fills the send buffer", async () => {
  wire.send(peer.storeId, "bulk", 0, 0, [Buffer.alloc(waitingBytesMax.bulk)]);
  assert.ok(sendChunk(Buffer.of(7)));
  await settle();
  await wire.flush();
  assert.deepEqual(wire.sent.slice(1), [Buffer.of(7)]);
});

test("a frame for a connection that has ended does not reach the next one", async () => {
  assert.ok(sendChunk(Buffer.of(1)));
  node.disconnected(peer.storeId, true);
  node.connected(peer);
  await settle();
  assert.ok(sendChunk(Buffer.of(2)));
  await settle();
  assert.deepEqual([wire.sent, inChild], [[Buffer.of(2)], ["disconnected", "connected"]]);
});

test("the frames for a hung process are bounded, and their loss resets the connection", async () => {
  const waiting: (() => void)[] = [];
  blocked = waiting;
  const body = Buffer.alloc(8 * MiB);
  for (let i = 0; i < 20; i++) receive(1, shardFrames.raft, body);
  await settle();
  assert.equal(wire.rejected.length, 0);
  blocked = null;
  for (const pass of waiting) pass();
  await settle();
  assert.equal(inChild.length, constants.relayWaitingBytes / body.length);
  assert.deepEqual(wire.rejected, [peer.storeId]);
});

test("a call reaches the process that runs the shard, and fails when its node disconnects", async () => {
  const peersOf = (self: NodeIdentity, process: number, deliver: typeof toPeer) => {
    const send: Transport["send"] = (_to, _channel, _group, type, parts) =>
      Boolean(setImmediate(() => deliver(type, Buffer.concat(parts))));
    const siblings = { process, send: () => false };
    return new ProcessPeers({ ...effects, self: self.storeId, transport: { send }, siblings });
  };
  const toPeer = (type: number, body: Buffer): void => caller.frame(own.storeId, type, body);
  const processes = [0, 1].map((process) => peersOf(own, process, toPeer));
  const caller = peersOf(peer, 0, (type, body) =>
    processes[type === nodeFrames.addressed ? (body[0] ?? 0) : 0]?.frame(peer.storeId, type, body),
  );
  for (const [number, one] of processes.entries()) {
    one.calls.handle(({ reply }) => reply([Buffer.from(`process ${number}`)]));
    one.setOwners([1, 0]);
    one.connected(peer);
  }
  caller.connected(own);
  await settle();
  const call = (shard: number) =>
    new Promise((resolve) =>
      caller.calls.call(caller.addressOf(own.storeId, shard) as StoreId, { shard, kind: 1 }, [], {
        done: (body) => resolve(body.toString()),
        failed: ({ code }) => resolve(code),
      }),
    );
  assert.deepEqual([await call(0), await call(1)], ["process 1", "process 0"]);
  const broken = call(0);
  caller.disconnected(own.storeId);
  assert.equal(await broken, "unknown_outcome");
  assert.deepEqual(caller.list(), []);
  caller.calls.stop();
});
