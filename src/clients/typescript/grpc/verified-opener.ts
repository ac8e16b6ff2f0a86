/** Opens streams to discovered addresses only once they are known to lead to the right cluster. */

import { describeThrown } from "../error-text.ts";
import { QuorumQError } from "../errors.ts";
import type { OpenStream, StreamOpener } from "./stream.ts";

/** The source of gRPC addresses that the application did not configure. */
export interface GrpcDiscovery {
  /** Returns the addresses at which nodes may be listening, as host:port. */
  addresses(): readonly string[];
  /** @throws Error with the reason unless the address leads to the client's cluster */
  verify(endpoint: string): Promise<void>;
  /** Returns the node that the client's streams should use, or undefined if any will do. */
  homeOf<Node extends { readonly shardsLed: readonly number[] }>(
    nodes: readonly Node[],
  ): Node | undefined;
}

export function verifiedOpener(open: StreamOpener, discovery: GrpcDiscovery): StreamOpener {
  return (endpoint, events) => {
    let stream: OpenStream | null = null;
    let isAbandoned = false;
    /** Only the hello is written before the first response. */
    const unsent: Buffer[] = [];
    const start = () => {
      if (isAbandoned) return;
      events.verified?.();
      stream = open(endpoint, events);
      for (const frame of unsent) stream.write(frame);
    };
    discovery
      .verify(endpoint)
      .then(start)
      .catch((cause: unknown) => {
        if (isAbandoned) return;
        events.ended(new QuorumQError("draining", describeThrown(cause, 0), { cause }));
      });
    return {
      write: (frame) => (stream === null ? void unsent.push(frame) : stream.write(frame)),
      end() {
        isAbandoned = true;
        stream?.end();
      },
      destroy() {
        isAbandoned = true;
        stream?.destroy();
      },
    };
  };
}
