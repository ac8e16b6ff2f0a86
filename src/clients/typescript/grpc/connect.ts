/** The connection options of producers and workers. */

import { checkOptions, namesOf } from "../check-options.ts";
import { type ClientLogger, silentLogger } from "../logger.ts";
import { type ClientEffects, createClientEffects } from "../system.ts";
import { TlsLoader, type TlsSource } from "../tls.ts";
import { TokenCache, type TokenSource } from "../token.ts";
import { ClientTracer, type TracingOptions } from "../tracing.ts";
import { Endpoints, parseEndpoints } from "./endpoints.ts";
import type { StreamOpener } from "./stream.ts";
import type { GrpcDiscovery } from "./verified-opener.ts";

export interface ConnectOptions {
  /**
   * The gRPC addresses of the nodes as "host:port", either in an array or separated by commas.
   * Nodes listen on port 9092 by default.
   */
  readonly endpoints: string | readonly string[];
  /**
   * The token, or a function that returns one for tokens that expire. Omit it for a server without
   * authentication.
   */
  readonly token?: TokenSource | undefined;
  /**
   * Enables TLS. `{}` trusts the CAs bundled with Node. Pass file names or a function for
   * certificates that are rotated. Defaults to plaintext.
   */
  readonly tls?: TlsSource | undefined;
  /** Receives log lines about connections and failed tasks. Defaults to no logging. */
  readonly logger?: ClientLogger | undefined;
  /**
   * Creates OpenTelemetry spans for enqueued and processed tasks, and links them across the queue.
   * Defaults to no tracing.
   */
  readonly tracing?: TracingOptions | undefined;
  /** Overrides the clock, timers and random numbers, for tests. Defaults to the real ones. */
  readonly effects?: ClientEffects | undefined;
  /** @internal Set by a client that has discovered the endpoints. */
  readonly discovery?: GrpcDiscovery | undefined;
}

const connectNames = [
  "endpoints",
  "token",
  "tls",
  "logger",
  "tracing",
  "effects",
  "discovery",
] as const;
const knownNames = namesOf<ConnectOptions>()(connectNames);

/**
 * @param more - the names that a stream has besides those of `ConnectOptions`
 * @throws QuorumQError invalid_argument
 */
export function checkConnectOptions<Options extends object>(
  options: Options,
  ...more: (keyof Options & string)[]
): Options {
  return checkOptions(options, new Set([...knownNames, ...more])) as Options;
}

export interface ResolvedConnectOptions {
  readonly endpoints: Endpoints;
  readonly tokens: TokenCache;
  readonly tls: TlsLoader | undefined;
  readonly effects: ClientEffects;
  readonly logger: ClientLogger;
  readonly tracer: ClientTracer | null;
  readonly discovery?: GrpcDiscovery | undefined;
}

/** @throws QuorumQError invalid_argument */
export function resolveConnect(options: ConnectOptions): ResolvedConnectOptions {
  const effects = options.effects ?? createClientEffects();
  const configured = parseEndpoints(options.endpoints);
  const { discovery } = options;
  const discovered = () => discovery?.addresses() ?? [];
  return {
    discovery,
    endpoints: new Endpoints(configured, effects.random.unit(), effects.clock, discovered),
    tokens: new TokenCache(options.token ?? "", effects.clock),
    tls: TlsLoader.of(options.tls),
    effects,
    logger: options.logger ?? silentLogger,
    tracer: options.tracing === undefined ? null : new ClientTracer(options.tracing),
  };
}

/** What a session and its helpers need to open streams. */
export interface GrpcSessionDeps extends ResolvedConnectOptions {
  readonly open: StreamOpener;
  /** Encodes the hello message for a token. */
  readonly hello: (token: string) => Buffer;
}
