/** Nodes that speak TLS: each has to show a certificate of its own. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createConnection } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { connect } from "node:tls";
import { runCerts } from "../../../../src/cli/commands/certs.ts";
import type { CliSession } from "../../../../src/cli/session.ts";
import { Tls } from "../../../../src/common/platform/tls.ts";
import { FrameBatch } from "../../../../src/engine/transport/frame.ts";
import {
  createDialHandshake,
  type HandshakeDeps,
  nonceBytes,
} from "../../../../src/engine/transport/handshake.ts";
import { createTcpTransport } from "../../../../src/engine/transport/tcp-transport.ts";
import { nodeGroup, type Transport } from "../../../../src/engine/transport/transport.ts";
import { clusterIds } from "../../../contract/transport-node.ts";
import { identityOf, listenHost, secret, settle, systemEffects } from "./tcp-environment.ts";

const folder = mkdtempSync(join(tmpdir(), "quorumq-"));
/** Others in this process listen below. */
const ports = { a: 8001, b: 8002 } as const;
type Name = keyof typeof ports;

interface Node {
  readonly transport: Transport;
  readonly events: string[];
}

const session = {
  effects: systemEffects,
  output: { print: () => undefined },
} as unknown as CliSession;

const strangerDeps: HandshakeDeps = {
  nonce: () => Buffer.alloc(nonceBytes, 7),
  identity: () => identityOf({ nodeId: "b", storeId: 98, clusterId: clusterIds.one }),
  secrets: () => [secret],
  checkPeer: () => null,
};

before(async () => {
  await runCerts(session, ["a", "b", "client"], { out: folder });
});
after(() => rmSync(folder, { recursive: true }));

function tlsOf(certificate: string): Tls {
  const read = (name: string) => readFileSync(join(folder, `${name}.pem`), "utf8");
  const material = { cert: read(certificate), key: read(`${certificate}-key`), ca: read("ca") };
  return new Tls(systemEffects.timers, material);
}

/** @param certificate - "" for plaintext */
async function start(nodeId: Name, certificate: string, isOptional = false): Promise<Node> {
  const other = nodeId === "a" ? "b" : "a";
  const names = { nodeId, storeId: nodeId.charCodeAt(0), clusterId: clusterIds.one };
  const tls = certificate === "" ? null : tlsOf(certificate);
  const transport = createTcpTransport(systemEffects, {
    identity: identityOf(names),
    listen: { host: listenHost, port: ports[nodeId] },
    secrets: () => [secret],
    security: tls
      ? {
          acceptor: tls.acceptor({ certificates: "required", acceptsPlain: isOptional }),
          dial: (to) => tls.dial(to),
          isOptional,
        }
      : undefined,
  });
  const raft = `${listenHost}:${ports[other]}`;
  transport.setPeers([{ nodeId: other, raft, http: "", grpc: "" }]);
  const events: string[] = [];
  await transport.start({
    frame: () => undefined,
    connected: (peer) => events.push(`connected ${peer.nodeId}`),
    disconnected: () => undefined,
    rejected: (_address, reason) => events.push(reason),
  });
  return { transport, events };
}

async function meet(a: Node, b: Node, event: string): Promise<void> {
  await settle(() => a.events.includes(event));
  await Promise.all([a.transport.close(), b.transport.close()]);
}

test("nodes connect when each shows a certificate with its own name", async () => {
  await meet(await start("a", "a"), await start("b", "b"), "connected b");
});

test("5.3-01: a certificate with another name is rejected, although the same CA signed it", async () => {
  const [a, b] = [await start("a", "a"), await start("b", "client")];
  await meet(a, b, "certificate");
  assert.ok(!a.events.includes("connected b"));
});

test("a client without a certificate from the CA receives nothing", async () => {
  const a = await start("a", "a");
  const others = mkdtempSync(join(tmpdir(), "quorumq-"));
  await runCerts(session, ["b"], { out: others });
  const pem = (name: string) => readFileSync(join(others, `${name}.pem`));
  for (const shown of [{}, { cert: pem("b"), key: pem("b-key") }]) {
    const socket = connect({
      ...shown,
      host: listenHost,
      port: ports.a,
      rejectUnauthorized: false,
    });
    let heard = 0;
    socket.on("data", (chunk) => {
      heard += chunk.length;
    });
    socket.on("error", () => undefined);
    const handshake = createDialHandshake(strangerDeps, "control", "a");
    const batch = new FrameBatch();
    const { type, body } = handshake.opening ?? { type: 0, body: Buffer.alloc(0) };
    batch.add(nodeGroup, type, [body]);
    for (const bytes of batch.take(1_000)) socket.write(bytes);
    await once(socket, "close");
    assert.equal(heard, 0);
  }
  rmSync(others, { recursive: true });
  await a.transport.close();
});

test("a peer that hangs up during the TLS handshake is not reported for its certificate", async () => {
  const a = await start("a", "a");
  const handshakeRecord = Buffer.of(0x16);
  await once(createConnection(ports.a, listenHost).end(handshakeRecord).resume(), "close");
  await meet(a, await start("b", "b"), "connected b");
  assert.ok(!a.events.includes("certificate"));
});

test("5.3-01: a node without TLS is rejected, unless TLS is optional", async () => {
  await meet(await start("a", "a"), await start("b", ""), "certificate");
  await meet(await start("a", "a", true), await start("b", ""), "connected b");
});
