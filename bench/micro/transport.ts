/**
 * Measures frames per second between two transports in one process, over TCP on the loopback
 * interface. Both ends share one thread, so the result is the CPU time that a frame costs both
 * together.
 *
 *   npx tsx bench/micro/transport.ts [seconds per size]
 */

import { toStoreId } from "../../src/common/base/brand.ts";
import type { Logger } from "../../src/common/base/effects.ts";
import { localLevels } from "../../src/common/base/feature-level.ts";
import { createClock, createRandom, createTimers } from "../../src/common/platform/system.ts";
import { createTcpTransport } from "../../src/engine/transport/tcp-transport.ts";
import type {
  NodeIdentity,
  Transport,
  TransportListener,
} from "../../src/engine/transport/transport.ts";
import { freePort } from "../free-port.ts";

const sizes = [30, 200, 2_000, 20_000, 250_000];
/** Frames sent per event-loop iteration, as a leader of several shards would. */
const framesPerIteration = 8;
/** Maximum number of bytes in flight. */
const windowBytes = 4 * 1024 * 1024;

const logger: Logger = {
  debug: () => undefined,
  info: () => undefined,
  warn: console.warn,
  error: console.error,
  child: () => logger,
};

class Endpoint implements TransportListener {
  readonly identity: NodeIdentity;
  readonly transport: Transport;
  isConnected = false;
  isClosing = false;
  frames = 0;
  bytes = 0;
  onFrame: (() => boolean) | null = null;
  private readonly changed: () => void;

  constructor(nodeId: string, port: number, changed: () => void) {
    this.changed = changed;
    const raft = `127.0.0.1:${port}`;
    const storeId = toStoreId(port);
    this.identity = {
      nodeId,
      storeId,
      raft,
      http: "",
      grpc: "",
      clusterId: "",
      version: "0",
      levels: localLevels(),
    };
    const deps = { clock: createClock(), timers: createTimers(), random: createRandom(), logger };
    const listen = { host: "127.0.0.1", port };
    this.transport = createTcpTransport(deps, {
      identity: this.identity,
      listen,
      secrets: () => [""],
    });
  }

  frame(_from: number, _channel: string, _group: number, _type: number, body: Buffer): void {
    this.frames++;
    this.bytes += body.length;
    this.onFrame?.();
  }

  connected(): void {
    this.isConnected = true;
    this.changed();
  }

  disconnected(): void {
    if (!this.isClosing) throw new Error("the connection was lost");
  }

  rejected(address: string, reason: string): void {
    throw new Error(`${address}: ${reason}`);
  }
}

async function connectedPair(): Promise<readonly [Endpoint, Endpoint]> {
  return new Promise((resolve, reject) => {
    const open = async () => {
      const ports = [await freePort(), await freePort()] as const;
      const check = () => {
        if (a.isConnected && b.isConnected) resolve([a, b]);
      };
      const a = new Endpoint("a", ports[0], check);
      const b = new Endpoint("b", ports[1], check);
      a.transport.setPeers([b.identity]);
      b.transport.setPeers([a.identity]);
      await a.transport.start(a);
      await b.transport.start(b);
    };
    open().catch(reject);
  });
}

/** Sends frames as fast as the other end receives them, a few per event-loop iteration. */
function run(a: Endpoint, b: Endpoint, size: number, seconds: number): Promise<string> {
  const body = Buffer.alloc(size, 7);
  const to = b.identity.storeId;
  const [firstFrames, firstBytes] = [b.frames, b.bytes];
  const fromMs = performance.now();
  const cpuBefore = process.cpuUsage();
  let sentBytes = 0;
  return new Promise((resolve) => {
    const iterate = () => {
      const tookMs = performance.now() - fromMs;
      if (tookMs >= seconds * 1000) {
        const frames = b.frames - firstFrames;
        const { user, system } = process.cpuUsage(cpuBefore);
        const rate = ((frames * 1000) / tookMs).toFixed(0).padStart(9);
        const cpu = ((user + system) / frames).toFixed(2).padStart(8);
        const volume = (((b.bytes - firstBytes) * 0.001) / tookMs).toFixed(0).padStart(6);
        resolve(
          `${String(size).padStart(7)} B ${rate} frames/s ${volume} MB/s ${cpu} µs CPU/frame`,
        );
        return;
      }
      for (let i = 0; i < framesPerIteration; i++) {
        if (sentBytes - (b.bytes - firstBytes) > windowBytes) break;
        if (!a.transport.send(to, "append", i, 1, [body])) break;
        sentBytes += size;
      }
      setImmediate(iterate);
    };
    iterate();
  });
}

/** Measures the mean round-trip time of a single frame. */
function roundTrips(a: Endpoint, b: Endpoint, count: number): Promise<string> {
  const body = Buffer.alloc(100, 7);
  const fromMs = performance.now();
  return new Promise((resolve) => {
    let left = count;
    b.onFrame = () => b.transport.send(a.identity.storeId, "append", 0, 1, [body]);
    a.onFrame = () => {
      if (left-- > 0) return a.transport.send(b.identity.storeId, "append", 0, 1, [body]);
      b.onFrame = null;
      a.onFrame = null;
      const us = ((performance.now() - fromMs) * 1000) / count;
      resolve(`round trip: ${us.toFixed(0)} µs`);
      return true;
    };
    a.onFrame();
  });
}

async function main(): Promise<void> {
  const seconds = Number(process.argv[2] ?? 2);
  const [a, b] = await connectedPair();
  await roundTrips(a, b, 2_000);
  console.log(await roundTrips(a, b, 20_000));
  await run(a, b, 200, 1);
  for (const size of sizes) console.log(await run(a, b, size, seconds));
  for (const end of [a, b]) end.isClosing = true;
  await a.transport.close();
  await b.transport.close();
}

await main();
