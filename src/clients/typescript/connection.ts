/** The ways in which a client reaches one cluster. */

import type { ClusterSettings } from "./client-options.ts";
import type { ConnectOptions } from "./grpc/connect.ts";
import type { HttpRequester } from "./http/request.ts";
import type { ClientLogger } from "./logger.ts";
import type { Extensions } from "./middleware.ts";
import type { ClientEffects } from "./system.ts";
import type { TracingOptions } from "./tracing.ts";

export interface ClusterConnection {
  /** Undefined unless the client uses several clusters. */
  readonly name: string | undefined;
  readonly settings: ClusterSettings;
  readonly extensions: Extensions;
  readonly http: HttpRequester;
  readonly effects: ClientEffects;
  readonly logger: ClientLogger;
  readonly tracing: TracingOptions | undefined;
  /**
   * Returns the options for gRPC streams, or null if HTTP must be used.
   * @throws QuorumQError if no node responds, or gRPC is required but unreachable; try again later
   */
  findGrpc(): Promise<ConnectOptions | null>;
}
