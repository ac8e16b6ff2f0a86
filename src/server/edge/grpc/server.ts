/**
 * The gRPC edge: the producer and worker streams, the standard health service and server
 * reflection. Every port serves all of them.
 *
 * Sockets are accepted here and injected into grpc-js, which on its own can neither limit their
 * number nor disconnect a client that does not read.
 */

import { once } from "node:events";
import { type AddressInfo, createServer, type Server as NetServer, type Socket } from "node:net";
import * as grpc from "@grpc/grpc-js";
import type {
  ProducerClientEvent,
  WorkerClientEvent,
} from "../../../common/api/protobuf/events.ts";
import { createEdgeLogs } from "../../../common/api/throttled-log.ts";
import { constants, messageBytesFor } from "../../../common/base/constants/index.ts";
import { type Acceptor, fallbackHost } from "../../../common/base/listener.ts";
import type { WebhookUrlCheck } from "../../../common/base/webhooks.ts";
import { certificateNameOf, tokenOfName } from "../../auth/client-certificate.ts";
import type { WorkerSession } from "../../router/admin/connected-workers.ts";
import type { Lease, WorkerOrigin } from "../../router/admin/lease-holders.ts";
import type { ConnectionTable } from "../../router/connection-table.ts";
import { TenantShares } from "../../router/tenant-shares.ts";
import { type CallAdapters, containStreamErrors, createCallAdapters } from "./call-adapter.ts";
import { HealthService } from "./health.ts";
import { ProducerHandler } from "./producer-stream.ts";
import { addReflection } from "./reflection.ts";
import { defineServices } from "./service-definitions.ts";
import { protocolError } from "./status.ts";
import type { StreamContext, StreamDeps } from "./stream-core.ts";
import { StreamSet } from "./stream-set.ts";
import { WorkerHandler } from "./worker-stream.ts";

export interface GrpcServerDeps
  extends Omit<StreamDeps, "rules" | "slowMs" | "logs" | "streamShares"> {
  readonly connectionTable: ConnectionTable;
  /** The TLS acceptor; absent for plaintext. */
  readonly acceptor?: Acceptor<Socket> | undefined;
  /**
   * Called with each new connection before anything is read. Returns true if another process serves
   * it.
   */
  readonly dispatch?: ((socket: Socket) => boolean) | undefined;
}

export interface GrpcServerOptions {
  readonly addresses: readonly { readonly host: string; readonly port: number }[];
  /** Maximum payload size, at most `constants.payloadBytesMax`. */
  readonly payloadBytes: number;
  readonly checkWebhookUrl: WebhookUrlCheck;
  /** Defaults for tasks and Readys. */
  readonly defaultMaxAttempts: number;
  readonly defaultLeaseMs: number;
  /** Duration above which a frame is logged as slow. */
  readonly slowMs: number;
}

export class GrpcServer {
  private readonly deps: StreamDeps;
  private readonly options: GrpcServerOptions;
  private readonly acceptor: Acceptor<Socket>;
  private readonly dispatch: GrpcServerDeps["dispatch"];
  private onConnection: (socket: Socket) => void = (socket) => void socket.destroy();
  private readonly connectionTable: ConnectionTable;
  private readonly streams: StreamSet;
  private readonly adapters: CallAdapters;
  private readonly grpcServer: grpc.Server;
  private readonly health = new HealthService([
    "producerpb.ProducerStream",
    "workerpb.WorkerStream",
  ]);
  private readonly sockets = new Set<Socket>();
  private listeners: NetServer[] = [];
  private unsubscribers: (() => void)[] = [];
  private streamsCreated = 0;
  private isDraining = false;
  /** The last reported health; null before the first check. */
  private isServing: boolean | null = null;

  constructor(deps: GrpcServerDeps, options: GrpcServerOptions) {
    const { payloadBytes, checkWebhookUrl, defaultMaxAttempts, defaultLeaseMs, slowMs } = options;
    const rules = {
      payloadBytes,
      checkWebhookUrl,
      maxAttempts: defaultMaxAttempts,
      leaseMs: defaultLeaseMs,
    };
    const streamShares = new TenantShares(deps.router.nodeBudget.buffers.grpcStreams);
    this.connectionTable = deps.connectionTable;
    this.deps = { ...deps, rules, slowMs, streamShares, logs: createEdgeLogs(deps) };
    this.acceptor = deps.acceptor ?? ((ready) => ready);
    this.dispatch = deps.dispatch;
    this.options = options;
    const messageBytes = messageBytesFor(payloadBytes);
    this.adapters = createCallAdapters(deps.router, deps.connectionTable, messageBytes);
    // grpc-js would write client input to standard error, bypassing our log and its rate limit.
    grpc.setLogVerbosity(grpc.logVerbosity.NONE);
    this.streams = new StreamSet(this.deps);
    this.grpcServer = new grpc.Server(serverOptions(this.adapters, messageBytes));
    this.addServices();
  }

  /** Open streams of each service. */
  get streamCounts(): { readonly producer: number; readonly worker: number } {
    return this.streams.counts;
  }

  /**
   * Returns the origin of the stream that holds a lease, or null if no stream on this node does.
   */
  originOf(lease: Lease): WorkerOrigin | null {
    return this.streams.holderOf(lease)?.core.origin ?? null;
  }

  /** Returns the tenant's open worker streams. */
  workersOf(tenant: string): WorkerSession[] {
    return this.streams.workersOf(tenant).map((stream) => stream.connection);
  }

  /** @returns the bound addresses, host:port, in the order of the options */
  async listen(): Promise<readonly string[]> {
    const injector = this.grpcServer.createConnectionInjector(
      grpc.ServerCredentials.createInsecure(),
    );
    containStreamErrors(this.grpcServer);
    this.onConnection = this.acceptor(
      (socket) =>
        this.deps.router.budget.run(() => {
          if (!socket.destroyed) injector.injectConnection(socket);
        }),
      (address, why) => this.deps.logs.rejections.write("connection rejected", { address, why }),
    );
    const { dispatch } = this;
    const bound: string[] = [];
    for (const address of this.options.addresses) {
      const options = { noDelay: true, pauseOnConnect: dispatch !== undefined };
      const listener = createServer(options, (socket) => {
        if (!dispatch?.(socket)) this.adopt(socket);
      });
      bound.push(await listenOn(listener, address));
      // For example, out of file descriptors: connections fail, but the listener keeps working.
      listener.on("error", (error) =>
        this.deps.logger.error("gRPC listener", { error: error.message }),
      );
      this.listeners.push(listener);
    }
    const { router, node } = this.deps;
    this.unsubscribers.push(
      router.onCancel((notice) => this.streams.notifyCancel(notice)),
      router.onSettings(() => this.streams.recallBuffered()),
      node.onChange(() => this.streams.sendCluster(node.nodes())),
    );
    this.streams.startSweeps(() => this.updateHealth());
    this.updateHealth();
    return bound;
  }

  /** Serves a connection that another process has accepted. Call `listen` first. */
  adopt(socket: Socket): void {
    this.sockets.add(socket);
    // grpc-js adds a listener too, but a reset must never be an unhandled error.
    socket.on("error", () => socket.destroy());
    socket.on("close", () => this.sockets.delete(socket));
    this.connectionTable.add(socket);
    if (socket.destroyed) return;
    // Make a socket that was accepted paused start reading into its buffer.
    socket.read(0);
    this.onConnection(socket);
  }

  /**
   * Rejects new streams, drops waiting Readys, and responds to outstanding creates and settles.
   * Streams then end with UNAVAILABLE, worker streams only once they hold no leases. Resolves when
   * all have ended, which can take as long as a lease.
   */
  drain(): Promise<void> {
    this.isDraining = true;
    this.updateHealth();
    return this.streams.drain();
  }

  /** Closes the remaining connections and the listeners. */
  async close(): Promise<void> {
    this.isDraining = true;
    this.updateHealth();
    for (const end of this.unsubscribers) end();
    this.unsubscribers = [];
    this.onConnection = (socket) => void socket.destroy();
    this.streams.close();
    const closed = this.listeners.map((listener) => once(listener.close(), "close"));
    this.listeners = [];
    await this.shutdown();
    for (const socket of this.sockets) socket.destroy();
    await Promise.all(closed);
  }

  /** Gives streams a short time to deliver their final status, then force-closes them. */
  private shutdown(): Promise<void> {
    return new Promise((resolve) => {
      const timer = this.deps.timers.after(constants.grpcCloseMs, () => {
        this.grpcServer.forceShutdown();
        resolve();
      });
      this.grpcServer.tryShutdown(() => {
        timer.cancel();
        resolve();
      });
    });
  }

  private addServices(): void {
    const services = defineServices();
    this.grpcServer.addService(services.producer, {
      Stream: (call: grpc.ServerDuplexStream<ProducerClientEvent, Buffer>) =>
        this.accept(call, (context) => new ProducerHandler(this.deps, context)),
    });
    this.grpcServer.addService(services.worker, {
      Stream: (call: grpc.ServerDuplexStream<WorkerClientEvent, Buffer>) =>
        this.accept(call, (context) => {
          return new WorkerHandler(this.deps, context, (stream) =>
            this.streams.indexWorker(stream),
          );
        }),
    });
    this.health.addTo(this.grpcServer, () => this.deps.node.clusterId());
    addReflection(this.grpcServer);
  }

  private accept<Event>(
    call: grpc.ServerDuplexStream<Event, Buffer>,
    create: (context: StreamContext<Event>) => ProducerHandler | WorkerHandler,
  ): void {
    const adapter = this.adapters.adapterOf(call.metadata);
    const rejection = this.streams.rejection;
    const requestId = `${this.deps.node.nodeId}-g${++this.streamsCreated}`;
    if (adapter === undefined || rejection !== null) {
      const status =
        rejection ?? protocolError("FAILED_PRECONDITION", "the call was not intercepted");
      const fields = { stream: requestId, service: call.getPath(), status: status.code };
      this.deps.logs.rejections.write("stream rejected", fields);
      call.emit("error", Object.assign(new Error(status.details), status));
      return;
    }
    const name = certificateNameOf(call.getAuthContext().sslPeerCertificate ?? {});
    const stream: ProducerHandler | WorkerHandler = create({
      call,
      certificateToken: name === null ? null : tokenOfName(name),
      adapter,
      requestId,
      onClosed: () => this.streams.delete(stream),
      disconnect: () => this.disconnect(call.getPeer()),
    });
    this.streams.add(stream);
  }

  private disconnect(peer: string): void {
    for (const socket of this.sockets) {
      if (`${socket.remoteAddress}:${socket.remotePort}` === peer) socket.destroy();
    }
  }

  /** The health service mirrors /readyz. */
  private updateHealth(): void {
    const isServing = !this.isDraining && this.deps.router.health().ready;
    if (isServing === this.isServing) return;
    this.isServing = isServing;
    this.health.setServing(isServing);
  }
}

function serverOptions(adapters: CallAdapters, messageBytes: number): grpc.ServerOptions {
  return {
    interceptors: [adapters.interceptor],
    "grpc.max_receive_message_length": messageBytes,
    // The acks for a full create frame can be larger than the maximum inbound message.
    "grpc.max_send_message_length": -1,
    "grpc.max_concurrent_streams": constants.grpcStreamsPerConnection,
    "grpc-node.max_session_memory": constants.grpcSessionMiB,
    "grpc.max_connection_idle_ms": constants.grpcIdleMs,
    "grpc.keepalive_time_ms": constants.grpcKeepaliveMs,
    "grpc.keepalive_timeout_ms": constants.grpcKeepaliveTimeoutMs,
  };
}

async function listenOn(
  listener: NetServer,
  { host, port }: { readonly host: string; readonly port: number },
): Promise<string> {
  const bind = (to: string) => once(listener.listen(port, to), "listening");
  await bind(host).catch((error) => bind(fallbackHost(host, error)));
  return `${host.includes(":") ? `[${host}]` : host}:${(listener.address() as AddressInfo).port}`;
}
