/**
 * Tracks the open HTTP connections and closes them gracefully when the node stops: every accepted
 * request gets its response, and no connection is reset.
 *
 * Node's `server.close` guarantees neither. It destroys connections that look idle but hold an
 * unread request. It also leaves a connection whose last response is sent later open until the
 * client disconnects; because fetch keeps connections for reuse, that consumed the whole shutdown
 * timeout.
 *
 * States: open → closing (no new connections; each closes after its last response) → closed.
 */

import type { Server, ServerResponse } from "node:http";
import { Server as NetServer, Socket } from "node:net";
import { constants } from "../../../common/base/constants/index.ts";
import type { Timers } from "../../../common/base/effects.ts";
import type { ConnectionActivity, ConnectionTable } from "../../router/connection-table.ts";

interface OpenConnection {
  /** The responses that have not been sent, in the order of their requests. */
  readonly pending: ServerResponse[];
  readonly activity: ConnectionActivity;
  readonly onResponseClosed: (this: ServerResponse) => void;
}

export class HttpConnections {
  private readonly timers: Timers;
  private readonly table: ConnectionTable;
  private readonly servers: Server[] = [];
  private readonly open = new Map<Socket, OpenConnection>();
  /** The raw sockets, both during and after their TLS handshake. */
  private readonly accepted = new Set<Socket>();
  private isClosing = false;
  private closed: () => void = () => undefined;

  constructor(timers: Timers, table: ConnectionTable) {
    this.table = table;
    this.timers = timers;
  }

  /** Number of open connections. */
  get size(): number {
    return this.open.size;
  }

  watch(server: Server): void {
    this.servers.push(server);
    server.on("connection", (socket: Socket) => {
      this.open.set(socket, this.track(socket));
      // Node has just started the inactivity timeout. It would replace that timer twice per request.
      socket.setTimeout = () => socket;
      socket.destroySoon = () => this.closeAfterResponse(socket);
      socket.once("close", () => {
        this.open.delete(socket);
        if (this.open.size === 0) this.closed();
      });
    });
  }

  private track(socket: Socket): OpenConnection {
    const pending: ServerResponse[] = [];
    const activity = this.table.of(socket);
    const closed = (response: ServerResponse): void => {
      if (pending.length === 1) pending.pop();
      else pending.splice(pending.indexOf(response), 1);
      activity.addCalls(-1);
      if (!this.isClosing) return;
      if (pending.length === 0) void this.end(socket);
      else disableKeepAlive(pending);
    };
    return {
      pending,
      activity,
      onResponseClosed() {
        closed(this);
      },
    };
  }

  /** Tracks a connection that was just accepted, before any handshake. */
  accept(socket: Socket): void {
    this.table.add(socket);
    this.accepted.add(socket);
    socket.once("close", () => this.accepted.delete(socket));
  }

  /**
   * Tracks a request. Returns false if its connection was already closed, so that no response is
   * possible.
   */
  trackRequest(response: ServerResponse): boolean {
    const { socket } = response.req;
    const connection = this.open.get(socket);
    if (connection === undefined) return true;
    if (socket.writableEnded) return false;
    connection.pending.push(response);
    connection.activity.addCalls(1);
    if (this.isClosing) disableKeepAlive(connection.pending);
    response.on("close", connection.onResponseClosed);
    return true;
  }

  /**
   * Closes a connection after the response to a write that is in progress. An error about the bytes
   * that follow the request would be taken for that response.
   * @returns false if there is no such write
   */
  closeAfterWrite(socket: Socket): boolean {
    const pending = this.open.get(socket)?.pending ?? [];
    const write = pending.findLast(({ req }) => req.complete && req.method !== "GET");
    if (!write || socket.destroyed) return false;
    if (write.headersSent) void this.end(socket);
    else write.shouldKeepAlive = false;
    return true;
  }

  /** Stops accepting connections. Those that the kernel has already accepted are still served. */
  stopListening(): Promise<void> {
    return new Promise((resolve) => {
      // Close after the next poll phase, so that no connection in the backlog is reset.
      setImmediate(() => {
        for (const server of this.servers) NetServer.prototype.close.call(server);
        resolve();
      });
    });
  }

  /**
   * Closes the idle connections and resolves once their clients have noticed. Otherwise a client
   * that gets a response on another connection could send its next request on one that is closed.
   */
  async closeIdle(): Promise<void> {
    this.isClosing = true;
    const idle = [...this.open].filter(([, { pending }]) => pending.length === 0);
    await Promise.all(idle.map(([socket]) => this.end(socket)));
  }

  /** Closes each connection after its last response, and all remaining ones after `graceMs`. */
  async close(graceMs: number): Promise<void> {
    await this.closeIdle();
    await this.closeBusy(graceMs);
    for (const socket of this.accepted) socket.destroy();
  }

  private async closeBusy(graceMs: number): Promise<void> {
    if (this.open.size === 0) return;
    const allClosed = new Promise<void>((resolve) => {
      this.closed = resolve;
    });
    for (const { pending } of this.open.values()) disableKeepAlive(pending);
    const timeout = this.timers.after(graceMs, () => {
      for (const socket of this.open.keys()) socket.destroy();
    });
    await allClosed;
    timeout.cancel();
  }

  /**
   * Closes a connection after its last response. If a body is still arriving, the rest is
   * discarded for a while: a reset would make the client lose the response (RFC 9112, 9.6).
   */
  private closeAfterResponse(socket: Socket): void {
    const pending = this.open.get(socket)?.pending ?? [];
    if (pending.some(({ req }) => !req.complete)) void this.end(socket, constants.httpDiscardMs);
    else Socket.prototype.destroySoon.call(socket);
  }

  /** Half-closes a connection, and destroys it if the client does not close its side in time. */
  private end(socket: Socket, lingerMs: number = constants.httpLingerMs): Promise<void> {
    return new Promise((resolve) => {
      if (socket.destroyed) return resolve();
      const timeout = this.timers.after(lingerMs, () => socket.destroy());
      socket.once("close", () => {
        timeout.cancel();
        resolve();
      });
      socket.end();
    });
  }
}

/**
 * Makes a connection's last response say `Connection: close`, unless its headers were already sent.
 */
function disableKeepAlive(pending: readonly ServerResponse[]): void {
  if (pending.length > 1) return;
  for (const response of pending) response.shouldKeepAlive = false;
}
