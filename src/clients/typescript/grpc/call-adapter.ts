/**
 * The SDK's only access to private members of grpc-js. The SDK bundles a pinned version, and tests
 * cover every private field used here.
 *
 * `DirectCall` sends and receives the messages of an established call directly on its HTTP/2
 * stream, while grpc-js still connects, pings and reports the status. The regular path sends each
 * message through five layers of Promises, and its retry layer writes a message only after the
 * previous one has left, even with retries disabled. A worker's results and its next Ready would
 * then arrive separately and cost two commits.
 */

import type { ClientHttp2Stream } from "node:http2";
import { isIP, type Socket } from "node:net";
import type { ChannelCredentials } from "@grpc/grpc-js";
import { tryReadMessage, writeMessages } from "../../../common/api/protobuf/grpc-framing.ts";

/** The lowest layer of a call. */
interface SubchannelCall {
  readonly http2Stream: ClientHttp2Stream;
  /** Receives each incoming message, including its length prefix. */
  tryPush(message: Buffer): void;
}

/** The layers from the stream that grpc-js returns down to the retry layer and its attempts. */
interface Layers {
  readonly call: {
    readonly call: {
      readonly child: {
        readonly underlyingCalls: readonly { readonly call: { readonly child: SubchannelCall } }[];
      };
    };
  };
}

const foregroundCalls = new WeakMap<object, number>();

export class DirectCall {
  private readonly lowest: SubchannelCall;
  private unsent: Buffer[] = [];

  /** @param call - a call that has received a message and has flushed all writes */
  constructor(call: object) {
    const { underlyingCalls } = (call as Layers).call.call.child;
    this.lowest = underlyingCalls.at(-1)?.call.child as SubchannelCall;
  }

  /**
   * Makes the call's connection keep the process alive only while it has calls that are not in the
   * background. By itself, grpc-js does so while it has any.
   * @returns a function to call when the call has ended
   */
  holdProcess(isBackground: boolean): () => void {
    const { session } = this.lowest.http2Stream;
    const count = (change: number): void => {
      if (session === undefined || session.destroyed) return;
      const calls = (foregroundCalls.get(session) ?? 0) + (isBackground ? 0 : change);
      foregroundCalls.set(session, calls);
      if (calls > 0) session.ref();
      else session.unref();
    };
    count(1);
    return () => count(-1);
  }

  /** Sends a message, batched with the others written in the same tick. */
  write(message: Buffer): void {
    if (this.unsent.push(message) === 1) process.nextTick(this.flush);
  }

  private readonly flush = (): void => {
    const { http2Stream } = this.lowest;
    // A failed write closes the stream, and grpc-js reports the status.
    if (http2Stream.writable) writeMessages(http2Stream, this.unsent);
    this.unsent = [];
  };

  /**
   * Routes all further received messages to `onEvent`. No earlier message may still be buffered in
   * grpc-js.
   * @param read - decodes a message. After a malformed or compressed message, grpc-js receives all
   *   messages again, so that it can report the error or decompress them in order.
   */
  receive<Event>(read: (message: Buffer) => Event, onEvent: (event: Event) => void): void {
    const { lowest } = this;
    const { tryPush } = lowest;
    lowest.tryPush = (framed) => {
      const event = tryReadMessage(framed, read);
      if (event !== null) return onEvent(event);
      lowest.tryPush = tryPush;
      lowest.tryPush(framed);
    };
  }
}

const hooked = new WeakSet<ChannelCredentials>();

/** Calls `onSocket` for every connection made with these credentials. Only the first call counts. */
export function hookConnections(
  credentials: ChannelCredentials,
  onSocket: (socket: Socket) => void,
): void {
  if (hooked.has(credentials)) return;
  hooked.add(credentials);
  const create = credentials._createSecureConnector.bind(credentials);
  credentials._createSecureConnector = (...args) => {
    const connector = create(...args);
    omitIpFromSni(connector);
    const connect = connector.connect.bind(connector);
    connector.connect = (socket) => {
      onSocket(socket);
      return connect(socket);
    };
    return connector;
  };
}

/**
 * SNI allows host names but not IP addresses (RFC 6066, 3). grpc-js sends both, and Node warns each
 * time.
 */
function omitIpFromSni(connector: object): void {
  const { connectionOptions } = connector as {
    readonly connectionOptions?: { servername?: string | undefined };
  };
  if (connectionOptions && isIP(connectionOptions.servername ?? "") !== 0) {
    delete connectionOptions.servername;
  }
}
