/**
 * TLS for all of a node's listeners and for its peer connections. Certificates can be replaced at
 * run time; only new connections use the new ones.
 */
import { X509Certificate } from "node:crypto";
import type { Socket } from "node:net";
import {
  connect,
  createSecureContext,
  createServer,
  type SecureContext,
  type SecureContextOptions,
  type Server,
  type TLSSocket,
} from "node:tls";
import { constants } from "../base/constants/index.ts";
import type { Timers } from "../base/effects.ts";
import type { Acceptor } from "../base/listener.ts";

/** PEM-encoded certificates and key. */
export interface TlsMaterial {
  /** The node's certificate chain. */
  readonly cert: string;
  readonly key: string;
  /** The trusted CA certificates, or "". */
  readonly ca: string;
}

/** When a certificate becomes valid and when it expires, in Unix ms. */
export interface CertificateValidity {
  readonly fromMs: number;
  readonly untilMs: number;
}

export function certificateValidity({ cert }: TlsMaterial): CertificateValidity {
  const { validFrom, validTo } = new X509Certificate(cert);
  return { fromMs: Date.parse(validFrom), untilMs: Date.parse(validTo) };
}

/** The policy for client certificates. */
export type ClientCertificates = "ignored" | "optional" | "required";

export interface AcceptorOptions {
  /** The ALPN protocol; absent for the peer protocol. */
  readonly protocol?: "http/1.1" | "h2";
  readonly certificates: ClientCertificates;
  /** Whether plaintext connections are also accepted. */
  readonly acceptsPlain: boolean;
}

/** The first byte of a TLS connection: the handshake record type (RFC 8446, 5.1). */
const handshakeRecord = 0x16;

export class Tls {
  private readonly timers: Timers;
  private readonly servers: Server[] = [];
  private options: SecureContextOptions;
  private context: SecureContext;

  /** @throws Error with OpenSSL's reason */
  constructor(timers: Timers, material: TlsMaterial) {
    this.timers = timers;
    this.options = optionsOf(material);
    this.context = createSecureContext(this.options);
  }

  /**
   * Replaces the certificates for new connections.
   * @throws Error with OpenSSL's reason; the old certificates then remain in use
   */
  replace(material: TlsMaterial): void {
    const options = optionsOf(material);
    this.context = createSecureContext(options);
    this.options = options;
    for (const server of this.servers) server.setSecureContext(options);
  }

  acceptor(options: AcceptorOptions): Acceptor<Socket> {
    return (ready, rejected) => {
      const server = this.createServer(options);
      this.servers.push(server);
      server.on("tlsClientError", (error: NodeJS.ErrnoException, socket) => {
        rejected(
          socket.remoteAddress ?? "",
          `TLS handshake failed: ${error.code ?? error.message}`,
        );
        socket.destroy();
      });
      server.on("secureConnection", (socket) => {
        socket.on("error", () => socket.destroy());
        const failure = options.certificates === "ignored" ? null : certificateErrorOf(socket);
        if (failure !== null && (failure.isPresented || options.certificates === "required")) {
          rejected(socket.remoteAddress ?? "", failure.text);
        }
        if (failure !== null && options.certificates === "required") socket.destroy();
        else ready(socket);
      });
      return (socket) =>
        this.peekFirstByte(socket, (first) => {
          if (first === handshakeRecord) server.emit("connection", socket);
          else if (options.acceptsPlain) ready(socket);
          else {
            rejected(socket.remoteAddress ?? "", "client does not use TLS");
            socket.end();
          }
        });
    };
  }

  /** Connects to a peer, which must present a certificate from a trusted CA. */
  dial(to: { readonly host: string; readonly port: number }): TLSSocket {
    return connect({
      host: to.host,
      port: to.port,
      secureContext: this.context,
      // The peer's identity is verified later, once it has sent its name.
      checkServerIdentity: () => undefined,
    });
  }

  private createServer({ protocol, certificates }: AcceptorOptions): Server {
    return createServer({
      ...this.options,
      ...(protocol && { ALPNProtocols: [protocol] }),
      requestCert: certificates !== "ignored",
      // Node's own rejection would not report the reason to either side.
      rejectUnauthorized: false,
      handshakeTimeout: constants.tlsHandshakeMs,
    });
  }

  /** Peeks at the first byte of a connection without consuming it. */
  private peekFirstByte(socket: Socket, onByte: (first: number) => void): void {
    const fail = (): void => void socket.destroy();
    const timer = this.timers.after(constants.tlsHandshakeMs, fail);
    socket.once("error", fail);
    socket.once("close", () => timer.cancel());
    socket.once("readable", () => {
      timer.cancel();
      const bytes = socket.read() as Buffer | null;
      if (bytes === null) return fail();
      socket.off("error", fail);
      socket.unshift(bytes);
      onByte(bytes[0] as number);
    });
  }
}

function optionsOf({ cert, key, ca }: TlsMaterial): SecureContextOptions {
  return { cert, key, ...(ca !== "" && { ca }), minVersion: "TLSv1.2" };
}

/** Returns why a client's certificate is invalid, or null if it is valid. */
function certificateErrorOf(
  socket: TLSSocket,
): { readonly isPresented: boolean; readonly text: string } | null {
  if (socket.authorized) return null;
  const isPresented = socket.getPeerX509Certificate() !== undefined;
  if (!isPresented) return { isPresented, text: "no client certificate" };
  const why = String(socket.authorizationError);
  const hint = why === "INVALID_PURPOSE" ? ": it is for servers only" : "";
  return { isPresented, text: `invalid client certificate: ${why}${hint}` };
}
