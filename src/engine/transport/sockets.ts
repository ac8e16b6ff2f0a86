/** Wraps node:net and node:tls for the transport, reporting each event exactly once. */
import { once } from "node:events";
import { type AddressInfo, connect, createServer, isIP, type Socket as NetSocket } from "node:net";
import { TLSSocket } from "node:tls";
import { constants } from "../../common/base/constants/index.ts";
import { type Acceptor, fallbackHost, unmapAddress } from "../../common/base/listener.ts";

export interface HostPort {
  readonly host: string;
  readonly port: number;
}

/** Events in this order; none after `closed` or a call of `destroy`. Callbacks must not throw. */
export interface SocketEvents {
  /** An outbound connection is established. */
  connected(): void;
  data(chunk: Buffer): void;
  /** The kernel has accepted the last write. */
  written(): void;
  /**
   * @param reset - true if the peer closed or reset the connection, false for a network timeout
   * @param isTlsError - whether the peer's certificate or the TLS handshake was invalid
   */
  closed(reset: boolean, text: string, isTlsError?: boolean): void;
}

/** TLS between nodes. */
export interface NodeSecurity {
  /** Accepts inbound connections. */
  readonly acceptor: Acceptor<NetSocket>;
  dial(to: HostPort): TLSSocket;
  /** Whether plaintext peers are accepted and dialed too, while a cluster migrates to TLS. */
  readonly isOptional: boolean;
}

export interface PeerSocket {
  /** The remote address without the port; "" if it is no longer known. */
  readonly remote: string;
  /** Returns whether the peer's certificate is valid for one of these hosts; true without TLS. */
  isCertifiedFor(hosts: readonly string[]): boolean;
  /** Call again only after `written`. The chunks must not be modified. */
  write(chunks: readonly Uint8Array[]): void;
  pause(): void;
  resume(): void;
  /** Half-closes after the pending writes; `closed` follows when the peer has closed its side. */
  end(): void;
  destroy(): void;
}

export interface SocketListener {
  readonly port: number;
  /** Stops accepting connections. Resolves when all connections have ended. */
  close(): Promise<void>;
  /** Destroys the remaining connections, including those in their TLS handshake. */
  destroyAll(): void;
}

/** @param security - undefined for plaintext */
export function dialSocket(
  to: HostPort,
  events: SocketEvents,
  security?: Pick<NodeSecurity, "dial">,
): PeerSocket {
  if (security === undefined) {
    const socket = connect({ host: to.host, port: to.port, ...socketOptions });
    socket.once("connect", () => events.connected());
    return wrap(socket, events);
  }
  const socket = security.dial(to);
  socket.setNoDelay(true);
  socket.setKeepAlive(true, constants.peerKeepaliveMs);
  socket.once("secureConnect", () => events.connected());
  return wrap(socket, events);
}

export interface ListenOptions {
  readonly acceptor?: Acceptor<NetSocket> | undefined;
  /** Returns the callbacks for a new connection, synchronously. */
  accept(socket: PeerSocket): SocketEvents;
  /** Called when the acceptor rejects a connection. */
  rejected(address: string, reason: string): void;
}

export async function listenSockets(
  at: HostPort,
  { acceptor = (ready) => ready, accept, rejected }: ListenOptions,
): Promise<SocketListener> {
  const enter = acceptor(
    (socket) => {
      // `accept` needs the socket before it returns the callbacks. No event can fire in between.
      const target: { events: SocketEvents | null } = { events: null };
      const forwarder: SocketEvents = {
        connected: () => undefined,
        data: (chunk) => target.events?.data(chunk),
        written: () => target.events?.written(),
        closed: (reset, text) => target.events?.closed(reset, text),
      };
      target.events = accept(wrap(socket, forwarder));
    },
    (address, reason) => {
      // A peer hangs up if this node is slow to respond, which says nothing about its certificate.
      if (!reason.endsWith("ECONNRESET")) rejected(unmapAddress(address), reason);
    },
  );
  const accepted = new Set<NetSocket>();
  const server = createServer(socketOptions, (socket) => {
    accepted.add(socket);
    socket.once("close", () => accepted.delete(socket));
    enter(socket);
  });
  const bind = (host: string) => once(server.listen(at.port, host), "listening");
  await bind(at.host).catch((error) => bind(fallbackHost(at.host, error)));
  // Later errors are failed accepts (out of file descriptors), and the peer redials.
  server.on("error", () => undefined);
  return {
    port: (server.address() as AddressInfo).port,
    close: () => new Promise((closed) => server.close(() => closed())),
    destroyAll: () => {
      for (const socket of accepted) socket.destroy();
    },
  };
}

const socketOptions = {
  noDelay: true,
  keepAlive: true,
  keepAliveInitialDelay: constants.peerKeepaliveMs,
} as const;

/** Error codes of an unreachable network, as opposed to a reset by the peer. */
const unreachableCodes = new Set([
  "ETIMEDOUT",
  "EHOSTUNREACH",
  "ENETUNREACH",
  "EHOSTDOWN",
  "ENETDOWN",
  "EAI_AGAIN",
]);

function wrap(socket: NetSocket, events: SocketEvents): PeerSocket {
  let isClosed = false;

  function terminate(reset: boolean, text: string, isTlsError = false): void {
    if (isClosed) return;
    isClosed = true;
    socket.destroy();
    events.closed(reset, text, isTlsError);
  }

  socket.on("data", (chunk: Buffer) => {
    if (!isClosed) events.data(chunk);
  });
  socket.on("end", () => terminate(true, "closed by the peer"));
  socket.on("error", (error: NodeJS.ErrnoException) => {
    // System errors have a syscall, and a reset during the handshake has this code.
    const isFromTls = error.syscall === undefined && error.code !== "ECONNRESET";
    terminate(
      !unreachableCodes.has(error.code ?? ""),
      error.message,
      socket instanceof TLSSocket && isFromTls,
    );
  });
  socket.on("close", () => terminate(true, "closed"));

  return {
    remote: unmapAddress(socket.remoteAddress),
    isCertifiedFor(hosts) {
      if (!(socket instanceof TLSSocket)) return true;
      const certificate = socket.getPeerX509Certificate();
      return hosts.some((host) => {
        return isIP(host) === 0 ? certificate?.checkHost(host) : certificate?.checkIP(host);
      });
    },
    write(chunks) {
      if (isClosed) return;
      // Corked writes leave in one system call.
      socket.cork();
      const last = chunks.length - 1;
      for (let i = 0; i < last; i++) socket.write(chunks[i] as Uint8Array);
      socket.write(chunks[last] as Uint8Array, (error) => {
        if (!isClosed && !error) events.written();
      });
      socket.uncork();
    },
    pause: () => socket.pause(),
    resume: () => socket.resume(),
    end: () => socket.end(),
    destroy() {
      isClosed = true;
      socket.destroy();
    },
  };
}
