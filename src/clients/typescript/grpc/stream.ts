/** The SDK's adapter to grpc-js: a bidirectional stream of encoded frames to one endpoint. */

import { isIP, type Socket } from "node:net";
import { type ChannelCredentials, Client, credentials, Metadata, status } from "@grpc/grpc-js";
import type { ProducerEvent, WorkerEvent } from "../../../common/api/protobuf/client-events.ts";
import { errorCodeTrailer } from "../../../common/api/wire-errors.ts";
import { constants, messageBytesFor } from "../../../common/base/constants/index.ts";
import type { ErrorCode } from "../../../common/base/errors.ts";
import { describeThrown } from "../error-text.ts";
import { isErrorCode, QuorumQError } from "../errors.ts";
import { createClientEffects } from "../system.ts";
import type { ClientTls, TlsLoader } from "../tls.ts";
import { userAgent } from "../version.ts";
import { DirectCall, hookConnections } from "./call-adapter.ts";
import { watchConnection } from "./connection-monitor.ts";

export type ServerEvent = ProducerEvent | WorkerEvent;

export interface GrpcStreamEvents {
  /** Called with each event. An exception closes the stream with the error `internal`. */
  event(event: ServerEvent): void;
  /** Called repeatedly while nothing arrives on the connection, not even ping responses. */
  quiet?(): void;
  /** Called when a discovered address has passed its check, and the stream begins to connect. */
  verified?(): void;
  /** Called once when the stream closes, unless `destroy` was called first. */
  ended(error: QuorumQError): void;
}

export interface OpenStream {
  /**
   * Sends an encoded event. The buffer must not be modified afterwards. The first event is the
   * hello, and the second must wait for its response.
   */
  write(frame: Buffer): void;
  /** Half-closes the stream. The server then closes its side. */
  end(): void;
  /**
   * Cancels the stream. No further event is delivered, and the next stream uses a new connection.
   */
  destroy(): void;
}

/**
 * Opens streams of one service. A process's streams to one endpoint share a connection, so that
 * their writes in one event-loop iteration take one system call (with one task per message: 10,200
 * cycles/s, against 6,500 with a connection each). After a stream loses or abandons its connection,
 * the next stream uses a new one.
 */
export type StreamOpener = (endpoint: string, events: GrpcStreamEvents) => OpenStream;

/** The error for each final status of a stream. Any other status means a stopping or dead node. */
const statusCodes: Partial<Record<keyof typeof status, ErrorCode>> = {
  UNAUTHENTICATED: "unauthenticated",
  PERMISSION_DENIED: "permission_denied",
  INVALID_ARGUMENT: "invalid_argument",
  UNIMPLEMENTED: "method_not_allowed",
  FAILED_PRECONDITION: "not_leader",
  DEADLINE_EXCEEDED: "timeout",
  RESOURCE_EXHAUSTED: "overloaded",
  INTERNAL: "internal",
};

const realEffects = createClientEffects();

const channelOptions = {
  "grpc.primary_user_agent": userAgent,
  "grpc.max_receive_message_length": constants.clientMessageBytes,
  "grpc.max_send_message_length": messageBytesFor(constants.payloadBytesMax),
  // Many streams share the connection, and a frame of tasks must not wait for window updates.
  "grpc-node.flow_control_window": constants.clientConnectionBytes,
  // grpc-js would buffer a copy of each message for its retries; the SDK already keeps the frames.
  "grpc.enable_retries": 0,
  "grpc.enable_channelz": 0,
  "grpc.service_config_disable_resolution": 1,
  "grpc.keepalive_time_ms": constants.clientPingMs,
  // Ping responses are monitored by connection-monitor.ts instead.
  "grpc.keepalive_timeout_ms": constants.timerMsMax,
};

/** Callbacks for connections that go quiet, by peer address as grpc-js formats it. */
const listeners = new Map<string, Set<() => void>>();

function notifyQuiet({ remoteAddress = "", remotePort }: Socket): void {
  const host = isIP(remoteAddress) === 6 ? `[${remoteAddress}]` : remoteAddress;
  for (const quiet of [...(listeners.get(`${host}:${remotePort}`) ?? [])]) quiet();
}

/** Registers a callback and returns a function that removes it. */
function listen(peer: string, quiet: () => void): () => void {
  const all = listeners.get(peer) ?? new Set();
  listeners.set(peer, all.add(quiet));
  return () => {
    all.delete(quiet);
    if (all.size === 0 && listeners.get(peer) === all) listeners.delete(peer);
  };
}

/** Starts what lasts as long as an established call, and returns a function that ends it. */
function watchCall(
  call: DirectCall,
  peer: string,
  events: GrpcStreamEvents,
  isBackground: boolean,
) {
  const stopListening = events.quiet && listen(peer, () => events.quiet?.());
  const releaseProcess = call.holdProcess(isBackground);
  return (): void => {
    stopListening?.();
    releaseProcess();
  };
}

/**
 * @param path - the method, as "/package.Service/Method"
 * @param read - decodes an event; may throw DecodeError, which closes the stream
 * @param tls - undefined for plaintext. It must have been loaded before a stream is opened.
 * @param isBackground - whether the process may exit while the stream is open
 */
export function createGrpcOpener(
  path: string,
  read: (bytes: Buffer) => ServerEvent,
  tls?: TlsLoader,
  isBackground = false,
): StreamOpener {
  // Fixed settings that are malformed fail here, and not in a timer.
  if (tls?.current) credentialsOf(tls);
  let lost = 0;
  return (endpoint, events) => {
    const name = tls?.current?.serverName;
    // grpc-js shares a connection between channels with equal options. The loss counter makes the
    // next channel differ from one that lost its connection: the session does its own reconnecting,
    // and that channel's backoff would delay it.
    const options = {
      ...channelOptions,
      "grpc.enable_http_proxy": usesProxy(endpoint, process.env) ? 1 : 0,
      "quorumq.connections_lost": lost,
      ...(name !== undefined && { "grpc.ssl_target_name_override": name }),
    };
    const client = new Client(endpoint, credentialsOf(tls), options);
    const call = client.makeBidiStreamRequest(path, (frame: Buffer) => frame, read, new Metadata());
    let isClosed = false;
    let direct: DirectCall | null = null;
    let release = (): void => undefined;
    const destroy = (): void => {
      if (isClosed) return;
      isClosed = true;
      release();
      lost++;
      call.cancel();
      client.close();
    };
    // Frames are decoded lazily, so a malformed one may throw anywhere in its handler.
    const deliver = (event: ServerEvent): void => {
      if (isClosed) return;
      try {
        events.event(event);
      } catch (cause) {
        // The handler closed the stream and then ran the application's callbacks, which threw.
        if (isClosed) throw cause;
        destroy();
        events.ended(unusableEvent(endpoint, event, cause));
      }
    };
    call.on("data", (event: ServerEvent) => {
      if (direct === null) {
        direct = new DirectCall(call);
        release = watchCall(direct, call.getPeer(), events, isBackground);
        // Messages that arrived together with this one leave grpc-js before the next immediate.
        setImmediate(() => direct?.receive(read, deliver));
      }
      deliver(event);
    });
    // A failed call emits "error" and then "status"; "status" is always emitted.
    call.on("error", () => undefined);
    call.on("status", ({ code, details, metadata }) => {
      if (isClosed) return;
      isClosed = true;
      release();
      if (code === status.UNAVAILABLE) lost++;
      client.close();
      const message = `${endpoint}: ${reasonOf(code, details)}`;
      events.ended(new QuorumQError(errorCodeOf(code, metadata), message));
    });
    return {
      write(frame) {
        if (isClosed) return;
        if (direct === null) call.write(frame);
        else direct.write(frame);
      },
      end() {
        // Writes are flushed at the end of the tick, but `end` would take effect immediately.
        setImmediate(() => {
          if (!isClosed) call.end();
        });
      },
      destroy,
    };
  };
}

/** A node names the error behind UNAVAILABLE in a trailer. A lost connection has none. */
function errorCodeOf(code: status, trailers: Metadata): ErrorCode {
  const named = String(trailers.get(errorCodeTrailer)[0]);
  return (
    statusCodes[status[code] as keyof typeof status] ?? (isErrorCode(named) ? named : "draining")
  );
}

function unusableEvent(endpoint: string, { kind }: ServerEvent, cause: unknown): QuorumQError {
  const text = `${endpoint}: cannot process the server's message (${kind}): ${describeThrown(cause)}`;
  return new QuorumQError("internal", text, { cause });
}

/** Extracts the reason for a failed connection from the boilerplate that grpc-js adds. */
function reasonOf(code: status, details: string): string {
  const reason = details
    .replace(/^No connection established\. Last error: (Error: )?/u, "")
    .replace(/( \([-0-9TZ:.]+\))?\. Resolution note: $/u, "");
  return reason === "" || reason === "null" ? (status[code] ?? String(code)) : reason;
}

const loopback = /^(localhost|127\.\d+\.\d+\.\d+|\[?::1\]?)(:\d+)?$/iu;

/**
 * Returns whether a stream goes through a proxy: only if `grpc_proxy` is set and the endpoint is
 * not local. `no_grpc_proxy` and `no_proxy` define exceptions.
 *
 * By default grpc-js also honors `http_proxy` and `https_proxy`, but companies set those for web
 * traffic, and such a proxy rejects or cannot reach internal hosts. Other database and queue
 * clients, and Node's own fetch, also connect directly.
 * @param endpoint - host:port
 */
export function usesProxy(
  endpoint: string,
  env: Readonly<Record<string, string | undefined>>,
): boolean {
  return (env["grpc_proxy"] ?? "") !== "" && !loopback.test(endpoint);
}

function credentialsOf(tls: TlsLoader | undefined): ChannelCredentials {
  const channel = tls ? secureCredentials(tls.current ?? {}) : credentials.createInsecure();
  // Connections are monitored with the real clock, because that is what times the pings of grpc-js.
  hookConnections(channel, (socket) =>
    watchConnection(socket, realEffects, () => notifyQuiet(socket)),
  );
  return channel;
}

const credentialsCache = new Map<string, ChannelCredentials>();

/**
 * Returns cached credentials for the settings, because streams share a connection only if they use
 * the same credentials object.
 */
function secureCredentials(tls: ClientTls): ChannelCredentials {
  const { ca, cert, key } = tls;
  const name = [ca, cert, key].map((pem) => String(pem ?? "")).join("\n\n");
  let found = credentialsCache.get(name);
  if (found === undefined) {
    found = credentials.createSsl(bytesOf(ca), bytesOf(key), bytesOf(cert));
    if (credentialsCache.size >= constants.clientTlsCredentials) credentialsCache.clear();
    credentialsCache.set(name, found);
  }
  return found;
}

function bytesOf(pem: string | Buffer | undefined): Buffer | null {
  return pem === undefined ? null : Buffer.from(pem);
}
