/**
 * The client connections of all listeners of a process, from their accept to their close. They share
 * one bound, so that the store and the peers always have descriptors.
 *
 * At the bound, a new connection replaces an old one. Rejecting it instead would let a client that
 * leaks or hoards connections lock out other tenants, health probes and the operator. The connection
 * that is closed is one of the first group that applies:
 *
 * 1. All unauthenticated connections, if they take over a quarter of the bound.
 * 2. Those of them that are idle and have had time to authenticate.
 * 3. The connections of the tenant that has the most.
 *
 * Within the group, it belongs to the client (subject and address) that has the most. Idle
 * connections go before busy ones, and then the least recently used.
 */
import type { Clock } from "../../common/base/effects.ts";

/** Time in which a well-behaved client completes its handshake and sends its token. */
const authenticationMs = 2_000;
const unauthenticatedShare = 1 / 4;
/** The tenant of a connection that has not presented a valid token. */
const noTenant = "";

interface Endpoints {
  readonly remoteAddress?: string | undefined;
  readonly remotePort?: number | undefined;
  readonly localAddress?: string | undefined;
  readonly localPort?: number | undefined;
}

export interface AcceptedSocket extends Endpoints {
  destroy(): unknown;
  once(event: "close", listener: () => void): unknown;
}

/** What the servers report about a connection. */
export interface ConnectionActivity {
  /** Attributes the connection to the caller of its latest request or stream. */
  identify(caller: { readonly tenant: string; readonly subject: string }): void;
  /** Counts the requests or streams in progress. */
  addCalls(count: 1 | -1): void;
  /** Records that the client has sent something. */
  touch(): void;
}

/** A placeholder for a connection that has been closed. */
export const closedConnection: ConnectionActivity = {
  identify: () => undefined,
  addCalls: () => undefined,
  touch: () => undefined,
};

/** The connections of one subject from one address. */
interface Client {
  readonly key: string;
  connections: number;
}

/** The connections of a process by tenant and client. Invariant: no set or client is empty. */
class ConnectionIndex {
  readonly tenants = new Map<string, Set<Connection>>();
  private readonly clients = new Map<string, Client>();
  /** A logical clock that orders the uses of all connections. */
  uses = 0;

  add(connection: Connection): void {
    const { tenant } = connection;
    this.tenants.set(tenant, (this.tenants.get(tenant) ?? new Set<Connection>()).add(connection));
  }

  delete(connection: Connection): void {
    const own = this.tenants.get(connection.tenant);
    own?.delete(connection);
    if (own?.size === 0) this.tenants.delete(connection.tenant);
  }

  /** Counts one more connection of a client. */
  join(key: string): Client {
    let client = this.clients.get(key);
    if (client === undefined) {
      client = { key, connections: 0 };
      this.clients.set(key, client);
    }
    client.connections++;
    return client;
  }

  leave(client: Client): void {
    if (--client.connections === 0) this.clients.delete(client.key);
  }
}

class Connection implements ConnectionActivity {
  readonly socket: AcceptedSocket;
  readonly key: string;
  readonly address: string;
  readonly acceptedMs: number;
  tenant = noTenant;
  calls = 0;
  private subject = "";
  /**
   * The tenant's previous subject on this connection, and its client key. A process that both
   * creates and claims tasks may alternate between two subjects with every request.
   */
  private previous: { readonly subject: string; readonly key: string } | null = null;
  private lastUse = 0;
  /** Null once the connection is closed. */
  private client: Client | null;
  private readonly index: ConnectionIndex;

  constructor(socket: AcceptedSocket, index: ConnectionIndex, acceptedMs: number) {
    this.socket = socket;
    this.key = keyOf(socket);
    this.address = socket.remoteAddress ?? "";
    this.index = index;
    this.acceptedMs = acceptedMs;
    index.add(this);
    this.client = index.join(this.address);
    this.touch();
  }

  identify({ tenant, subject }: { readonly tenant: string; readonly subject: string }): void {
    if (this.client === null || (tenant === this.tenant && subject === this.subject)) return;
    const { index, previous } = this;
    const isSameTenant = tenant === this.tenant;
    const isPrevious = isSameTenant && previous?.subject === subject;
    this.previous = isSameTenant ? { subject: this.subject, key: this.client.key } : null;
    if (!isSameTenant) {
      index.delete(this);
      this.tenant = tenant;
      index.add(this);
    }
    this.subject = subject;
    index.leave(this.client);
    this.client = index.join(isPrevious ? previous.key : `${this.address} ${tenant} ${subject}`);
  }

  addCalls(count: 1 | -1): void {
    this.calls += count;
    this.touch();
  }

  touch(): void {
    this.lastUse = ++this.index.uses;
  }

  /** Returns false if it had already been removed. */
  remove(): boolean {
    if (this.client === null) return false;
    this.index.delete(this);
    this.index.leave(this.client);
    this.client = null;
    return true;
  }

  closesBefore(other: Connection): boolean {
    const more = (this.client?.connections ?? 0) - (other.client?.connections ?? 0);
    if (more !== 0) return more > 0;
    if ((this.calls === 0) !== (other.calls === 0)) return this.calls === 0;
    return this.lastUse < other.lastUse;
  }
}

export class ConnectionTable {
  readonly max: number;
  /** The number of connections that were closed to stay within the bound. */
  evictions = 0;
  /** Whose connection that was most recently. The tenant is "" if it was unauthenticated. */
  lastEvicted = { tenant: noTenant, address: "" };
  private readonly clock: Pick<Clock, "monotonicMs">;
  private readonly index = new ConnectionIndex();
  private readonly byEndpoints = new Map<string, Connection>();
  private readonly bySocket = new WeakMap<Endpoints, ConnectionActivity>();

  /** @param max - at least 1 */
  constructor(max: number, clock: Pick<Clock, "monotonicMs">) {
    this.max = max;
    this.clock = clock;
  }

  get size(): number {
    return this.byEndpoints.size;
  }

  /** Adds a connection that has just been accepted, and closes another if the table is full. */
  add(socket: AcceptedSocket): void {
    // The client has already reset it.
    if (socket.remotePort === undefined) return void socket.destroy();
    const nowMs = this.clock.monotonicMs();
    // A client may reuse its port before this process has noticed the end of the old connection.
    const replaced = this.byEndpoints.get(keyOf(socket));
    if (replaced) this.close(replaced);
    if (this.size >= this.max) this.evict(nowMs);
    const connection = new Connection(socket, this.index, nowMs);
    this.byEndpoints.set(connection.key, connection);
    socket.once("close", () => this.remove(connection));
  }

  /** Returns the connection of an accepted socket, or of a TLS socket that wraps one. */
  of(socket: Endpoints): ConnectionActivity {
    let connection = this.bySocket.get(socket);
    if (connection === undefined) {
      connection = this.byEndpoints.get(keyOf(socket)) ?? closedConnection;
      this.bySocket.set(socket, connection);
    }
    return connection;
  }

  private evict(nowMs: number): void {
    let first: Connection | undefined;
    for (const connection of this.candidates(nowMs)) {
      if (first === undefined || connection.closesBefore(first)) first = connection;
    }
    if (first === undefined) return;
    this.evictions++;
    this.lastEvicted = { tenant: first.tenant, address: first.address };
    this.close(first);
  }

  private candidates(nowMs: number): Iterable<Connection> {
    const { tenants } = this.index;
    let largest = tenants.get(noTenant) ?? new Set<Connection>();
    if (largest.size > this.max * unauthenticatedShare) return largest;
    const overdue = [...largest].filter(
      ({ calls, acceptedMs }) => calls === 0 && nowMs - acceptedMs >= authenticationMs,
    );
    if (overdue.length > 0) return overdue;
    for (const own of tenants.values()) if (own.size > largest.size) largest = own;
    return largest;
  }

  /** The descriptor is free at once, although the socket reports its close later. */
  private close(connection: Connection): void {
    this.remove(connection);
    connection.socket.destroy();
  }

  private remove(connection: Connection): void {
    if (connection.remove()) this.byEndpoints.delete(connection.key);
  }
}

function keyOf({ remoteAddress, remotePort, localAddress, localPort }: Endpoints): string {
  return `${remoteAddress} ${remotePort} ${localAddress} ${localPort}`;
}
