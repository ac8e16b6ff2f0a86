/** RPC between the primary process and one shard process over Node's IPC channel. */
import type { Serializable } from "node:child_process";
import type { Socket } from "node:net";
import { QueueError } from "../../../common/base/errors.ts";
import type { ClusterFile } from "../../../engine/storage/cluster-file.ts";
import { StorageError } from "../../../engine/storage/kv.ts";
import type { DataDirectory } from "../../../engine/storage/store-directory.ts";
import type { PeerContact } from "../../../engine/transport/transport.ts";
import type { Config } from "../../config/config.ts";
import type { LedShard } from "../placement/cluster-map.ts";
import type { PlacementTable } from "../placement/table.ts";
import type { LinkKey } from "./link.ts";
import type { ShardStatus } from "./process-role.ts";

/** The start-up parameters of a shard process. */
export interface ProcessParameters {
  readonly config: Config;
  readonly key: LinkKey;
  /** The number of this process, from 1 up. */
  readonly process: number;
  /** The process of each shard, by shard number. */
  readonly owners: readonly number[];
  /** The data directory, listing only this process's shards. */
  readonly directory: Omit<DataDirectory, "release">;
}

/** What a shard process learns from the primary, once the cluster has stored a table. */
export interface MirroredState {
  readonly file: ClusterFile;
  readonly table: PlacementTable;
  readonly contacts: ReadonlyMap<string, PeerContact>;
  /** The process of each shard, by shard number. */
  readonly owners: readonly number[];
  /** The shards that their owners must close. */
  readonly released: ReadonlySet<number>;
  /** The shards that any process of the node leads. */
  readonly led: readonly LedShard[];
}

/** What the primary learns from a shard process. */
export interface ProcessReport {
  readonly led: readonly LedShard[];
  /** A table that the process has read or committed before the primary had it; otherwise null. */
  readonly table: PlacementTable | null;
}

/** Requests from the primary to a shard process. */
export interface ShardProcessApi {
  /** Opens its shards. Returns the port on which the process listens for the other processes. */
  open(parameters: ProcessParameters): Promise<number>;
  /** Resolves when the process is serving. `ports` lists all processes by number. */
  serve(ports: readonly number[]): Promise<void>;
  status(): ShardStatus;
  /** Returns the metrics in the Prometheus text format. */
  metrics(): Promise<string>;
  /** Serves a gRPC connection. */
  connection(body: null, socket: Socket | undefined): void;
  /** Resolves when the process has applied the state and, the first time, opened its replicas. */
  mirror(state: MirroredState): Promise<void>;
  /** Resolves when the process has opened or closed a shard's replica, as the last state requires. */
  sync(shard: number): Promise<void>;
  reload(): Promise<void>;
  /** Resolves when the process has no more clients. */
  drain(): Promise<void>;
  /** Closes its shards and exits. */
  close(): void;
}

/** Requests from a shard process to the primary. */
export interface PrimaryApi {
  report(report: ProcessReport): void;
}

/** One end: a ChildProcess, or `process` in the child. */
export interface IpcEndpoint {
  send(
    message: Serializable,
    socket: Socket | undefined,
    done: (error: Error | null) => void,
  ): void;
  on(event: "message", listener: (message: Message, socket?: Socket) => void): unknown;
}

type Message =
  | { readonly kind: "request"; readonly id: number; readonly name: string; readonly body: unknown }
  | { readonly kind: "response"; readonly id: number; readonly body: unknown }
  | { readonly kind: "error"; readonly id: number; readonly text: string };

type Handler = (body: never, socket: Socket | undefined) => unknown;
type Handlers<Names> = Record<keyof Names, Handler>;

interface PendingRequest {
  readonly resolve: (body: never) => void;
  readonly reject: (error: QueueError) => void;
}

/**
 * Requests to a dead process stay pending, because the node exits when any of its processes does.
 */
export class IpcChannel<Remote extends Handlers<Remote>, Local extends Handlers<Local>> {
  private readonly endpoint: IpcEndpoint;
  private readonly handlers: Local;
  private readonly pending = new Map<number, PendingRequest>();
  private lastId = 0;
  private unsent = 0;

  constructor(endpoint: IpcEndpoint, handlers: Local) {
    this.endpoint = endpoint;
    this.handlers = handlers;
    endpoint.on("message", (message, socket) => void this.receive(message, socket));
  }

  /** The number of pending requests and unsent messages. */
  get backlog(): number {
    return this.pending.size + this.unsent;
  }

  /** @throws QueueError overloaded, with the remote error's message */
  request<Name extends keyof Remote & string>(
    name: Name,
    body?: Parameters<Remote[Name]>[0],
  ): Promise<Awaited<ReturnType<Remote[Name]>>> {
    const id = ++this.lastId;
    this.send({ kind: "request", id, name, body });
    return new Promise((resolve, reject) => this.pending.set(id, { resolve, reject }));
  }

  /** Sends a one-way request. Node drops the message if the receiver cannot accept its socket. */
  notify<Name extends keyof Remote & string>(
    name: Name,
    body?: Parameters<Remote[Name]>[0],
    socket?: Socket,
  ): void {
    this.send({ kind: "request", id: 0, name, body }, socket);
  }

  private send(message: Message, socket?: Socket): void {
    let isSent = false;
    this.unsent++;
    // Node calls back again each time that it resends a socket.
    this.endpoint.send(message, socket, (error) => {
      if (!isSent) this.unsent--;
      isSent = true;
      if (error) socket?.destroy();
    });
  }

  private async receive(message: Message, socket: Socket | undefined): Promise<void> {
    const { id } = message;
    if (message.kind !== "request") {
      const pending = this.pending.get(id);
      this.pending.delete(id);
      if (message.kind === "response") pending?.resolve(message.body as never);
      else pending?.reject(new QueueError("overloaded", message.text));
      return;
    }
    try {
      const body = await this.handlers[message.name as keyof Local](message.body as never, socket);
      if (id !== 0) this.send({ kind: "response", id, body });
    } catch (error) {
      // Any other error is a bug and terminates the process.
      if (!(error instanceof QueueError || error instanceof StorageError)) throw error;
      this.send({ kind: "error", id, text: error.message });
    }
  }
}
