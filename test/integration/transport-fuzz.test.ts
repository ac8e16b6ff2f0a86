/**
 * Sends invalid frames to a listening node, from unauthenticated connections and from an
 * authenticated node that misbehaves. `FRAMES=1000000` sets their number, and `SEED=n` the seed.
 */
import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { constants, MiB } from "../../src/common/base/constants/index.ts";
import { nodeGroup } from "../../src/engine/transport/transport.ts";
import { ClusterNode, clusterIds } from "../contract/transport-node.ts";
import { isNightly } from "../prerequisites.ts";
import { Stream } from "../sim/random.ts";
import { encodeFrame, RawNode } from "../unit/engine/transport/raw-node.ts";
import {
  createTcpHarness,
  identityOf,
  settle,
  type TcpHarness,
} from "../unit/engine/transport/tcp-environment.ts";

const wanted = Number(process.env["FRAMES"] ?? (isNightly ? 1_000_000 : 20_000));
const seed = Number(process.env["SEED"] ?? 7);
const hangMs = 250;
const namesOfB = { nodeId: "b", storeId: 2, clusterId: clusterIds.one };

let harness: TcpHarness;
let a: ClusterNode;
let peer: ClusterNode;

before(async () => {
  harness = await createTcpHarness();
  const namesOfA = { nodeId: "a", storeId: 1, clusterId: clusterIds.one };
  a = new ClusterNode(namesOfA, harness.create(namesOfA));
  peer = new ClusterNode(namesOfB, harness.create(namesOfB));
  a.transport.setPeers([harness.address("b", "a")]);
  peer.transport.setPeers([harness.address("a", "b")]);
  await a.start();
  await peer.start();
  await settle(() => a.sees(peer) && peer.sees(a));
  // from now on the raw node takes b's place on the append channel
  harness.proxy("b", "a").isClosedToAll = true;
});

after(async () => {
  await a.close();
  await peer.close();
  await harness.end();
});

/** A complete frame with an existing group and type, and random content. */
function wholeFrame(random: Stream): Buffer {
  const body = Buffer.alloc(random.between(0, random.chance(0.01) ? 60_000 : 300));
  random.source.fill(body);
  return encodeFrame(
    random.chance(0.3) ? nodeGroup : random.between(0, 255),
    random.between(0, 239),
    body,
  );
}

function mutated(bytes: Buffer, random: Stream): Buffer {
  const copy = Buffer.from(bytes);
  const at = random.between(0, copy.length - 1);
  switch (random.between(0, 5)) {
    case 0:
      copy[at] = (copy[at] as number) ^ (1 << random.between(0, 7));
      return copy;
    case 1:
      return copy.subarray(0, at);
    case 2:
      random.source.fill(copy);
      return copy;
    case 3:
      copy.writeUInt32BE(random.between(0, 0xffff_ffff), 0);
      return copy;
    case 4:
      copy.writeUInt32BE(random.between(0, 2 * constants.frameBytes), 4);
      return copy;
    default:
      random.source.fill(copy.subarray(at, at + 4));
      return copy;
  }
}

function nextIteration(): Promise<void> {
  return new Promise((resolve) => {
    setImmediate(resolve);
  });
}

async function closed(raw: RawNode): Promise<void> {
  while (!raw.isClosed) await nextIteration();
}

let dials = 0;

/** Uses one source address after the other, because each has a limited number of ports. */
function dial(): RawNode {
  dials = (dials + 1) % 250;
  return new RawNode(harness.port("a"), `127.0.1.${dials + 1}`);
}

/** A handshake must end within a second; on a busy machine that may need a second try. */
async function dialAsB(): Promise<RawNode> {
  for (let tries = 3; ; tries--) {
    const raw = dial();
    raw.handshake({ identity: identityOf(namesOfB) });
    while (!raw.isWelcome && !raw.isClosed) await nextIteration();
    if (raw.isWelcome) return raw;
    assert.ok(
      raw.rejection === undefined && tries > 1,
      `an authenticated node is rejected: ${raw.rejection}`,
    );
  }
}

/** b sends complete frames and then an invalid one. @returns how many frames were sent */
async function sendAuthenticated(random: Stream): Promise<number> {
  const raw = await dialAsB();
  const frames = Array.from({ length: random.between(1, 20) }, () => wholeFrame(random));
  const before = a.frames.length;
  const bytes = Buffer.concat([...frames, mutated(wholeFrame(random), random)]);
  const cut = random.between(0, bytes.length);
  raw.socket.write(bytes.subarray(0, cut));
  if (random.chance(0.5)) await nextIteration();
  raw.socket.end(bytes.subarray(cut));
  await closed(raw);
  assert.ok(a.frames.length >= before + frames.length, "complete frames are accepted");
  a.frames.length = 0;
  return frames.length + 1;
}

/** Sends a recorded handshake with changes. */
async function sendUnauthenticated(handshake: readonly Buffer[], random: Stream): Promise<number> {
  const raw = dial();
  for (const bytes of handshake) raw.socket.write(mutated(bytes, random));
  raw.socket.end();
  await closed(raw);
  assert.ok(!raw.isWelcome);
  return handshake.length;
}

test(`5.3-11 ${wanted} frames to a listening node: it survives, never hangs, and its memory does not grow (seed ${seed})`, async (t) => {
  const random = new Stream(seed, "listener");
  const model = new RawNode(harness.port("a"));
  model.handshake({ identity: identityOf(namesOfB) });
  await settle(() => model.isWelcome);
  const handshake = [...model.sent, wholeFrame(random)];
  model.end();
  let sent = 0;
  let longestMs = 0;
  let rssBefore = 0;
  const startMs = performance.now();
  while (sent < wanted) {
    // CPU time, because on a busy machine the clock advances while this process waits
    const cpu = process.cpuUsage();
    sent += random.chance(0.2)
      ? await sendUnauthenticated(handshake, random)
      : await sendAuthenticated(random);
    const { user, system } = process.cpuUsage(cpu);
    longestMs = Math.max(longestMs, (user + system) / 1_000);
    if (rssBefore === 0 && sent > wanted / 4) rssBefore = process.memoryUsage().rss;
  }
  const seconds = Math.round((performance.now() - startMs) / 1_000);
  const grown = process.memoryUsage().rss - rssBefore;
  t.diagnostic(
    `${sent} frames in ${seconds} s, longest ${Math.round(longestMs)} ms, ${Math.round(grown / MiB)} MiB more`,
  );
  assert.ok(longestMs < hangMs, `${longestMs} ms for one handshake`);
  assert.ok(grown < 64 * MiB, `${grown} bytes of memory more than after a quarter`);
  assert.ok(a.sees(peer) && peer.sees(a), "the peer was served throughout");
  const count = peer.frames.length;
  assert.ok(a.send(peer, "control", 1, 2, "well"));
  await settle(() => peer.frames.length > count);
});
