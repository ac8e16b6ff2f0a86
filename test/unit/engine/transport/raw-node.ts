/** A faulty node: it completes the handshake as the test defines, and then sends any bytes. */
import { randomBytes } from "node:crypto";
import { connect, type Socket } from "node:net";
import { FrameBatch, FrameDecoder } from "../../../../src/engine/transport/frame.ts";
import {
  createDialHandshake,
  nonceBytes,
  transportFrames,
} from "../../../../src/engine/transport/handshake.ts";
import {
  type Channel,
  frameBodyBytesMax,
  type NodeIdentity,
  nodeGroup,
} from "../../../../src/engine/transport/transport.ts";
import { listenHost, secret } from "./tcp-environment.ts";

export interface Forgery {
  readonly identity: NodeIdentity;
  readonly secret?: string;
  readonly channel?: Channel;
  /** Id of the node that it wants to reach. */
  readonly wanted?: string;
}

export function encodeFrame(group: number, type: number, body: Uint8Array): Buffer {
  const batch = new FrameBatch();
  batch.add(group, type, [body]);
  return Buffer.concat(batch.take(Number.POSITIVE_INFINITY));
}

export class RawNode {
  readonly socket: Socket;
  /** Bytes that were sent. */
  readonly sent: Buffer[] = [];
  /** Received frames, including the handshake's. */
  readonly seen: { readonly type: number; readonly body: Buffer }[] = [];
  isConnected = false;
  isClosed = false;
  private onFrame: (type: number, body: Buffer) => void = () => undefined;

  constructor(port: number, from = "127.0.0.1", host = listenHost) {
    this.socket = connect({ port, host, localAddress: from, noDelay: true });
    const decoder = new FrameDecoder(frameBodyBytesMax, (_group, type, body) => {
      this.seen.push({ type, body });
      this.onFrame(type, body);
      return true;
    });
    this.socket.on("connect", () => {
      this.isConnected = true;
    });
    this.socket.on("data", (chunk: Buffer) => decoder.push(chunk));
    // `isClosed` shows the result
    this.socket.on("error", () => undefined);
    this.socket.on("close", () => {
      this.isClosed = true;
    });
  }

  get isWelcome(): boolean {
    return this.seen.some(({ type }) => type === transportFrames.welcome);
  }

  /** Number of the rejection's reason; undefined if the node was not rejected. */
  get rejection(): number | undefined {
    return this.seen.find(({ type }) => type === transportFrames.rejection)?.body[0];
  }

  send(bytes: Buffer): void {
    this.sent.push(bytes);
    this.socket.write(bytes);
  }

  /** Sends the Hello and the rest of the handshake. */
  handshake(forgery: Forgery): void {
    const { identity, channel = "append", wanted = "a" } = forgery;
    const deps = {
      nonce: () => randomBytes(nonceBytes),
      identity: () => identity,
      secrets: () => [forgery.secret ?? secret] as const,
      checkPeer: () => null,
    };
    const handshake = createDialHandshake(deps, channel, wanted);
    this.onFrame = (type, body) => {
      const step = handshake.receive(type, body);
      if (step.kind !== "reply") return;
      this.send(encodeFrame(nodeGroup, step.message.type, step.message.body));
    };
    if (handshake.opening === null) throw new Error("a dialer speaks first");
    this.send(encodeFrame(nodeGroup, handshake.opening.type, handshake.opening.body));
  }

  end(): void {
    this.socket.destroy();
  }
}
