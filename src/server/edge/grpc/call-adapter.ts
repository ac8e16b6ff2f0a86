/**
 * The server-side adapter for grpc-js internals. No other file in this folder touches its private
 * fields.
 *
 * It provides inbound backpressure: a paused adapter reads no further message from the connection,
 * so the HTTP/2 window fills and the client must wait. Pausing the call itself is not enough,
 * because it still reads 16 more messages of up to 8 MiB each. The adapter also installs our
 * message assembler and batches writes.
 */

import type { EventEmitter } from "node:events";
import type { Socket } from "node:net";
import {
  type Metadata,
  type Server,
  type ServerDuplexStream,
  ServerInterceptingCall,
  type ServerInterceptingCallInterface,
  type ServerInterceptor,
  status,
} from "@grpc/grpc-js";
import {
  type MessageSink,
  tryReadMessage,
  writeMessages,
} from "../../../common/api/protobuf/grpc-framing.ts";
import { assert } from "../../../common/base/assert.ts";
import type { BufferPool } from "../../../common/base/byte-collector.ts";
import type { RequestBudget } from "../../../common/base/request-budget.ts";
import {
  type ConnectionActivity,
  type ConnectionTable,
  closedConnection,
} from "../../router/connection-table.ts";
import type { Router } from "../../router/router.ts";
import { MessageAssembler } from "./assembler.ts";
import {
  type CallFlow,
  ConnectionFlow,
  NodeFlow,
  type SessionSettings,
} from "./connection-flow.ts";

type Reader = Pick<ServerDuplexStream<unknown, Buffer>, "readableLength" | "emit">;

/** What the calls of a server share. */
interface CallResources {
  readonly budget: RequestBudget;
  readonly connections: ConnectionTable;
  /** The calls without a valid Hello, oldest first. They include health checks and reflection. */
  readonly unauthenticated: Set<Http2Stream>;
}

/** The HTTP/2 error ENHANCE_YOUR_CALM, which clients report as RESOURCE_EXHAUSTED. */
const enhanceYourCalm = 0xb;
/** The HTTP/2 error REFUSED_STREAM, after which a client may open the stream again. */
const refusedStream = 0x7;
/** The maximum length of a status's details. Most clients accept only 8 KiB of trailers. */
const detailsChars = 800;

export class CallAdapter {
  private isReading = true;
  private isRequested = false;
  /** Reads one more message. */
  private readonly read: () => void;
  /** The call's memory accounting. */
  readonly flow: CallFlow;
  readonly connection: ConnectionActivity;
  private readonly shared: CallResources;
  private readonly budget: RequestBudget;
  private readonly inner: CallInternals;
  private unsent: Buffer[] = [];
  private callbacks: (() => void)[] = [];
  private reader: Reader | null = null;

  constructor(call: ServerInterceptingCallInterface, flow: CallFlow, shared: CallResources) {
    this.shared = shared;
    this.budget = shared.budget;
    this.inner = internalsOf(call);
    const socket = this.inner.stream.session?.socket;
    this.connection = socket ? shared.connections.of(socket) : closedConnection;
    this.read = () => call.startRead();
    this.flow = flow;
  }

  /** Attributes the call and its connection to an authenticated caller. */
  identify(caller: { readonly tenant: string; readonly subject: string }): void {
    this.shared.unauthenticated.delete(this.inner.stream);
    this.connection.identify(caller);
    this.flow.connection.identify(caller.tenant);
  }

  /**
   * Sends a message, coalesced into one write with the others sent in this tick. The call's own
   * queue would hold each message until the previous one has been written.
   * @param done - called, in order, when the message has been written; never if the call ends first
   */
  write(frame: Buffer, done: () => void): void {
    this.callbacks.push(done);
    if (this.unsent.push(frame) === 1) process.nextTick(this.flush);
  }

  private readonly flush = (): void => {
    const { inner, unsent, callbacks } = this;
    this.unsent = [];
    this.callbacks = [];
    if (inner.checkCancelled() || !inner.stream.writable) return;
    inner.maybeSendMetadata();
    writeMessages(inner.stream, unsent, (error) => {
      // A failed write closes the stream, which cancels the call.
      if (!error) for (const done of callbacks) done();
    });
  };

  /** Enables direct delivery to the `data` listeners of the call's stream. */
  readDirectly(reader: Reader): void {
    this.reader = reader;
  }

  /**
   * Delivers a message immediately if a read is pending and no message is queued before it. grpc-js
   * would pause the HTTP/2 stream and await a Promise for each message.
   * @returns false if the message must be queued in grpc-js
   */
  maybeDeliver(withHeader: Buffer): boolean {
    const { inner, reader } = this;
    const isNext = inner.isReadPending && inner.readQueue.length === 0;
    if (!isNext || reader?.readableLength !== 0 || !this.isReading || this.budget.isExhausted)
      return false;
    const event = tryReadMessage(withHeader, inner.handler.deserialize);
    if (event === null) return false;
    try {
      reader.emit("data", event);
    } catch (bug) {
      // grpc-js would catch the error and send its message to the client, but a bug must stop the
      // node.
      queueMicrotask(() => {
        throw bug;
      });
    }
    return true;
  }

  /** Resumes reading, or pauses it from the next message on. */
  setReading(isReading: boolean): void {
    this.isReading = isReading;
    if (isReading && this.isRequested) {
      this.isRequested = false;
      this.read();
    }
  }

  requestRead(): void {
    if (this.isReading && !this.budget.isExhausted) {
      this.read();
      return;
    }
    this.isRequested = true;
    if (this.isReading) this.budget.defer(() => this.setReading(this.isReading));
  }
}

/** The adapters of a server's calls, keyed by the call's metadata object. */
export interface CallAdapters {
  readonly interceptor: ServerInterceptor;
  adapterOf(metadata: Metadata): CallAdapter | undefined;
}

export function createCallAdapters(
  { budget, nodeBudget: { buffers } }: Pick<Router, "budget" | "nodeBudget">,
  table: ConnectionTable,
  messageBytes: number,
): CallAdapters {
  const shared: CallResources = { budget, connections: table, unauthenticated: new Set() };
  const adapters = new WeakMap<Metadata, CallAdapter>();
  const connections = new WeakMap<object, ConnectionFlow>();
  const node = new NodeFlow(buffers);
  const connectionOf = ({ session }: Http2Stream): ConnectionFlow => {
    // A stream without a session is already closed.
    if (!session) return new ConnectionFlow(node, null);
    let connection = connections.get(session);
    if (!connection) {
      connection = new ConnectionFlow(node, session);
      connections.set(session, connection);
    }
    return connection;
  };
  return {
    interceptor: (_method, call) => {
      const connection = connectionOf(internalsOf(call).stream);
      const adapter = new CallAdapter(call, connection.call(), shared);
      trackCall(internalsOf(call).stream, adapter, shared, buffers.grpcStreams / 2);
      assembleMessages(call, adapter, connection, { pool: node.pool, messageBytes });
      return new AdaptedCall(call, adapters, adapter);
    },
    adapterOf: (metadata) => adapters.get(metadata),
  };
}

/** Counts a call until it closes. Beyond `unauthenticatedMax`, it replaces the oldest such call. */
function trackCall(
  stream: Http2Stream,
  { connection }: CallAdapter,
  { unauthenticated }: CallResources,
  unauthenticatedMax: number,
): void {
  connection.addCalls(1);
  unauthenticated.add(stream);
  stream.once("close", () => {
    connection.addCalls(-1);
    unauthenticated.delete(stream);
  });
  if (unauthenticated.size <= unauthenticatedMax) return;
  const [oldest = stream] = unauthenticated;
  unauthenticated.delete(oldest);
  oldest.close(enhanceYourCalm);
}

/**
 * Lets an HTTP/2 error that grpc-js does not catch end only its stream, instead of the process. Call it
 * after creating the server's connection injector.
 */
export function containStreamErrors(server: Server): void {
  const { http2Servers } = server as unknown as { http2Servers: Map<EventEmitter, unknown> };
  for (const http2Server of http2Servers.keys()) {
    const listeners = http2Server.listeners("stream");
    http2Server.removeAllListeners("stream").on("stream", (stream: Http2Stream, ...rest) => {
      try {
        for (const listener of listeners) listener(stream, ...rest);
      } catch (error) {
        if (!String((error as NodeJS.ErrnoException).code).startsWith("ERR_HTTP2_")) throw error;
        stream.destroy();
      }
    });
  }
}

/** The private fields of a grpc-js call. The version is pinned, and tests verify this shape. */
interface CallInternals {
  readonly stream: Http2Stream;
  decoder: { write(chunk: Buffer): Buffer[] };
  readonly handler: { deserialize(message: Buffer): unknown };
  /** Received but undelivered messages, and whether a read is pending. */
  readonly readQueue: readonly unknown[];
  readonly isReadPending: boolean;
  checkCancelled(): boolean;
  maybeSendMetadata(): void;
}

interface Http2Stream extends MessageSink {
  readonly session: (SessionSettings & { readonly socket?: Socket }) | undefined;
  close(code: number): void;
  destroy(): void;
  readonly writable: boolean;
  pause(): void;
  resume(): void;
  unshift(chunk: Buffer): void;
  once(event: "close", listener: () => void): void;
}

function internalsOf(call: ServerInterceptingCallInterface): CallInternals {
  const { stream, decoder } = call as unknown as Partial<CallInternals>;
  assert(typeof stream?.pause === "function", "grpc-js keeps the call's stream", 0);
  assert(typeof decoder?.write === "function", "grpc-js keeps the call's decoder", 0);
  return call as unknown as CallInternals;
}

function assembleMessages(
  call: ServerInterceptingCallInterface,
  adapter: CallAdapter,
  connection: ConnectionFlow,
  { pool, messageBytes }: { readonly pool: BufferPool; readonly messageBytes: number },
): void {
  const inner = internalsOf(call);
  const { stream } = inner;
  const assembler = new MessageAssembler(
    {
      pause: () => stream.pause(),
      resume: () => stream.resume(),
      maybeDeliver: (message) => adapter.maybeDeliver(message),
      unshift: (chunk) => stream.unshift(chunk),
      exhaust: (details) => {
        call.sendStatus({ code: status.RESOURCE_EXHAUSTED, details, metadata: null });
      },
    },
    connection,
    pool,
    messageBytes,
  );
  inner.decoder = assembler;
  if (!connection.streamOpened()) stream.close(refusedStream);
  stream.once("close", () => {
    assembler.drop();
    connection.streamClosed();
  });
}

class AdaptedCall extends ServerInterceptingCall {
  private readonly adapter: CallAdapter;

  constructor(
    inner: ServerInterceptingCallInterface,
    adapters: WeakMap<Metadata, CallAdapter>,
    adapter: CallAdapter,
  ) {
    super(inner, {
      start: (next) =>
        next({
          onReceiveMetadata: (metadata, deliver) => {
            adapters.set(metadata, adapter);
            deliver(metadata);
          },
        }),
      // The details can quote a client, so they are shortened and encoded as valid UTF-8.
      sendStatus: (ended, next) =>
        next({ ...ended, details: Buffer.from(ended.details.slice(0, detailsChars)).toString() }),
    });
    this.adapter = adapter;
  }

  override startRead(): void {
    this.adapter.requestRead();
  }
}
