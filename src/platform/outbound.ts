/**
 * Requests of a node to other servers over HTTP: for the keys of token issuers, and to webhooks.
 *
 * Each address that a name resolves to is checked when the connection is made, so a name cannot change
 * between the check and the call. A redirect is an answer like any other.
 */
import { type LookupAddress, lookup } from "node:dns";
import { type ClientRequest, type IncomingMessage, Agent as PlainAgent, request } from "node:http";
import { Agent as SecureAgent, request as secureRequest } from "node:https";
import { isIP, type LookupFunction } from "node:net";
import { createSecureContext } from "node:tls";
import type { Timers } from "../base/effects.ts";

export interface OutboundRequest {
  readonly method: "GET" | "POST";
  /** http or https. */
  readonly url: URL;
  readonly headers: Readonly<Record<string, string>>;
  readonly body?: Buffer;
  /** Ms for all of it, the name's resolution and the answer's body too. */
  readonly timeoutMs: number;
  /** Bytes of the answer's body that are read at most. */
  readonly answerBytes: number;
  /** Whether a connection to the IP address is allowed. The same for all requests to a host. */
  mayReach(address: string): boolean;
}

export interface OutboundAnswer {
  readonly status: number;
  readonly headers: Readonly<Record<string, string | readonly string[] | undefined>>;
  readonly body: Buffer;
  /** The body had no more bytes than were asked for. */
  readonly isWhole: boolean;
}

/** Rejects with an Error whose text is for people. */
export type Outbound = (request: OutboundRequest) => Promise<OutboundAnswer>;

/** Names resolved at a time: each takes a thread of those that the store needs, for as long as a DNS server is silent. */
const lookupsMax = 2;

/** Connections are kept for a while and used by later requests of the same `Outbound` alone. */
export function createOutbound(timers: Timers): Outbound {
  const agents = {
    "http:": new PlainAgent({ keepAlive: true }),
    // Made at the start, because reading the root certificates blocks the event loop for 30 ms.
    "https:": new SecureAgent({ keepAlive: true, secureContext: createSecureContext() }),
  };
  const names = new Names();
  return (asked) => {
    const { url } = asked;
    const host = url.hostname.replace(/^\[|\]$/gu, "");
    // No name, so nothing is resolved.
    if (isIP(host) !== 0 && !asked.mayReach(host)) return Promise.reject(forbidden(host, host));
    const isSecure = url.protocol === "https:";
    const open = (): ClientRequest =>
      (isSecure ? secureRequest : request)(url, {
        method: asked.method,
        headers: { ...asked.headers, ...(asked.body && { "content-length": asked.body.length }) },
        lookup: names.lookupFor(asked),
        agent: agents[isSecure ? "https:" : "http:"],
      });
    return send(timers, asked, open);
  };
}

function send(
  timers: Timers,
  asked: OutboundRequest,
  open: () => ClientRequest,
): Promise<OutboundAnswer> {
  return new Promise((resolve, reject) => {
    const call = open();
    const { timeoutMs } = asked;
    const timer = timers.after(timeoutMs, () => {
      call.destroy(new Error(`no answer within ${timeoutMs / 1000} s`));
    });
    call.once("close", () => timer.cancel());
    call.on("error", (error: NodeJS.ErrnoException) => {
      // The server closed a kept connection just when the request was sent: it has seen nothing of it.
      const isStale = call.reusedSocket && error.code === "ECONNRESET";
      if (isStale) send(timers, asked, open).then(resolve, reject);
      else reject(error);
    });
    call.once("response", (answer) => read(answer, asked.answerBytes).then(resolve, reject));
    call.end(asked.body);
  });
}

function read(answer: IncomingMessage, bytesMax: number): Promise<OutboundAnswer> {
  return new Promise((resolve, reject) => {
    const pieces: Buffer[] = [];
    let room = bytesMax;
    const finish = (isWhole: boolean): void => {
      const { statusCode: status = 0, headers } = answer;
      resolve({ status, headers, body: Buffer.concat(pieces), isWhole });
    };
    answer.on("data", (piece: Buffer) => {
      pieces.push(piece.subarray(0, Math.max(room, 0)));
      room -= piece.length;
      if (room >= 0) return;
      finish(false);
      answer.destroy();
    });
    answer.once("end", () => finish(true));
    answer.once("error", reject);
    // Without an end: the connection broke.
    answer.once("close", () => reject(new Error("the answer was cut short")));
  });
}

/** Resolves names, few at a time. */
class Names {
  private running = 0;
  private readonly waiting: (() => void)[] = [];

  lookupFor({ mayReach }: OutboundRequest): LookupFunction {
    return (host, options, done) => {
      this.whenFree((finish) => {
        lookup(host, { ...options, all: true }, (error, found: LookupAddress[]) => {
          finish();
          const strange = error ? undefined : found.find(({ address }) => !mayReach(address));
          const failure = strange === undefined ? error : forbidden(host, strange.address);
          const [first] = found ?? [];
          if (failure !== null) done(failure, "");
          else if (options.all) done(null, found);
          else done(null, first?.address ?? "", first?.family);
        });
      });
    };
  }

  private whenFree(step: (finish: () => void) => void): void {
    const begin = (): void => {
      this.running++;
      step(() => {
        this.running--;
        this.waiting.shift()?.();
      });
    };
    if (this.running < lookupsMax) begin();
    else this.waiting.push(begin);
  }
}

function forbidden(host: string, address: string): Error {
  const name = host === address ? address : `${host} (${address})`;
  return new Error(`${name}: webhooks may not call this address (webhooks.allow)`);
}
