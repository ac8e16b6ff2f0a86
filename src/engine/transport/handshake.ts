/**
 * The handshake on a new connection between two nodes. It times out after one second.
 *
 *   dialer → hello          magic, protocol version, channel, nonce
 *   acceptor → challenge    nonce
 *   dialer → introduction   its identity, the expected node id, proof of the shared secret
 *   acceptor → welcome      its identity and its own proof; frames flow from here on
 *
 * The acceptor may instead send a rejection with a reason. A proof is an HMAC-SHA256 over the
 * transcript, including both nonces, with a label for the direction, so it cannot be replayed on
 * another connection or reflected. An unauthenticated client learns nothing about the cluster. The
 * proofs do not protect later frames.
 */
import { createHmac, timingSafeEqual } from "node:crypto";
import { assert } from "../../common/base/assert.ts";
import type { StoreId } from "../../common/base/brand.ts";
import { ByteReader, ByteWriter, DecodeError } from "../../common/base/bytes.ts";
import { type Codec, encodeWith, field, recordOf } from "../../common/base/codec.ts";
import { constants } from "../../common/base/constants/index.ts";
import {
  type Channel,
  channels,
  type NodeIdentity,
  type RejectionReason,
  rejectionTexts,
} from "./transport.ts";

/** Frame types that the transport itself uses, all in `nodeGroup`. */
export const transportFrames = {
  hello: 240,
  challenge: 241,
  introduction: 242,
  welcome: 243,
  rejection: 244,
  ping: 245,
  pong: 246,
  /** The sender's cluster id has changed. */
  cluster: 247,
} as const;

/** Nodes with different versions refuse each other. Compatible changes add a feature level instead. */
export const protocolVersion = 2;

/** Eight bytes that no other protocol begins with. */
export const handshakeMagic = Buffer.from("QuorumQ\n", "latin1");

export const nonceBytes = 32;
const proofBytes = 32;

const reasons = Object.keys(rejectionTexts) as RejectionReason[];

export interface HandshakeDeps {
  /** Returns fresh random bytes. */
  nonce(): Buffer;
  /** Returns this node's current identity. */
  identity(): NodeIdentity;
  /** Returns the secret that this node sends, followed by the others that it accepts. */
  secrets(): readonly [string, ...string[]];
  /**
   * Returns the reason to reject an authenticated peer, or null to accept it.
   * @param isExpected - whether the dialer reached the node that it meant to dial
   */
  checkPeer(peer: NodeIdentity, isExpected: boolean): RejectionReason | null;
}

export interface HandshakeMessage {
  readonly type: number;
  readonly body: Buffer;
}

export type HandshakeStep =
  | { readonly kind: "reply"; readonly message: HandshakeMessage }
  | {
      readonly kind: "done";
      readonly peer: NodeIdentity;
      readonly channel: Channel;
      /** The cluster id that this side sent. */
      readonly clusterId: string;
      readonly message: HandshakeMessage | null;
    }
  /** This side rejects the connection; `message` tells the other side why. */
  | {
      readonly kind: "reject";
      readonly reason: RejectionReason;
      readonly message: HandshakeMessage | null;
    }
  /** The other side rejected the connection. */
  | { readonly kind: "rejected"; readonly reason: RejectionReason };

export interface Handshake {
  /** The first message to send; null for the acceptor. */
  readonly opening: HandshakeMessage | null;
  /** Handles a message from the other side. Never throws on malformed input. */
  receive(type: number, body: Buffer): HandshakeStep;
}

/**
 * @param expectedId - the id of the dialed node
 * @param secret - the secret to use, if the peer does not know the newest one yet
 */
export function createDialHandshake(
  deps: HandshakeDeps,
  channel: Channel,
  expectedId: string,
  secret: string = deps.secrets()[0],
): Handshake {
  const transcript: Buffer[] = [encodeHello(channel, deps.nonce())];
  let clusterId = "";
  return {
    opening: { type: transportFrames.hello, body: transcript[0] as Buffer },
    receive(type, body) {
      if (type === transportFrames.rejection) return readRejection(body);
      if (
        transcript.length === 1 &&
        type === transportFrames.challenge &&
        body.length === nonceBytes
      ) {
        transcript.push(body);
        const identity = deps.identity();
        clusterId = identity.clusterId;
        const introduction = encodeWith(introductionCodec, { peer: identity, expectedId });
        transcript.push(prove(secret, "dialer", transcript, introduction));
        return reply(transportFrames.introduction, transcript[2] as Buffer);
      }
      if (transcript.length === 3 && type === transportFrames.welcome) {
        const proven = verify(secret, "acceptor", transcript, body);
        if (proven === null) return reject("secret", false);
        const peer = decodeExactly(identityCodec, proven);
        if (peer === null || !isValid(peer)) return reject("protocol", false);
        const reason = deps.checkPeer(peer, peer.nodeId === expectedId);
        if (reason !== null) return reject(reason, false);
        return { kind: "done", peer, channel, clusterId, message: null };
      }
      return reject("protocol", false);
    },
  };
}

export function createAcceptHandshake(deps: HandshakeDeps): Handshake {
  const transcript: Buffer[] = [];
  let channel: Channel = "control";

  function onHello(body: Buffer): HandshakeStep {
    const hello = orNull(() => decodeHello(body));
    if (hello === null || !hello.isMagic) return reject("magic", false);
    if (hello.version !== protocolVersion) return reject("version", true);
    if (hello.channel === undefined) return reject("protocol", true);
    channel = hello.channel;
    transcript.push(body, deps.nonce());
    return reply(transportFrames.challenge, transcript[1] as Buffer);
  }

  function onIntroduction(body: Buffer): HandshakeStep {
    // Respond with the secret that the peer used, since it may know no other.
    let secret = "";
    let proven: Buffer | null = null;
    for (const candidate of deps.secrets()) {
      secret = candidate;
      proven = verify(candidate, "dialer", transcript, body);
      if (proven !== null) break;
    }
    if (proven === null) return reject("secret", true);
    const introduction = decodeExactly(introductionCodec, proven);
    if (introduction === null || !isValid(introduction.peer)) return reject("protocol", true);
    const { peer, expectedId } = introduction;
    const identity = deps.identity();
    const reason = deps.checkPeer(peer, expectedId === identity.nodeId);
    if (reason !== null) return reject(reason, true);
    transcript.push(body);
    const welcome = prove(secret, "acceptor", transcript, encodeWith(identityCodec, identity));
    const message = { type: transportFrames.welcome, body: welcome };
    return { kind: "done", peer, channel, clusterId: identity.clusterId, message };
  }

  return {
    opening: null,
    receive(type, body) {
      if (transcript.length === 0)
        return type === transportFrames.hello ? onHello(body) : reject("magic", false);
      if (transcript.length === 2 && type === transportFrames.introduction)
        return onIntroduction(body);
      return reject("protocol", true);
    },
  };
}

function reply(type: number, body: Buffer): HandshakeStep {
  return { kind: "reply", message: { type, body } };
}

function reject(reason: RejectionReason, notifyPeer: boolean): HandshakeStep {
  const message = { type: transportFrames.rejection, body: Buffer.of(reasons.indexOf(reason)) };
  return { kind: "reject", reason, message: notifyPeer ? message : null };
}

function readRejection(body: Buffer): HandshakeStep {
  const reason = body.length === 1 ? reasons[body[0] as number] : undefined;
  return reason === undefined ? reject("protocol", false) : { kind: "rejected", reason };
}

/** These names are part of the HMAC input. */
type Side = "dialer" | "acceptor";

/** Returns the message with its proof appended. */
function prove(secret: string, side: Side, transcript: readonly Buffer[], message: Buffer): Buffer {
  assert(
    message.length + proofBytes <= constants.handshakeBytes,
    "an introduction",
    message.length,
  );
  return Buffer.concat([message, proofOf(secret, side, transcript, message)]);
}

/** Returns the message without its proof, or null if the proof is wrong. */
function verify(
  secret: string,
  side: Side,
  transcript: readonly Buffer[],
  bytes: Buffer,
): Buffer | null {
  if (bytes.length < proofBytes) return null;
  const message = bytes.subarray(0, bytes.length - proofBytes);
  const proof = bytes.subarray(bytes.length - proofBytes);
  return timingSafeEqual(proof, proofOf(secret, side, transcript, message)) ? message : null;
}

/** Each message is prefixed with its length, so that different transcripts never collide. */
function proofOf(
  secret: string,
  side: Side,
  transcript: readonly Buffer[],
  message: Buffer,
): Buffer {
  const hmac = createHmac("sha256", secret).update(`quorumq ${side}\n`);
  const length = Buffer.alloc(4);
  for (const bytes of [...transcript, message]) {
    length.writeUInt32BE(bytes.length);
    hmac.update(length).update(bytes);
  }
  return hmac.digest();
}

function encodeHello(channel: Channel, nonce: Buffer): Buffer {
  const writer = new ByteWriter(64);
  writer.bytes(handshakeMagic);
  writer.u16(protocolVersion);
  writer.u8(channels.indexOf(channel));
  writer.bytes(nonce);
  return writer.finish();
}

interface Hello {
  readonly isMagic: boolean;
  readonly version: number;
  readonly channel: Channel | undefined;
}

/** For another protocol version, only the magic and the version are read. */
function decodeHello(bytes: Buffer): Hello {
  const reader = new ByteReader(bytes);
  const isMagic = reader.bytes(handshakeMagic.length).equals(handshakeMagic);
  const version = reader.u16();
  if (version !== protocolVersion) return { isMagic, version, channel: undefined };
  const channel = channels[reader.u8()];
  if (reader.left !== nonceBytes) throw new DecodeError(`a nonce of ${reader.left} bytes`);
  return { isMagic, version, channel };
}

const { u16, utf8 } = field;

/** An introduction starts with the dialer's identity, and a welcome is that of the acceptor. */
export const identityCodec = recordOf<NodeIdentity>({
  storeId: field.u64 as Codec<StoreId>,
  levels: recordOf({ reads: u16, allows: u16 }),
  clusterId: utf8,
  nodeId: utf8,
  version: utf8,
  raft: utf8,
  http: utf8,
  grpc: utf8,
});

const introductionCodec = recordOf({ peer: identityCodec, expectedId: utf8 });

/** Returns null unless the bytes are exactly one value. */
function decodeExactly<T>(codec: Codec<T>, bytes: Buffer): T | null {
  const reader = new ByteReader(bytes);
  const value = orNull(() => codec.read(reader));
  return reader.left === 0 ? value : null;
}

function isValid({ storeId, clusterId, nodeId }: NodeIdentity): boolean {
  return storeId !== 0 && isClusterId(clusterId) && nodeId !== "";
}

/** Returns whether the string is 32 hex digits, or "" for an empty store. */
export function isClusterId(text: string): boolean {
  return text === "" || /^[0-9a-f]{32}$/.test(text);
}

function orNull<T>(decode: () => T): T | null {
  try {
    return decode();
  } catch (error) {
    if (error instanceof DecodeError) return null;
    throw error;
  }
}
