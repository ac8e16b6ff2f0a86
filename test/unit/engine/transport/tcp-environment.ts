/**
 * Nodes with real sockets on the loopback interface, and a fault proxy for each direction between
 * two nodes.
 */
import { toStoreId } from "../../../../src/common/base/brand.ts";
import type { Logger } from "../../../../src/common/base/effects.ts";
import { createClock, createRandom, createTimers } from "../../../../src/common/platform/system.ts";
import { createTcpTransport } from "../../../../src/engine/transport/tcp-transport.ts";
import type {
  NodeAddress,
  NodeIdentity,
  Transport,
} from "../../../../src/engine/transport/transport.ts";
import type { NodeNames, TransportHarness } from "../../../contract/transport-node.ts";
import { FaultProxy } from "../../../integration/fault-proxy.ts";

export const secret = "a secret of the tests, long enough";

/** A short idle timeout keeps the tests fast: a tick is 50 ms. */
export const silenceMs = 200;
/** Shorter than the delays of the slow links in the tests. */
const stallMs = 1_000;

export const quietLogger: Logger = {
  debug: () => undefined,
  info: () => undefined,
  warn: () => undefined,
  error: () => undefined,
  child: () => quietLogger,
};

export function identityOf(names: NodeNames): NodeIdentity {
  const { nodeId, storeId, clusterId } = names;
  return {
    nodeId,
    storeId: toStoreId(storeId),
    clusterId,
    raft: `${nodeId}.example:7000`,
    http: `http://${nodeId}.example:8080`,
    grpc: `${nodeId}.example:9092`,
    version: "1.2.3",
    levels: { reads: 3, allows: 2 },
  };
}

export const systemEffects = {
  clock: createClock(),
  timers: createTimers(),
  random: createRandom(),
  logger: quietLogger,
};

function createTransport(
  names: NodeNames,
  port: number,
  logger: Logger,
  idleMs: number,
): Transport {
  const deps = { ...systemEffects, logger };
  const listen = { host: listenHost, port };
  const identity = identityOf(names);
  return createTcpTransport(deps, {
    identity,
    listen,
    secrets: () => [secret],
    idleMs,
    stallMs,
  });
}

/** Checks the condition at each event-loop iteration, for a minute at most. */
export async function settle(until: () => boolean): Promise<void> {
  const endMs = performance.now() + 60_000;
  while (!until()) {
    if (performance.now() > endMs) throw new Error(`not so within a minute: ${until.toString()}`);
    await new Promise((resolve) => {
      setTimeout(resolve, 1);
    });
  }
}

/** An address of the loopback network that no other process uses, so that any port is free. */
export const listenHost = `127.${64 + ((process.pid >> 16) % 64)}.${(process.pid >> 8) & 255}.${process.pid & 255}`;
const firstPort = 7001;

async function openProxy(): Promise<FaultProxy> {
  const proxy = new FaultProxy({ host: "127.0.0.1", port: 1 });
  await proxy.start();
  return proxy;
}

const nodeNames = ["a", "b", "c"];

export interface TcpHarness extends TransportHarness {
  /** The port on which the newest node with that id listens. */
  port(nodeId: string): number;
  /** The proxy between two nodes. */
  proxy(from: string, to: string): FaultProxy;
}

/** Each node reaches each other one through its own proxy. */
export async function createTcpHarness(
  logger = quietLogger,
  idleMs = silenceMs,
): Promise<TcpHarness> {
  const ways = new Map<string, FaultProxy>();
  for (const from of nodeNames) {
    for (const to of nodeNames) if (from !== to) ways.set(`${from} ${to}`, await openProxy());
  }
  let created = 0;

  function way(from: string, to: string): FaultProxy {
    const proxy = ways.get(`${from} ${to}`);
    if (proxy === undefined) throw new Error(`no way from ${from} to ${to}`);
    return proxy;
  }

  return {
    proxy: way,
    port: (nodeId) => way(nodeNames.find((other) => other !== nodeId) ?? "", nodeId).target.port,
    create(names) {
      const port = firstPort + created++;
      for (const from of nodeNames) {
        const proxy = ways.get(`${from} ${names.nodeId}`);
        if (proxy !== undefined) proxy.target = { host: listenHost, port };
      }
      return createTransport(names, port, logger, idleMs);
    },
    address: (to, from): NodeAddress => ({
      nodeId: to,
      raft: `127.0.0.1:${way(from, to).port}`,
      http: "",
      grpc: "",
    }),
    settle,
    silence(from, to) {
      way(from, to).silence("target");
      way(to, from).silence("dialer");
    },
    heal() {
      for (const proxy of ways.values()) proxy.heal();
    },
    async end() {
      for (const proxy of ways.values()) await proxy.close();
    },
  };
}
