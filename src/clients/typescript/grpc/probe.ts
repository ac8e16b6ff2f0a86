/**
 * Diagnoses what is listening at an address that should be a node's gRPC port. grpc-js reports only
 * a dropped connection, whether the peer is an HTTP/1.1 server, a TLS port or a database.
 */
import type { Socket } from "node:net";
import { constants } from "../../../common/base/constants/index.ts";
import type { ClientEffects } from "../system.ts";
import type { ClientTls } from "../tls.ts";
import { openSocket } from "./identify.ts";

/** The HTTP/2 connection preface (RFC 9113, 3.4) and an empty SETTINGS frame. */
const preface = Buffer.from("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0", "latin1");

const closedWithoutResponse =
  "closes the connection without a response: if this is a TLS port, set the client's tls option";

/**
 * Opens separate connections and classifies the first response.
 * @param endpoint - host:port
 * @param tls - the client's TLS settings; undefined for plaintext
 * @returns a description of the mismatch, or null if the peer speaks gRPC or nothing is known
 */
export async function diagnoseEndpoint(
  endpoint: string,
  timers: ClientEffects["timers"],
  tls?: ClientTls,
): Promise<string | null> {
  const response = await firstResponse(openSocket(endpoint), timers);
  if (tls === undefined) {
    if (response === "reset" || response === null) return null;
    return response === "closed" ? closedWithoutResponse : diagnose(response);
  }
  if (response === null) return null;
  if (typeof response !== "string" && response[3] === 4) {
    return "uses plaintext, but the client uses TLS";
  }
  // A node that requires a certificate completes the handshake before it checks the client's.
  const socket = openSocket(endpoint, tls);
  if (typeof (await firstResponse(socket, timers, "secureConnect")) !== "string") return null;
  const advice =
    tls.cert === undefined
      ? "it may require a client certificate"
      : "it may reject the client certificate; its log has the reason";
  return `closes the connection after the TLS handshake: ${advice}`;
}

/**
 * Sends the preface once the socket is ready. Resolves with the first bytes, with how the peer ended
 * the connection instead, or with null if there was no connection or no response in time.
 */
function firstResponse(
  socket: Socket,
  timers: ClientEffects["timers"],
  readyEvent = "connect",
): Promise<Buffer | "closed" | "reset" | null> {
  return new Promise((resolve) => {
    let isReady = false;
    const end = (found: Buffer | "closed" | "reset" | null): void => {
      timer.cancel();
      socket.destroy();
      resolve(isReady ? found : null);
    };
    const timer = timers.after(constants.clientHelloMs, () => end(null));
    socket.on(readyEvent, () => {
      isReady = true;
      socket.write(preface);
    });
    socket.on("data", end);
    socket.on("error", () => end("reset"));
    socket.on("end", () => end("closed"));
  });
}

function diagnose(response: Buffer): string | null {
  if (response.toString("latin1", 0, 5) === "HTTP/") {
    return "speaks HTTP/1.1, not gRPC: is this the HTTP port? The default gRPC port is 9092";
  }
  // A TLS record: an alert or a handshake.
  if ((response[0] === 21 || response[0] === 22) && response[1] === 3)
    return "expects TLS: set the client's tls option";
  // An HTTP/2 server starts with a SETTINGS frame.
  return response[3] === 4 ? null : "speaks neither gRPC nor HTTP";
}
